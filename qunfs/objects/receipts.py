"""A replicated reply cache for NFS calls, so that a call retransmitted to any NFS server runs once.

A *receipt* is the answer to a recent call, stored in the directory that the call changed.  ``once.METHOD`` takes (tag,
argument of METHOD).  If the directory has a receipt for that user and tag, the method returns the stored answer and has
no effect.  A refusal leaves no receipt: it had no effect, so the call can safely run again.  Dumps and delegated copies
omit receipts.

The protocol's own duplicate-request cache cannot do this.  Each of its sessions belongs to one client name, and keeps
only its last answer.

The *tag* identifies one NFS call.  Receipts are numbered in the order in which they are stored, and an index by
number finds the oldest (:mod:`qunfs.objects.state` lists the rows).
"""

import struct
from collections.abc import Mapping
from typing import Final

import qunfs.objects.naming
import qunfs.objects.rename  # noqa: F401 - both modules must register their methods first
from qunfs.objects.argument_types import fields, one_of, shape_of
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import AFTER_RECEIPT_ROWS, RECEIPT_ORDER_ROWS, RECEIPT_ROWS, RECEIPTS_ROW
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import MethodFailed, ObjectView
from qunfs.protocol.model.operation import Context

ONCE: Final = "once."
FIND: Final = "once.find"
TAG_BYTES: Final = 16
KEPT: Final = 1024
"""Maximum number of receipts (cached replies to NFS calls) in one directory."""
KEPT_NS: Final = 300 * 1_000_000_000
"""Lifetime of a cached reply: long enough for a client to switch servers, and too short for it to reuse an xid."""
METHODS: Final = {
    "dir.create": 0,
    "dir.mkdir": 0,
    "dir.symlink": 0,
    "dir.mknod": 0,
    "dir.link": 1,
    "dir.remove": 0,
    "dir.rmdir": 0,
    "dir.rename": 0,
}
"""Map from each method whose replies are cached to the index, in its argument, of the directory that stores them."""

_DROPPED_MAX: Final = 4
"""Maximum number of old receipts that are deleted when a new one is stored."""
_CLOCKS_APART_NS: Final = 2 * DEFAULT_LIMITS.client_time_window_ns
"""Maximum skew between two clients' clocks: one may be ahead of the replicas, and the other behind."""
_TAGGED: Final = fields(bytes, tuple)
_ID: Final = one_of(int)
_TAG_AND_TIME: Final = fields(bytes, int)
_WORD: Final = struct.Struct(">Q")
_WORD_BYTES: Final = 8
_SPAN: Final = struct.Struct(">QQ")


@REGISTRY.query(FIND)
def find(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Return the cached reply to the NFS call with this tag, or fail if none.  The argument is (tag, current time)."""
    if shape_of(context.argument) not in _TAG_AND_TIME or len(views) != 1:
        raise TypeError("not a call of this method")
    tag, now = context.argument
    answer = _answer(views[context.objects[0]], _key(context, tag), now)
    return MethodFailed(b"") if answer is None else answer


def _key(context: Context, tag: bytes) -> bytes:
    """Return the row key of a cached reply.  It includes the uid, so that no user can forge or read another's."""
    if len(tag) != TAG_BYTES:
        raise ValueError("not a tag")
    return RECEIPT_ROWS + _WORD.pack(context.credentials.uid) + tag


def _answer(view: ObjectView, key: bytes, now: int) -> bytes | None:
    row = view.get(key)
    return None if row is None or _is_old(row, now) else row[_WORD_BYTES:]


def _is_old(row: bytes, now: int) -> bool:
    stored_at: int = _WORD.unpack_from(row)[0]
    return stored_at + KEPT_NS < now


def _is_spent(row: bytes, now: int) -> bool:
    """Return whether a cached reply has expired by every client clock that the replicas would accept."""
    return _is_old(row, now - _CLOCKS_APART_NS)


def _span(view: ObjectView) -> tuple[int, int]:
    """Return the sequence numbers of a directory's oldest cached reply and of the next one to be stored."""
    row = view.get(RECEIPTS_ROW)
    span: tuple[int, int] = (0, 0) if row is None else _SPAN.unpack(row)
    return span


def _drop(view: ObjectView, first: int, kept_from: int, now: int, most: int) -> int:
    """Delete up to ``most`` of the oldest cached replies, while they are expired or numbered below ``kept_from``.

    Return the number of the oldest remaining one.
    """
    for _ in range(most):
        order_key = RECEIPT_ORDER_ROWS + _WORD.pack(first)
        oldest = view.get(order_key)
        if oldest is None or (first >= kept_from and not _is_spent(oldest, now)):
            break
        packed_time = oldest[:_WORD_BYTES]
        receipt_key = oldest[_WORD_BYTES:]
        if (view.get(receipt_key) or b"").startswith(packed_time):  # Otherwise a newer receipt has reused the tag.
            view.delete(receipt_key)
        view.delete(order_key)
        first += 1
    return first


def sweep(view: ObjectView, now: int) -> None:
    """Delete an object's expired cached NFS replies.  Called whenever an update sweeps its duplicate-request cache."""
    first, end = _span(view)
    if first == end:
        return
    first = _drop(view, first, first, now, KEPT)
    if first == end:
        view.delete(RECEIPTS_ROW)
    else:
        view.put(RECEIPTS_ROW, _SPAN.pack(first, end))


REGISTRY.sweepers.append(sweep)


def spent_bytes(view: ObjectView, now: int) -> int:
    """Return the size in bytes of the rows that index an object's expired cached NFS replies."""
    rows = view.scan(RECEIPT_ORDER_ROWS, AFTER_RECEIPT_ROWS)
    return sum([len(key) + len(row) for key, row in rows if _is_spent(row, now)])


def _keep(view: ObjectView, key: bytes, answer: bytes, now: int) -> None:
    """Store a receipt and its index row, after deleting a few that have expired or exceed the limit."""
    first, end = _span(view)
    first = _drop(view, first, end - KEPT + 1, now, _DROPPED_MAX)
    view.put(key, _WORD.pack(now) + answer)
    view.put(RECEIPT_ORDER_ROWS + _WORD.pack(end), _WORD.pack(now) + key)
    view.put(RECEIPTS_ROW, _SPAN.pack(first, end + 1))


def _register(name: str, place: int) -> None:
    """Register ``once.NAME``, the variant of a method that returns a cached reply, or runs and caches its own."""
    method = REGISTRY.find(name, 1)
    assert method is not None
    body = method.body

    @REGISTRY.update(ONCE + name, grows=method.grows)
    def once(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        if shape_of(context.argument) not in _TAGGED:
            raise TypeError("not a call of this method")
        tag, argument = context.argument
        if shape_of(argument[place]) not in _ID:  # The receipt is looked up before METHOD validates its argument.
            raise TypeError("not a directory's id")
        view = views[argument[place]]
        key = _key(context, tag)
        now = context.client_time
        cached = _answer(view, key, now)
        if cached is not None:
            return MethodFailed(cached)  # This sends the stored answer without making a new version.
        answer = body(views, context.inner(context.objects, argument))
        if isinstance(answer, bytes):
            _keep(view, key, answer, now)
        return answer


for _name, _place in METHODS.items():
    _register(_name, _place)
