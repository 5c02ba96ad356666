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
    """Return a timestamp.  ``digest`` is repeated to the full length, so one letter can distinguish two candidates."""
    return LogicalTimestamp(time, int(is_barrier), client, (digest * DIGEST_BYTES)[:DIGEST_BYTES])


def method_at(time: int, *objects: int, on: Candidate = ZERO, client: int = 1, digest: bytes = b"d") -> Candidate:
    """Return a METHOD record that is conditioned on the record ``on`` for all its objects."""
    return method(timestamp(time, client=client, digest=digest), objects, (on.lt,) * len(objects))


def barrier_at(time: int, *objects: int, on: Candidate = ZERO, client: int = 1, digest: bytes = b"d") -> Candidate:
    """Return a BARRIER record that is conditioned on the record ``on`` for all its objects."""
    return barrier(timestamp(time, is_barrier=True, client=client, digest=digest), objects, (on.lt,) * len(objects))


def history_of(*records: Candidate) -> ReplicaHistory:
    """Return a replica history of the given records, which must be ordered oldest first."""
    return ReplicaHistory(records)


def view_of(obj: int, histories: Mapping[int, ReplicaHistory]) -> ObjectHistorySet:
    """Return an object's history set, given a map from server to history."""
    return ObjectHistorySet.of(obj, histories, mask_of([*histories]))
