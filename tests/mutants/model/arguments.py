"""Broken methods of the namespace: they take arguments that are stale, or of the wrong types."""

from qunfs.objects import invocation as inv
from qunfs.objects import naming, topology
from qunfs.objects import rename as rn
from qunfs.objects.argument_types import shape_of
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import TOPOLOGY
from tests.mutants.mutant import mutant
from tests.mutants.patching import wrap

RETRY = "qunfs/objects/codes.py"


@mutant(
    "an argument of another shape than declared is refused",
    "qunfs/objects/argument_types.py",
    "tests/objects/test_argument_types.py::test_fields_of_other_types_are_refused",
)
def shapes_unchecked() -> None:
    """A method takes whatever a client sends, as far as it gets."""

    def init(real, self, views, context, takes):
        real(self, views, context, {shape_of(context.argument)})

    wrap(inv.Invocation.__init__, init)


@mutant(
    "RETRY when the name is bound to another id", RETRY, "tests/nfs/test_interleaving.py", "tests/nfs/test_naming.py"
)
def removal_of_whatever_is_there() -> None:
    """REMOVE and RMDIR take away what the caller did not mean."""

    def open_for_removal(real, call, where, name, obj):
        try:
            return real(call, where, name, obj)
        except inv.Refusal as refusal:
            if refusal.status is not nfsstat3.RETRY:
                raise
            return real(call, where, name, refusal.result[0])

    wrap(naming._open_for_removal, open_for_removal)


@mutant(
    "RETRY when the names are bound to other ids", RETRY, "tests/nfs/test_interleaving.py", "tests/nfs/test_renaming.py"
)
def rename_of_whatever_is_there() -> None:
    """RENAME moves or replaces what the caller did not mean."""

    def find(real, want, source, target):
        entries = source.find(want.from_name), target.find(want.to_name)
        moved, replaced = (0 if entry is None else entry.obj for entry in entries)
        return real(want._replace(moved=moved, replaced=replaced), source, target)

    wrap(rn._find, find)


@mutant("RETRY when a directory has moved", RETRY, "tests/nfs/test_interleaving.py", "tests/nfs/test_renaming.py")
def topology_not_compared() -> None:
    """An ancestor walk of the past decides."""
    wrap(topology.bump, lambda real, call, generation: real(call, topology._generation(call.views[TOPOLOGY])))
