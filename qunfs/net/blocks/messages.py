"""The wire format between clients and block servers.

A frame has a kind byte, a second byte and a body.  In a reply, the second byte is a status.  Requests of one kind are
answered in order, so they need no ids.  A PUT carries a name and a block, and a GET carries a name.  Every other
request is a query (``QUESTION``), whose second byte is a ``Verb``.

The only unsolicited message is a *notice*, which reports the remaining space to a client that has subscribed.

A block's *name* is the hash of its bytes.  :mod:`qunfs.server.blocks.store` explains garbage marks and pins.  A
server's *catalog* lists the snapshots that it keeps, each by its *head*, the name of the snapshot's header block.
"""

from collections.abc import Sequence
from dataclasses import replace
from enum import IntEnum
from struct import Struct
from typing import Any, Final, NamedTuple

from qunfs.net.blocks.names import NAME_BYTES, SEALED_BYTES_MAX
from qunfs.net.limits import NetworkLimits
from qunfs.protocol.model.change_feed_pages import CURSOR_BYTES, ChangeFeedPage, changes_untrusted
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.limits import DEFAULT_LIMITS

PUT, GET, QUESTION = KINDS = range(3)
NOTICE: Final = 3
WATCH: Final = 1
"""Value of the time field in a USAGE query that subscribes to free-space notices."""
NOTICES_MAX: Final = 256
"""Maximum number of free-space notices between two replies to USAGE."""
MORE: Final = 1
"""Flag in the second byte of a PUT: more PUTs follow at once, so the server may sync them together."""
HEAD_BYTES: Final = 2
NAMES_MAX: Final = 512
"""Maximum number of names in a query or a page of a listing.  This takes a server a few milliseconds."""
ROWS_MAX: Final = 4096
"""Maximum number of rows in a snapshot catalog.  It fits into one reply, so a liar cannot make it endless."""
LIMITS: Final = replace(DEFAULT_LIMITS, frame_bytes_max=HEAD_BYTES + NAME_BYTES + SEALED_BYTES_MAX)
NETWORK: Final = NetworkLimits(LIMITS.frame_bytes_max + 4, input_bytes_max=128 << 20, output_bytes_max=128 << 20)
"""The buffers hold a block in each direction for each of 500 mounts of one client."""
CLIENT_NETWORK: Final = NetworkLimits(receive_bytes=NETWORK.receive_bytes - NAME_BYTES)
"""Receive sizes such that one recv(2) returns exactly the frame of a full block, which avoids reassembly."""
SOCKET_BYTES: Final = 1 << 20

_TIME: Final = Struct(">q")
_DISK: Final = Struct(">qQQQQ")
"""The fields of :class:`Usage`, except ``clients``."""
_SHARE: Final = Struct(">IQ")
"""One entry of ``Usage.clients``."""
_LISTED: Final = Struct(">32sIq")
_NOTICE: Final = Struct(">BBQ")
"""The kind byte ``NOTICE``, and the fields of :class:`SpaceNotice`."""
_ENTERED: Final = Struct(">32sI?qq")
"""A :class:`CatalogRow`."""
_CONDITION: Final = Struct(">qQQ")
"""A :class:`StoreHealth`."""
PROMISE: Final = Struct(">Iqq?11x")
"""A :class:`BlockMetadata`, padded to the size of a name."""
CARRIED_ROW: Final = Struct(">32sI?qq11x")
"""A :class:`CatalogRow`, padded to the size of two names."""
CHANGE_ROW_BYTES: Final = NAME_BYTES + PROMISE.size


class BlockStatus(IntEnum):
    """The result code of a request."""

    OK = 0
    MISSING = 1
    FULL = 2
    OVER_QUOTA = 3
    FORBIDDEN = 4
    DISK_FAILED = 5
    WRONG_NAME = 6


class Verb(IntEnum):
    """The operation of a query, sent as its second byte.  The query's body is a time and a list of names."""

    USAGE = 0
    HAS = 1
    """Ask whether each block is stored."""
    LIST = 2
    """List a page of blocks in name order, after the given name if there is one."""
    CONDEMN = 3
    """Mark blocks as garbage, unless they were put since the given time."""
    PARDON = 4
    """Remove blocks' garbage marks."""
    DELETE = 5
    """Delete those of the blocks that were marked before the given time and are not pinned."""
    PIN = 6
    """Keep blocks until the given time."""
    PINNED = 7
    ENTER = 8
    """Add a snapshot to the catalog.

    The two names hold the name of its header block, and the server's ``StoreHealth.dropped`` as the client last saw it.
    """
    ENTER_COPY = 9
    """Like ENTER, but from a client that did not take the snapshot, such as a scrub."""
    CATALOG = 10
    CONDITION = 11
    """Ask for the server's :class:`StoreHealth`."""
    SCRUBBED = 12
    """Report that a scrub, which began at the given time, has dealt with the server's earlier losses."""
    CHANGES = 13
    """Read the feed of changed blocks.  The two names hold a cursor.  This and the next two are for a resize."""
    CARRY = 14
    """Import block metadata.  Each block's name is followed by a name-sized field with its :class:`BlockMetadata`."""
    CARRY_ROW = 15
    """Import a row of the snapshot catalog, which is packed into two name-sized fields."""
    RETAIN = 16
    """Like PIN, but also keep the pins when the oldest snapshots are next dropped."""
    CHARGE = 17
    """Correct blocks' quota owners.  Each name is followed by the id of a volume that uses it."""
    CHARGED = 18
    """Ask whether each block counts against a quota."""


STATUS_VERBS: Final = (Verb.USAGE, Verb.CONDITION, Verb.CATALOG)
"""The queries that other servers may also send, so that their operators can see the cluster's health."""


class Overcommit(IntEnum):
    """How far a PUT may exceed a quota or use reserved disk space.  Sent in its second byte."""

    NOTHING = 0
    ACCEPTED = 2
    """For writes that have already been acknowledged to the application."""
    SHORTENING = 4
    """For a truncation, which must store a few new blocks before it can free any."""


class SpaceNotice(NamedTuple):
    """A free-space notice: how many more bytes the client may store, and the status that it gets after that."""

    refusal: int
    bytes: int


class BlockRequest(NamedTuple):
    """A parsed request of any kind.  ``detail`` is the frame's second byte."""

    kind: int
    detail: int
    names: list[bytes]
    block: bytes | memoryview = b""
    time_ns: int = 0


class Usage(NamedTuple):
    """A server's report of its disk usage.  Sizes are bytes on disk; ``free`` and ``total`` exclude the reserve."""

    now_ns: int
    blocks: int
    bytes: int
    free: int
    total: int
    clients: dict[int, int]
    """Map from client number to the bytes charged to that client's quota."""


class Listed(NamedTuple):
    """One block in a server's listing."""

    name: bytes
    size: int
    condemned_ns: int
    """Time on the server's clock at which the block was marked as garbage, or 0 if it is unmarked."""


class CatalogRow(NamedTuple):
    """A row of a server's snapshot catalog.  The server itself fills in ``client`` and ``at_ns``.

    ``head`` names the snapshot's header block.  ``client`` has added the row, with ENTER_COPY if ``is_copy``.
    ``at_ns`` is when the snapshot was first added, and ``until_ns`` is when the row expires.
    """

    head: bytes
    client: int
    is_copy: bool
    at_ns: int
    until_ns: int


class BlockMetadata(NamedTuple):
    """The metadata that a server keeps for a block: its quota owner, the period of its pin, and its gc mark."""

    owner: int
    since_ns: int
    until_ns: int
    is_condemned: bool = False


class StoreHealth(NamedTuple):
    """A block server's health report: its clock, and how many data losses it has had that no scrub has repaired yet.

    ``dropped`` is the version of cluster.toml with the last order to drop snapshots that the server has applied.
    """

    now_ns: int
    losses: int
    dropped: int


def pack_question(names: Sequence[bytes] = (), time_ns: int = 0) -> bytes:
    """Encode the body of a query."""
    return _TIME.pack(time_ns) + b"".join(names)


def parse_request_untrusted(payload: bytes) -> BlockRequest:
    """Parse a request frame.  Raise MalformedMessage if it is invalid."""
    if len(payload) < HEAD_BYTES + _TIME.size:
        raise MalformedMessage("a request that is too short")
    kind = payload[0]
    detail = payload[1]
    end = HEAD_BYTES + NAME_BYTES
    if kind == PUT and detail <= MORE | Overcommit.SHORTENING and end <= len(payload) <= end + SEALED_BYTES_MAX:
        return BlockRequest(kind, detail, [payload[HEAD_BYTES:end]], memoryview(payload)[end:])
    if kind == GET and not detail and len(payload) == end:
        return BlockRequest(kind, detail, [payload[HEAD_BYTES:]])
    start = HEAD_BYTES + _TIME.size
    count, rest = divmod(len(payload) - start, NAME_BYTES)
    if kind != QUESTION or detail >= len(Verb) or rest or count > NAMES_MAX:
        raise MalformedMessage("an invalid block request")
    if (detail in (Verb.CHANGES, Verb.CARRY_ROW) and count != 2) or (detail in (Verb.CARRY, Verb.CHARGE) and count % 2):
        raise MalformedMessage("a request with a wrong number of names")
    names = [payload[at : at + NAME_BYTES] for at in range(start, len(payload), NAME_BYTES)]
    return BlockRequest(kind, detail, names, time_ns=_TIME.unpack_from(payload, HEAD_BYTES)[0])


def parse_reply_untrusted(payload: bytes) -> tuple[int, int, memoryview]:
    """Return the kind, status and body of a reply frame.  Raise MalformedMessage if it is invalid."""
    if len(payload) < HEAD_BYTES or payload[0] not in KINDS or payload[1] > BlockStatus.WRONG_NAME:
        raise MalformedMessage("an invalid reply from a block server")
    return payload[0], payload[1], memoryview(payload)[HEAD_BYTES:]


def pack_notice(left: SpaceNotice) -> bytes:
    """Encode the whole frame of a free-space notice."""
    return _NOTICE.pack(NOTICE, *left)


def parse_notice_untrusted(payload: bytes) -> SpaceNotice:
    """Parse the frame of a free-space notice.  Raise MalformedMessage if it is invalid."""
    if len(payload) != _NOTICE.size or payload[1] not in (BlockStatus.FULL, BlockStatus.OVER_QUOTA):
        raise MalformedMessage("an invalid notice of free space")
    return SpaceNotice(*_NOTICE.unpack(payload)[1:])


def pack_usage(usage: Usage) -> bytes:
    """Encode the reply to USAGE."""
    return _DISK.pack(*usage[:-1]) + b"".join(_SHARE.pack(*share) for share in usage.clients.items())


def pack_listing(page: Sequence[Listed]) -> bytes:
    """Encode the reply to LIST."""
    return b"".join(_LISTED.pack(*listed) for listed in page)


def pack_catalog(rows: Sequence[CatalogRow]) -> bytes:
    """Encode the reply to CATALOG."""
    return b"".join(_ENTERED.pack(*row) for row in rows)


def pack_condition(condition: StoreHealth) -> bytes:
    """Encode the reply to CONDITION."""
    return _CONDITION.pack(*condition)


def pack_changes(changes: ChangeFeedPage) -> bytes:
    """Encode the reply to CHANGES, in which each row is a block's name followed by its :class:`BlockMetadata`."""
    return changes.cursor + bytes((changes.more,)) + changes.rows


def parse_answer_untrusted(
    verb: int, question: bytes, body: memoryview
) -> Usage | StoreHealth | ChangeFeedPage | list[Any]:
    """Parse the reply to a query, for most verbs into one boolean per name.  Raise MalformedMessage if invalid."""
    names = question[_TIME.size :]
    if verb == Verb.USAGE:
        return _usage_untrusted(body)
    if verb == Verb.LIST:
        return _listing_untrusted(names, body)
    if verb == Verb.CATALOG:
        return [CatalogRow(*row) for row in _rows_untrusted(_ENTERED, body)]
    if verb == Verb.CHANGES:
        cursor = body[:CURSOR_BYTES]
        more = body[CURSOR_BYTES : CURSOR_BYTES + 1]
        rows = body[CURSOR_BYTES + 1 :]
        return changes_untrusted(bytes(rows), bytes(cursor), any(more), CHANGE_ROW_BYTES)
    if verb == Verb.CONDITION:
        if len(body) != _CONDITION.size:
            raise MalformedMessage("a health report of a wrong length")
        return StoreHealth(*_CONDITION.unpack(body))
    if len(body) * NAME_BYTES != len(names):
        raise MalformedMessage("a reply for a wrong number of blocks")
    return [bool(byte) for byte in body]


def _usage_untrusted(body: memoryview) -> Usage:
    if len(body) < _DISK.size:
        raise MalformedMessage("a usage report that is too short")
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
        raise MalformedMessage("a reply that ends within a row")
    return list(row.iter_unpack(body))
