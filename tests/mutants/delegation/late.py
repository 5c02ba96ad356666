"""Broken rules by which others, who change nothing, cost a mount none of its queued updates."""

from qunfs.delegation import conflicts
from qunfs.delegation.holder import Holder
from qunfs.objects.codes import nfsstat3
from qunfs.protocol.model import lease
from qunfs.protocol.replica import execution
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

MARKS = "docs/internals/file-layer.md, marks"
IDS = "docs/internals/protocol.md, private ids"
TESTS = "tests/delegation/test_late.py"
KEEPS_TYPE = f"{TESTS}::test_nobody_can_give_the_home_of_chains_another_type"
TAKES_NONE = f"{TESTS}::test_a_mount_takes_no_directory_of_its_making_that_it_fails_to_change"


@mutant("the home of chains takes no other type", IDS, KEEPS_TYPE)
def homes_take_any_type() -> None:
    """Any client has another's queued updates dropped when disks are full."""
    returns(lease.is_lease_object, False, inside=execution._untyped)


@mutant("only a change leads to taking a new directory", MARKS, TAKES_NONE)
def failures_take_new_directories() -> None:
    """A mount whose update fails makes another lose its updates."""
    returns(conflicts.status_of, nfsstat3.NFS3_OK, inside=Holder._updated)
