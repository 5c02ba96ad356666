"""Broken methods: running an update exactly once, and only under what its caller saw."""

from qunfs.objects import naming, topology
from qunfs.objects import rename as rn
from tests.mutants.mutant import mutant, rewrite

ONCE = "docs/protocol.md, exactly once"
DRC = "docs/protocol.md, exactly once"
RETRY = "docs/protocol.md, RETRY on stale arguments"
FAILS = "docs/protocol.md, failing without effect"

EXECUTION = "tests/protocol/test_execution.py"
RULES = "tests/protocol/test_rules_server.py"


@mutant(
    "RETRY when the name is bound to another id", RETRY, "tests/nfs/test_interleaving.py", "tests/nfs/test_naming.py"
)
def removal_of_whatever_is_there() -> None:
    """REMOVE and RMDIR take away what the caller did not mean."""
    rewrite(naming._open_for_removal, ("if entry.obj != obj:", "if False:"))


@mutant(
    "RETRY when the names are bound to other ids", RETRY, "tests/nfs/test_interleaving.py", "tests/nfs/test_rename.py"
)
def rename_of_whatever_is_there() -> None:
    """RENAME moves or replaces what the caller did not mean."""
    rewrite(rn._find, ("if bound != (want.moved, want.replaced):", "if False:"))


@mutant("RETRY when a directory has moved", RETRY, "tests/nfs/test_interleaving.py", "tests/nfs/test_rename.py")
def topology_not_compared() -> None:
    """An ancestor walk of the past decides."""
    rewrite(topology.bump, ("if _generation(view) != generation:", "if False:"))
