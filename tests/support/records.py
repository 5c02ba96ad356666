"""Builders of timestamps, records and histories.

They check nothing, so a test can also build what no correct server would hold.
"""

from collections.abc import Mapping

from qunfs.protocol.model.history import (
    DIGEST_BYTES,
    ZERO,
    Candidate,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
    barrier,
    method,
)
from qunfs.protocol.model.quorum import mask_of


def timestamp(time: int, *, is_barrier: bool = False, client: int = 1, digest: bytes = b"d") -> LogicalTimestamp:
    """``digest`` is repeated to the full length, so one letter tells two rivals apart."""
    return LogicalTimestamp(time, int(is_barrier), client, (digest * DIGEST_BYTES)[:DIGEST_BYTES])


def method_at(time: int, *objects: int, on: Candidate = ZERO, client: int = 1, digest: bytes = b"d") -> Candidate:
    """A METHOD that is conditioned on the same record on all its objects."""
    return method(timestamp(time, client=client, digest=digest), objects, (on.lt,) * len(objects))


def barrier_at(time: int, *objects: int, on: Candidate = ZERO, client: int = 1, digest: bytes = b"d") -> Candidate:
    """A BARRIER that is conditioned on the same record on all its objects."""
    return barrier(timestamp(time, is_barrier=True, client=client, digest=digest), objects, (on.lt,) * len(objects))


def history_of(*records: Candidate) -> ReplicaHistory:
    """The history of these records, oldest first."""
    return ReplicaHistory(records)


def view_of(obj: int, histories: Mapping[int, ReplicaHistory]) -> ObjectHistorySet:
    """An object's history set, from the history of each server in it."""
    return ObjectHistorySet.of(obj, histories, mask_of([*histories]))
