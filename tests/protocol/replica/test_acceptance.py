"""What accepting a record does to histories (docs/internals/protocol.md, "Skip rule"), one rule at a time."""

from collections.abc import Mapping, Sequence

import pytest

from qunfs.protocol.model.history import ZERO, Candidate, ReplicaHistory, barrier, copy, method
from qunfs.protocol.replica.acceptance import accept, is_current
from qunfs.protocol.store.interface import MemoryRows, Redo
from qunfs.protocol.store.versions import VersionStore
from tests.support.records import barrier_at, method_at, timestamp

A = 1
B = 2


ONE = method_at(1, A)
JOINT = method(timestamp(2), (A, B), (ONE.lt, ZERO.lt))
RIVAL = method_at(3, A, on=ONE)
BAR = barrier_at(4, A, on=ONE)


class Server:
    """A replica's store, with the histories that a test begins with."""

    def __init__(self, histories: Mapping[int, Sequence[Candidate]]) -> None:
        self.store = VersionStore(MemoryRows(), {})
        for obj, records in histories.items():
            for record in records:
                if record != ZERO and not record.lt.barrier:
                    self.store.add_version(obj, record.src, ZERO.lt, {b"r": record.src.digest}, b"")
            self.store.set_history(obj, ReplicaHistory(records))

    def accept(self, record: Candidate, *follows: Candidate) -> None:
        """``follows`` are what a METHOD builds on, or the barriers of a COPY."""
        own = [self.store.history(obj) for obj in record.objects]
        redo: list[Redo] = [{} for _ in record.objects] if record.starts_segment and not record.lt.barrier else []
        accept(self.store, own, record, follows or (ZERO,) * len(own), redo, b"")

    def records(self, obj: int) -> tuple[Candidate, ...]:
        return self.store.history(obj).records

    def row(self, obj: int) -> bytes | None:
        """What the object's head says: the digest of the record that it was made by."""
        return self.store.open(obj, self.store.history(obj).head.src).get(b"r")


def test_a_record_enters_all_its_histories() -> None:
    """Whether on the straight path or not."""
    for histories in ({}, {B: (ZERO, method_at(1, B))}):
        server = Server(histories)
        joint = method_at(9, A, B)
        server.accept(joint)
        assert [server.records(obj)[-1] for obj in (A, B)] == [joint, joint]


def test_a_barrier_takes_the_place_of_older_ones() -> None:
    server = Server({A: (ZERO, ONE, BAR)})
    newer = barrier_at(6, A, on=ONE)
    server.accept(newer)
    assert server.records(A) == (ZERO, ONE, newer)


def test_a_barrier_leaves_versions_alone() -> None:
    server = Server({A: (ONE, RIVAL)})
    server.accept(BAR)
    assert server.records(A) == (ONE, RIVAL, BAR)


def _bar(time: int, *objects: int) -> Candidate:
    return barrier(timestamp(time, is_barrier=True), objects or (A,), (ONE.lt,) * max(1, len(objects)))


def test_a_method_stands_with_what_it_builds_on() -> None:
    server = Server({A: (ZERO, ONE, BAR)})
    renewal = copy(timestamp(5), (A,), (ONE.lt,), (BAR.lt,), continues=ONE)
    after = method(timestamp(6), (A,), (ONE.lt,), cur=(renewal.lt,))
    server.accept(after, renewal)
    assert server.records(A) == (renewal, after)


def test_a_copy_stands_with_its_barrier() -> None:
    """This server has missed it; whoever skips the copy later must not take what the barrier was to keep out."""
    server = Server({A: (ZERO, ONE)})
    renewal = copy(timestamp(7), (A,), (ONE.lt,), (timestamp(6, is_barrier=True),), continues=ONE)
    server.accept(renewal, _bar(6))
    assert server.records(A) == (ZERO, _bar(6), renewal)
    assert server.row(A) == ONE.lt.digest, "a renewal stands for the version that it renews"


def test_nothing_goes_back_from_what_is_established() -> None:
    """RIVAL is the base, proven later than BAR; a copy of ONE under BAR comes too late."""
    server = Server({A: (RIVAL, BAR)})
    own = [server.store.history(A)]
    assert not is_current(copy(timestamp(5), (A,), (ONE.lt,), (BAR.lt,), continues=ONE), own)
    assert is_current(copy(timestamp(5), (A,), (RIVAL.lt,), (BAR.lt,), continues=RIVAL), own)


# ---- skip rule: a head that began after bot, and that a COPY takes the place of, can never be established

COPY_OF_ONE = copy(timestamp(5), (A,), (ONE.lt,), (BAR.lt,), continues=ONE)


def test_a_copy_removes_contenders_everywhere() -> None:
    """JOINT contends with what is copied; on its sibling the head falls back to what is left."""
    server = Server({A: (ONE, JOINT, BAR), B: (ZERO, JOINT)})
    assert server.row(B) == JOINT.lt.digest
    server.accept(COPY_OF_ONE, BAR)
    assert server.records(A) == (ONE, BAR, COPY_OF_ONE)
    assert server.records(B) == (ZERO,)
    assert server.row(A) == ONE.lt.digest
    assert server.row(B) is None


def test_a_renewal_removes_contenders_everywhere() -> None:
    other = method_at(3, A, on=ONE)
    server = Server({A: (ONE, JOINT, BAR), B: (ZERO, JOINT)})
    server.store.add_version(A, other.lt, ONE.lt, {}, b"")
    server.accept(copy(timestamp(5), (A,), (other.lt,), (BAR.lt,), continues=other), BAR)
    assert server.records(B) == (ZERO,)


def test_a_contender_goes_whenever_it_was_renewed() -> None:
    """What counts is when its segment began; its sibling shows the renewal."""
    renewal = copy(timestamp(5), (A, B), (JOINT.lt, JOINT.lt), (BAR.lt, BAR.lt), continues=JOINT)
    server = Server({A: (ONE, renewal), B: (ZERO, renewal)})
    server.accept(copy(timestamp(7), (A,), (ONE.lt,), (timestamp(6, is_barrier=True),), continues=ONE), _bar(6))
    assert server.records(B) == (ZERO,)


def test_a_copy_spares_what_did_not_begin_after_bot() -> None:
    """Below bot is the proof rule's business, and on a sibling without the proof nobody's."""
    early = method_at(1, A, B)
    late = method(timestamp(3), (A,), (timestamp(2),))
    server = Server({A: (ZERO, early), B: (ZERO, early)})
    server.store.add_version(A, late.lt, early.lt, {}, b"")
    server.accept(copy(timestamp(5), (A,), (late.lt,), (timestamp(4, is_barrier=True),), continues=late), BAR)
    assert server.records(B) == (ZERO, early), "established before the copied record, and not shown to be"


def test_a_copy_of_one_object_alone_spares_what_renews_its_version() -> None:
    """This server has another copy of what the request proved established: its sibling must not lose that."""
    renewal = copy(timestamp(5), (A, B), (JOINT.lt, JOINT.lt), (BAR.lt, BAR.lt), continues=JOINT)
    server = Server({A: (ONE, renewal), B: (ZERO, renewal)})
    server.accept(copy(timestamp(7), (A,), (JOINT.lt,), (timestamp(6, is_barrier=True),), continues=JOINT), _bar(6))
    assert server.records(B) == (renewal,)


def test_a_copy_never_removes_a_base() -> None:
    """What is a base is established, whatever a copy that should not have been made says."""
    onward = method_at(3, B, on=JOINT)
    server = Server({A: (JOINT, BAR), B: (JOINT, onward)})
    server.store.add_version(A, ONE.lt, ZERO.lt, {}, b"")
    server.accept(COPY_OF_ONE, BAR)
    assert server.records(A) == (JOINT, BAR, COPY_OF_ONE)
    assert server.records(B) == (JOINT, onward)


def test_what_was_promised_with_a_barrier_holds_when_a_later_record_goes() -> None:
    """JOINT is copied under a barrier on A and B, and B's copy is lost to another one of A alone."""
    server = Server({A: (ONE, JOINT), B: (ZERO, JOINT)})
    both = _bar(4, A, B)
    server.accept(copy(timestamp(5), (A, B), (JOINT.lt, JOINT.lt), (both.lt, both.lt), continues=JOINT), both, both)
    server.accept(copy(timestamp(7), (A,), (ONE.lt,), (timestamp(6, is_barrier=True),), continues=ONE), _bar(6))
    assert server.records(B) == (ZERO, both)


# ---- proof rule: bot is established, wherever its version stands


def test_a_method_proves_what_it_is_conditioned_on() -> None:
    server = Server({A: (ZERO, JOINT), B: (ZERO, JOINT)})
    after = method_at(3, A, on=JOINT)
    server.accept(after, JOINT)
    assert server.records(A) == (JOINT, after)
    assert server.records(B) == (JOINT,), "proved on the sibling too"


def test_proof_on_a_sibling_leaves_a_later_barrier() -> None:
    server = Server({A: (ZERO, JOINT), B: (ZERO, JOINT, BAR)})
    server.accept(method_at(3, A, on=JOINT), JOINT)
    assert server.records(B) == (JOINT, BAR)


def test_a_sibling_keeps_its_own_record_of_what_is_proved() -> None:
    """It has accepted a later copy than the one that the METHOD builds on, and goes on refusing what was before it."""
    renewal = copy(timestamp(5), (A, B), (JOINT.lt, JOINT.lt), (BAR.lt, BAR.lt), continues=JOINT)
    server = Server({A: (ZERO, JOINT), B: (ZERO, renewal)})
    server.accept(method_at(3, A, on=JOINT), JOINT)
    assert server.records(B) == (renewal,)


def test_a_copy_of_a_proven_source_proves_it_on_siblings() -> None:
    server = Server({A: (ZERO, JOINT, BAR), B: (ZERO, JOINT)})
    copied = copy(timestamp(5), (A,), (JOINT.lt,), (BAR.lt,), continues=JOINT)
    server.accept(copied, BAR)
    assert server.records(A) == (JOINT, BAR, copied)
    assert server.records(B) == (JOINT,)


def test_a_renewal_proves_the_bot_of_its_segment() -> None:
    """JOINT was proven when the segment began; a server that has missed the rest of it learns that from a renewal."""
    first = method_at(3, A, on=JOINT)
    server = Server({A: (ONE, JOINT), B: (ZERO, JOINT)})
    server.store.add_version(A, first.lt, JOINT.lt, {}, b"")
    renewal = copy(timestamp(7), (A,), (first.lt,), (timestamp(6, is_barrier=True),), continues=first)
    server.accept(renewal, _bar(6))
    assert server.records(A) == (JOINT, _bar(6), renewal)
    assert server.records(B) == (JOINT,)


def test_bot_names_a_version_and_no_record() -> None:
    """This server has a later copy of it, which is the same version."""
    renewed = copy(timestamp(5), (A,), (RIVAL.lt,), (BAR.lt,), continues=RIVAL)
    after = method_at(6, A, on=RIVAL)
    server = Server({A: (ONE, renewed)})
    server.store.add_version(A, after.lt, RIVAL.lt, {}, b"")
    renewal = copy(timestamp(8), (A,), (after.lt,), (timestamp(7, is_barrier=True),), continues=after)
    server.accept(renewal, _bar(7))
    assert server.records(A) == (renewed, _bar(7), renewal)


def test_a_missing_base_is_inserted_with_its_version() -> None:
    server = Server({A: (ZERO, ONE)})
    server.store.add_version(A, RIVAL.lt, ONE.lt, {b"r": RIVAL.lt.digest}, b"")  # as object sync brings it
    after = method_at(9, A, on=RIVAL)
    server.accept(after, RIVAL)
    assert server.records(A) == (RIVAL, after)
    assert server.store.open(A, RIVAL.lt).get(b"r") == RIVAL.lt.digest


def test_what_a_copy_copies_never_becomes_a_base() -> None:
    server = Server({A: (ONE, RIVAL, BAR)})
    renewal = copy(timestamp(5), (A,), (RIVAL.lt,), (BAR.lt,), continues=RIVAL)
    server.accept(renewal, BAR)
    assert server.records(A) == (ONE, BAR, renewal)


@pytest.mark.parametrize("held", [(ZERO,), (ZERO, ONE)])
def test_a_copy_inserts_no_base(held: tuple[Candidate, ...]) -> None:
    """Who lacks the bot has nothing that the copy proves."""
    server = Server({A: held})
    server.store.add_version(A, JOINT.lt, ZERO.lt, {}, b"")
    source = method_at(3, A, on=JOINT)
    server.store.add_version(A, source.lt, JOINT.lt, {}, b"")
    renewal = copy(timestamp(5), (A,), (source.lt,), (BAR.lt,), continues=source)
    server.accept(renewal, BAR)
    assert server.records(A) == (ZERO, BAR, renewal)
