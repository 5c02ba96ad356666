"""Pure functions that falsify an honest replica's replies.  The simulator's Byzantine replicas use them too."""

from collections.abc import Callable, Container
from itertools import repeat

from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.history import LogicalTimestamp, ReplicaHistory, barrier
from qunfs.protocol.model.messages import (
    QueryReply,
    Reply,
    SignedHistory,
    SyncReply,
    UpdateReply,
    VouchReply,
    rows_digest,
)
from qunfs.server.wrong_answers import Objects, wrong

# ---- values


def wrong_data(reply: Reply) -> Reply:
    """Corrupt the history record or the object rows in a reply to another replica."""
    if isinstance(reply, VouchReply):
        return reply._replace(record=wrong(reply.record))
    if isinstance(reply, SyncReply) and reply.known:
        return spoilt_rows(reply, reply.more)
    return reply


def spoilt_rows(reply: SyncReply, more: bool, whole: bool = True) -> SyncReply:
    """Return an object sync reply with false rows and a digest that matches them."""
    rows = (*((key, b"spoilt") for key, _ in reply.rows), (b"zz", b"lie"))
    return SyncReply(True, rows_digest(rows, more), rows if whole else (), more)


def mutated(payload: bytes, at: int, byte: int) -> bytes:
    """Return ``payload`` with the byte at offset ``at`` replaced."""
    return payload[:at] + bytes((byte,)) + payload[at + 1 :]


# ---- histories and their MACs


def with_histories(reply: Reply, objects: Objects, change: Callable[[int, SignedHistory], SignedHistory]) -> Reply:
    """Return a reply in which each history is replaced by ``change(object id, history)``."""
    if isinstance(reply, UpdateReply):
        shown = tuple(map(change, objects[0] if objects else repeat(0), reply.histories, strict=False))
        return reply._replace(histories=shown)
    if not isinstance(reply, QueryReply):
        return reply
    results = []
    for ids, result in zip(objects, reply.results, strict=True):
        followed = result.followed
        if followed is not None:
            followed = followed._replace(history=change(followed.obj, followed.history))
        histories = tuple(map(change, ids, result.histories, strict=False))
        results.append(result._replace(histories=histories, followed=followed))
    return QueryReply(tuple(results))


def damaged(vector: bytes, victims: Container[int], noise: Callable[[], bytes]) -> bytes:
    """Return an authenticator in which the MACs for the servers in ``victims`` are replaced by ``noise()``."""
    kept = [vector[at : at + MAC_BYTES] for at in range(0, len(vector), MAC_BYTES)]
    return b"".join(noise() if server in victims else mac for server, mac in enumerate(kept))


def under_a_barrier(history: ReplicaHistory, obj: int, ahead: int, client: int, digest: bytes) -> ReplicaHistory:
    """Return a history that ends in a forged barrier, ``ahead`` logical time steps after its latest record.

    A barrier is the record with which a repair blocks older updates.  The result has no more records than an honest
    history: its oldest version, the newest other version, and the barrier.
    """
    lt = LogicalTimestamp(history.latest.lt.time + ahead, 1, client, digest)
    versions = [history.base]
    if history.head != history.base:
        versions.append(history.head)
    return ReplicaHistory((*versions, barrier(lt, (obj,), (history.head.lt,))))
