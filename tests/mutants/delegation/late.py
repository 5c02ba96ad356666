"""Broken rules by which others, who change nothing, cost a mount none of its queued updates."""

from qunfs.protocol.model import lease
from qunfs.protocol.replica import execution
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

IDS = "docs/internals/protocol.md, private ids"
TESTS = "tests/delegation/test_late.py"
KEEPS_TYPE = f"{TESTS}::test_nobody_can_give_the_home_of_chains_another_type"


@mutant("the home of chains takes no other type", IDS, KEEPS_TYPE)
def homes_take_any_type() -> None:
    """Any client has another's queued updates dropped when disks are full."""
    returns(lease.is_lease_object, False, inside=execution._untyped)
