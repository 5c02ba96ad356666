"""Falsify the answers in a replica's replies, for drills and for the liars of the benchmarks and tests."""

from typing import Final

from qunfs.protocol.model.messages import (
    Adopt,
    Enqueue,
    JointEnqueue,
    Query,
    QueryReply,
    QueryResult,
    Reply,
    ToServer,
    Update,
    UpdateReply,
)

REMEMBERED_MAX: Final = 65_536
"""Maximum number of pending requests that are tracked.  Replies to requests beyond that may go out unfalsified."""

Objects = tuple[tuple[int, ...], ...]
"""The ids of a request's objects, in one group for each item of a query, or a single group otherwise."""


def objects_of(message: ToServer) -> Objects:
    """Return the ids of the objects in a request, grouped as the parser of its reply expects them."""
    if isinstance(message, Query):
        return tuple(item.objects for item in message.items)
    if isinstance(message, Update):
        return (tuple(view.obj for view in message.request.views),)
    if isinstance(message, Adopt):
        return (message.record.objects,)
    if isinstance(message, JointEnqueue):
        return (message.request.objects,)
    return (message.objects,) if isinstance(message, Enqueue) else ()


def wrong(value: bytes) -> bytes:
    """Return ``value`` with its last bit flipped, or a single byte if it is empty."""
    return bytes((*value[:-1], value[-1] ^ 1)) if value else b"\x01"


def wrong_answers(reply: Reply) -> Reply:
    """Corrupt the answers in a reply to a client's query or update."""
    if isinstance(reply, QueryReply):
        return QueryReply(tuple(map(_wrong_result, reply.results)))
    if isinstance(reply, UpdateReply):
        return reply._replace(answer=wrong(reply.answer))
    return reply


def _wrong_result(result: QueryResult) -> QueryResult:
    followed = result.followed
    if followed is not None:
        followed = followed._replace(answer=wrong(followed.answer))
    return result._replace(answer=wrong(result.answer), followed=followed)
