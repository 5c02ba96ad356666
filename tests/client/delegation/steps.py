"""Steps that several tests of delegations share."""

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.lease import CHECK, LeaseRow, unpack_lease_row
from tests.support.delegation_calls import on_lease
from tests.support.delegation_harness import Actor, DelegationHarness


def killed_with(holder: Actor, *calls: Call) -> None:
    assert all(holder.knows(call) for call in calls)
    holder.is_stopped = True


def sent_after(holder: Actor, seconds: float) -> Actor:
    holder.harness.now += seconds
    successor = holder.restart()
    assert successor.flush().error is None
    return successor


def row_of(stage: DelegationHarness, lease: bytes) -> LeaseRow:
    return unpack_lease_row(stage.other.end(stage.other.begin(on_lease(CHECK, lease))).result[0].value)
