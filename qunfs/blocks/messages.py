"""What clients and block servers say to each other.

A frame is a kind, one more byte, and a body.  In a reply that byte is a status.  Requests of one kind are answered in
their order, so they need no numbers.  A put carries a name and a block, a get a name; all else is a question.

A server sends one thing unasked, to clients that watch: a *notice* of the space that it has left for them.
"""

from collections.abc import Sequence
from dataclasses import replace
from enum import IntEnum
from struct import Struct
from typing import Any, Final, NamedTuple

from qunfs.blocks.names import NAME_BYTES, SEALED_BYTES_MAX
from qunfs.net.limits import NetworkLimits
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.news import CURSOR_BYTES, News, news_untrusted

PUT, GET, QUESTION = KINDS = range(3)
NOTICE: Final = 3
WATCH: Final = 1
"""As the time in USAGE: send notices."""
NOTICES_MAX: Final = 256
"""Between two answers to USAGE."""
MORE: Final = 1
"""In the second byte of a put that others follow at once: the server may sync them together."""
HEAD_BYTES: Final = 2
NAMES_MAX: Final = 512
"""In one question or one page of a listing: some milliseconds of a server's time."""
ROWS_MAX: Final = 4096
"""A whole catalog fits into one reply, so no liar can make it endless."""
LIMITS: Final = replace(DEFAULT_LIMITS, frame_bytes_max=HEAD_BYTES + NAME_BYTES + SEALED_BYTES_MAX)
NETWORK: Final = NetworkLimits(receive_bytes=LIMITS.frame_bytes_max + 4)
CLIENT_NETWORK: Final = NetworkLimits(receive_bytes=NETWORK.receive_bytes - NAME_BYTES)
"""On either side one recv(2) is the frame of one full block, which then need not be pieced together."""
SOCKET_BYTES: Final = 1 << 20

_TIME: Final = Struct(">q")
_DISK: Final = Struct(">qQQQQ")
_SHARE: Final = Struct(">IQ")
_LISTED: Final = Struct(">32sIq")
_NOTICE: Final = Struct(">BBQ")
_ENTERED: Final = Struct(">32sI?qq")
_CONDITION: Final = Struct(">qQQ")
PROMISE: Final = Struct(">Iqq?11x")
CARRIED_ROW: Final = Struct(">32sI?qq11x")
NEWS_ROW_BYTES: Final = NAME_BYTES + PROMISE.size


class Status(IntEnum):
    """What became of a request."""

    OK = 0
    MISSING = 1
    FULL = 2
    OVER_QUOTA = 3
    FORBIDDEN = 4
    DISK_FAILED = 5
    WRONG_NAME = 6


class Verb(IntEnum):
    """The second byte of a question, whose body is a time and some names."""

    USAGE = 0
    HAS = 1
    LIST = 2
    CONDEMN = 3
    PARDON = 4
    DELETE = 5
    PIN = 6
    PINNED = 7
    ENTER = 8
    """The names are a snapshot's head, and the last drop that the client knows the server to have done."""
    ENTER_COPY = 9
    """This is ENTER by a scrub, whose client has not taken the snapshot."""
    CATALOG = 10
    CONDITION = 11
    SCRUBBED = 12
    NEWS = 13
    """This and the following are only for a resize.  The two names are a cursor."""
    CARRY = 14
    """Each block's name is followed by another name that holds its :class:`Promise`."""
    CARRY_ROW = 15
    """The two names hold a row of the catalog."""
    RETAIN = 16
    """PIN, and exempt the blocks from the coming drop of the oldest snapshots.  Needs protocol 14."""


STATUS_VERBS: Final = (Verb.USAGE, Verb.CONDITION, Verb.CATALOG)
"""The questions that another server may ask too, so that its operator can see the cluster's health."""


class Draw(IntEnum):
    """In the second byte of a put: how far it may go beyond a limit."""

    NOTHING = 0
    ACCEPTED = 2
    """For writes that a program was told had succeeded."""
    SHORTENING = 4


class Left(NamedTuple):
    """What a notice says: the refusal that comes next, and after how many bytes."""

    refusal: int
    bytes: int


class Request(NamedTuple):
    """Of any kind; ``detail`` is its second byte."""

    kind: int
    detail: int
    names: list[bytes]
    block: bytes | memoryview = b""
    time_ns: int = 0


class Usage(NamedTuple):
    """What a server says of its store.  Sizes are bytes on its disk; ``free`` and ``total`` leave the reserve out."""

    now_ns: int
    blocks: int
    bytes: int
    free: int
    total: int
    clients: dict[int, int]
    """Bytes by the number of the client whose quota they count against."""


class Listed(NamedTuple):
    """A block in a listing."""

    name: bytes
    size: int
    condemned_ns: int
    """Since when by the server's clock; 0 if it is not condemned."""


class Entered(NamedTuple):
    """This is a row of a server's catalog.  The server has filled in who entered it, and when."""

    head: bytes
    client: int
    is_copy: bool
    at_ns: int
    until_ns: int


class Promise(NamedTuple):
    """A server keeps this with a block: whose quota it counts against, the times of its pin, and its gc mark."""

    owner: int
    since_ns: int
    until_ns: int
    is_condemned: bool = False


class Condition(NamedTuple):
    """A server tells its time, how many losses wait for a scrub, and the ``drop_version`` of its last drop."""

    now_ns: int
    losses: int
    dropped: int


def pack_question(names: Sequence[bytes] = (), time_ns: int = 0) -> bytes:
    """The body of a question."""
    return _TIME.pack(time_ns) + b"".join(names)


def parse_request_untrusted(payload: bytes) -> Request:
    """Raises MalformedMessage."""
    if len(payload) < HEAD_BYTES + _TIME.size:
        raise MalformedMessage("a request that is too short")
    kind, detail, end = payload[0], payload[1], HEAD_BYTES + NAME_BYTES
    if kind == PUT and detail <= MORE | Draw.SHORTENING and end <= len(payload) <= end + SEALED_BYTES_MAX:
        return Request(kind, detail, [payload[HEAD_BYTES:end]], memoryview(payload)[end:])
    if kind == GET and not detail and len(payload) == end:
        return Request(kind, detail, [payload[HEAD_BYTES:]])
    start = HEAD_BYTES + _TIME.size
    count, rest = divmod(len(payload) - start, NAME_BYTES)
    if kind != QUESTION or detail >= len(Verb) or rest or count > NAMES_MAX:
        raise MalformedMessage("no request about blocks")
    if (detail in (Verb.NEWS, Verb.CARRY_ROW) and count != 2) or (detail == Verb.CARRY and count % 2):
        raise MalformedMessage("a question of a resize with a wrong number of names")
    names = [payload[at : at + NAME_BYTES] for at in range(start, len(payload), NAME_BYTES)]
    return Request(kind, detail, names, time_ns=_TIME.unpack_from(payload, HEAD_BYTES)[0])


def parse_reply_untrusted(payload: bytes) -> tuple[int, int, memoryview]:
    """Kind, status and body.  Raises MalformedMessage."""
    if len(payload) < HEAD_BYTES or payload[0] not in KINDS or payload[1] > Status.WRONG_NAME:
        raise MalformedMessage("no reply about blocks")
    return payload[0], payload[1], memoryview(payload)[HEAD_BYTES:]


def pack_notice(left: Left) -> bytes:
    """The whole frame."""
    return _NOTICE.pack(NOTICE, *left)


def parse_notice_untrusted(payload: bytes) -> Left:
    """Raises MalformedMessage."""
    if len(payload) != _NOTICE.size or payload[1] not in (Status.FULL, Status.OVER_QUOTA):
        raise MalformedMessage("no notice of space")
    return Left(*_NOTICE.unpack(payload)[1:])


def pack_usage(usage: Usage) -> bytes:
    """The answer to USAGE."""
    return _DISK.pack(*usage[:-1]) + b"".join(_SHARE.pack(*share) for share in usage.clients.items())


def pack_listing(page: Sequence[Listed]) -> bytes:
    """The answer to LIST."""
    return b"".join(_LISTED.pack(*listed) for listed in page)


def pack_catalog(rows: Sequence[Entered]) -> bytes:
    """Return the answer to CATALOG."""
    return b"".join(_ENTERED.pack(*row) for row in rows)


def pack_condition(condition: Condition) -> bytes:
    """Return the answer to CONDITION."""
    return _CONDITION.pack(*condition)


def pack_news(news: News) -> bytes:
    """Return the answer to NEWS, whose rows are names with their promises."""
    return news.cursor + bytes((news.more,)) + news.rows


def parse_answer_untrusted(verb: int, question: bytes, body: memoryview) -> Usage | Condition | News | list[Any]:
    """The answer to a question: for most verbs, yes or no for each name.  Raises MalformedMessage."""
    names = question[_TIME.size :]
    if verb == Verb.USAGE:
        return _usage_untrusted(body)
    if verb == Verb.LIST:
        return _listing_untrusted(names, body)
    if verb == Verb.CATALOG:
        return [Entered(*row) for row in _rows_untrusted(_ENTERED, body)]
    if verb == Verb.NEWS:
        cursor, more, rows = body[:CURSOR_BYTES], body[CURSOR_BYTES : CURSOR_BYTES + 1], body[CURSOR_BYTES + 1 :]
        return news_untrusted(bytes(rows), bytes(cursor), any(more), NEWS_ROW_BYTES)
    if verb == Verb.CONDITION:
        if len(body) != _CONDITION.size:
            raise MalformedMessage("a condition of a wrong length")
        return Condition(*_CONDITION.unpack(body))
    if len(body) * NAME_BYTES != len(names):
        raise MalformedMessage("an answer about other blocks than were named")
    return [bool(byte) for byte in body]


def _usage_untrusted(body: memoryview) -> Usage:
    if len(body) < _DISK.size:
        raise MalformedMessage("a usage that is too short")
    now_ns, blocks, size, free, total = _DISK.unpack_from(body)
    return Usage(now_ns, blocks, size, free, total, dict(_rows_untrusted(_SHARE, body[_DISK.size :])))


def _listing_untrusted(after: bytes, body: memoryview) -> list[Listed]:
    page = [Listed(*row) for row in _rows_untrusted(_LISTED, body)]
    for listed in page:
        if listed.name <= after:
            raise MalformedMessage("a listing that is out of order")
        after = listed.name
    return page


def _rows_untrusted(row: Struct, body: memoryview) -> list[Any]:
    if len(body) % row.size:
        raise MalformedMessage("an answer that ends within a row")
    return list(row.iter_unpack(body))
