"""Receipts: a directory remembers its answers to recent NFS calls, for any server that is asked again (nfs-server.md).

``once.METHOD`` takes (tag, argument of METHOD).  If the directory has a receipt for that user and tag, it gives the
first answer and has no effect.  A refusal leaves no receipt: it had no effect, so the call may as well run again.
"""

import struct
from collections.abc import Mapping
from typing import Final

import qunfs.objects.naming
import qunfs.objects.rename  # noqa: F401 - the methods of both have to be registered first
from qunfs.objects.argument_types import fields, one_of, shape_of
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import AFTER_RECEIPT_ROWS, RECEIPT_ORDER_ROWS, RECEIPT_ROWS, RECEIPTS_ROW
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import Context, MethodFailed, ObjectView

ONCE: Final = "once."
FIND: Final = "once.find"
TAG_BYTES: Final = 16
KEPT: Final = 1024
"""Receipts of one directory."""
KEPT_NS: Final = 300 * 1_000_000_000
"""Long enough to change servers, and too short for a client to come round to the same xid."""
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
"""With the place in the argument of the directory that keeps the receipt."""

_DROPPED_MAX: Final = 4
"""Old receipts that go with each new one."""
_CLOCKS_APART_NS: Final = 2 * DEFAULT_LIMITS.client_time_window_ns
"""One client's clock may be ahead of the replicas', and another's behind."""
_TAGGED: Final = fields(bytes, tuple)
_ID: Final = one_of(int)
_TAG_AND_TIME: Final = fields(bytes, int)
_WORD: Final = struct.Struct(">Q")
_WORD_BYTES: Final = 8
_SPAN: Final = struct.Struct(">QQ")


@REGISTRY.query(FIND)
def find(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Of (tag, the present time): the first answer, or a failure without one."""
    if shape_of(context.argument) not in _TAG_AND_TIME or len(views) != 1:
        raise TypeError("not a call of this method")
    tag, now = context.argument
    answer = _answer(views[context.objects[0]], _key(context, tag), now)
    return MethodFailed(b"") if answer is None else answer


def _key(context: Context, tag: bytes) -> bytes:
    """The user is in it, so that nobody can leave or read a receipt for another."""
    if len(tag) != TAG_BYTES:
        raise ValueError("not a tag")
    return RECEIPT_ROWS + _WORD.pack(context.credentials.uid) + tag


def _answer(view: ObjectView, key: bytes, now: int) -> bytes | None:
    row = view.get(key)
    return None if row is None or _is_old(row, now) else row[_WORD_BYTES:]


def _is_old(row: bytes, now: int) -> bool:
    made: int = _WORD.unpack_from(row)[0]
    return made + KEPT_NS < now


def _is_spent(row: bytes, now: int) -> bool:
    """Whether it is old by every clock that replicas admit."""
    return _is_old(row, now - _CLOCKS_APART_NS)


def _span(view: ObjectView) -> tuple[int, int]:
    """The numbers of the oldest receipt and of the next."""
    row = view.get(RECEIPTS_ROW)
    span: tuple[int, int] = (0, 0) if row is None else _SPAN.unpack(row)
    return span


def _drop(view: ObjectView, first: int, kept_from: int, now: int, most: int) -> int:
    """Drop the oldest receipts while they are spent or come before ``kept_from``; the number of the first left."""
    for _ in range(most):
        place = RECEIPT_ORDER_ROWS + _WORD.pack(first)
        oldest = view.get(place)
        if oldest is None or (first >= kept_from and not _is_spent(oldest, now)):
            break
        made, its_key = oldest[:_WORD_BYTES], oldest[_WORD_BYTES:]
        if (view.get(its_key) or b"").startswith(made):  # or the tag has been used again since
            view.delete(its_key)
        view.delete(place)
        first += 1
    return first


def sweep(view: ObjectView, now: int) -> None:
    """Drop the spent receipts of an update's home, whatever the update is."""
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
    """The size of the receipts that are of no use to anybody."""
    rows = view.scan(RECEIPT_ORDER_ROWS, AFTER_RECEIPT_ROWS)
    return sum([len(key) + len(row) for key, row in rows if _is_spent(row, now)])


def _keep(view: ObjectView, key: bytes, answer: bytes, now: int) -> None:
    first, end = _span(view)
    first = _drop(view, first, end - KEPT + 1, now, _DROPPED_MAX)
    view.put(key, _WORD.pack(now) + answer)
    view.put(RECEIPT_ORDER_ROWS + _WORD.pack(end), _WORD.pack(now) + key)
    view.put(RECEIPTS_ROW, _SPAN.pack(first, end + 1))


def _register(name: str, place: int) -> None:
    method = REGISTRY.find(name, 1)
    assert method is not None
    body = method.body

    @REGISTRY.update(ONCE + name, grows=method.grows)
    def once(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        if shape_of(context.argument) not in _TAGGED:
            raise TypeError("not a call of this method")
        tag, argument = context.argument
        if shape_of(argument[place]) not in _ID:  # a receipt is found before METHOD checks anything
            raise TypeError("not a directory's id")
        view, key, now = views[argument[place]], _key(context, tag), context.client_time
        first = _answer(view, key, now)
        if first is not None:
            return MethodFailed(first)
        answer = body(views, context.inner(context.objects, argument))
        if isinstance(answer, bytes):
            _keep(view, key, answer, now)
        return answer


for _name, _place in METHODS.items():
    _register(_name, _place)
