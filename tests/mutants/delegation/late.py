"""Broken rules by which others, who change nothing, cost a mount none of its queued updates."""

from dataclasses import replace as changed

from qunfs.client.delegation import write_back_queue
from qunfs.protocol.model import lease
from qunfs.protocol.replica import execution
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

IDS = "qunfs/protocol/model/private_ids.py"
TESTS = "tests/client/delegation/test_late.py"
KEEPS_TYPE = f"{TESTS}::test_nobody_can_give_the_home_of_chains_another_type"


@mutant("the home of chains takes no other type", IDS, KEEPS_TYPE)
def homes_take_any_type() -> None:
    """Any client has another's queued updates dropped when disks are full."""
    returns(lease.is_lease_object, False, inside=execution._untyped)


@mutant("a chain names its home with that type", IDS, KEEPS_TYPE)
def chains_misname_their_homes() -> None:
    """A chain that full disks have stopped cannot be voided, so its updates are dropped."""

    def misnamed(real, group, sending, is_first_try):
        call = real(group, sending, is_first_try)
        objects = tuple((obj, "counter" if obj == sending.home else kind) for obj, kind in call.objects)
        return changed(call, objects=objects)

    wrap(write_back_queue._call_of, misnamed)


@mutant("a chain gives its home that type", IDS, f"{TESTS}::test_a_chain_leaves_its_home_with_the_type_of_leases")
def homes_stay_untyped() -> None:
    """The home of chains has answers and no type."""
    returns(lease.is_lease_object, False, inside=execution.run_update)
