"""What a replica returns to (docs/internals/lost-data.md, "Restoring a replica's own state")."""

import pytest

from qunfs.protocol.model.history import (
    ZERO,
    LogicalTimestamp,
    ReplicaHistory,
    barrier,
    copy,
    method,
    parse_history_untrusted,
)
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.restore_rule import Restoration

A = 60
B = 61


def at(time, is_barrier=0):
    return LogicalTimestamp(time, is_barrier, 1, bytes(32))


OLD = method(at(1), (A,), (ZERO.lt,))
JOINT = method(at(2), (A, B), (OLD.lt, ZERO.lt))
BARRIER = barrier(at(7, 1), (A,), (OLD.lt,))
RENEWAL = copy(at(8), (A,), (OLD.lt,), (BARRIER.lt,), OLD)
NEWER = method(at(3), (A,), (JOINT.lt,))


def restored(*peers, own=None, sibling=(ZERO,)):
    """Return the records of A, given each peer's.  The others of the five peers lack it."""

    def kept(record):
        return {B: ReplicaHistory(sibling)} if B in record.objects else {}

    histories = dict(enumerate(map(ReplicaHistory, peers)))
    found = Restoration(threshold(1), A, histories, list(range(len(peers), 5)), kept).history(own)
    return found and parse_history_untrusted(found.history.wire, A).records


def test_the_barrier_is_after_every_promise():
    base, own = restored(*[[OLD, BARRIER]] * 3, [OLD], [OLD])
    assert (base, own.lt.time, own.lt.barrier) == (OLD, 8, 1)


def test_a_liar_cannot_choose_the_time_of_the_barrier():
    assert restored([OLD, barrier(at(1 << 62, 1), (A,), (OLD.lt,))], [OLD], [OLD]) is None


def test_a_liar_cannot_choose_the_base():
    assert restored([JOINT], [OLD, JOINT], [OLD], [OLD], [OLD])[:-1] == (OLD,)


def test_a_sibling_can_prove_the_base():
    assert restored(*[[OLD, JOINT]] * 3, [OLD], [OLD], sibling=[JOINT])[:-1] == (JOINT,)


def test_a_renewal_that_may_have_lost_gains_no_holder():
    base, _ = restored(*[[RENEWAL]] * 4)
    assert base.segment == OLD.segment
    assert base.lt < RENEWAL.lt


@pytest.mark.parametrize(
    "third", [[[OLD, JOINT]], [[JOINT, NEWER]], [[NEWER]], []], ids=["head", "base", "past", "lost"]
)
def test_a_version_that_may_be_established_is_not_forgotten(third):
    moved_on = method(at(5), (B,), (JOINT.lt,))
    assert restored([OLD], [OLD], [OLD, JOINT], [OLD, JOINT], *third, sibling=[moved_on]) is None


@pytest.mark.parametrize(("holders", "records"), [(1, None), (2, (OLD, JOINT))])
def test_the_own_record_needs_peers_that_can_supply_it(holders, records):
    found = restored(*[[OLD, JOINT]] * holders, *[[OLD]] * (5 - holders), own=JOINT, sibling=[ZERO, JOINT])
    assert (found and found[:-1]) == records
