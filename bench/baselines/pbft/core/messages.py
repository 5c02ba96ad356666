"""The PBFT messages and their wire format.

A client sends a *bundle*: the msgpack encoding of (number, operations).  Replies refer to the bundle by its number.
The primary orders a *batch*: a msgpack list of (client, replier, bundle, digest) entries.  ``bundle`` is empty if the
client sent the bundle separately, and ``digest`` is empty otherwise.  The *replier* is the replica that sends long
results in full.  MACs precede message bodies, so a body is packed only once for all receivers.

A *tag* is the MAC of a message between replicas.  A *vector* is a client's authenticator, with one MAC per replica.
"""

import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgpack

from qunfs.bench.baselines.pbft.core.macs import DIGEST_BYTES, digest_of, request_digest
from qunfs.bench.baselines.pbft.core.tuning import Tuning
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.packing import pack

ALL_REPLY: Final = 255
"""Special value of a request's ``replier`` field: every replica must send long results in full, not as a digest."""
TENTATIVE: Final = 1
"""Reply flag: the batch was executed but is not yet known to be committed."""
DIGEST: Final = 2
"""Reply flag: the body holds the digest of the results instead of the results."""
OPERATIONS_MAX: Final = 1024
"""Maximum number of operations in one client request.  No client process has more operations in flight."""
ENTRIES_MAX: Final = 1024

# Each header starts with the message type.  The further fields are in the comments.
_REQUEST: Final = struct.Struct(">BB")  # replier
_READ: Final = struct.Struct(">BBQ")  # replier, bundle number
_FORWARD: Final = struct.Struct(">BBI")  # replier, client
_PRE_PREPARE: Final = struct.Struct(">BIQH")  # view, sequence number, number of clients' MACs
_VOTES: Final = struct.Struct(">BIHH")  # view, number of PREPAREs, number of COMMITs
_VOTE: Final = struct.Struct(f">Q{MAC_BYTES}s")  # One vote after that header, without a type: sequence number, MAC.
_CHECKPOINT: Final = struct.Struct(f">BQ{DIGEST_BYTES}s{MAC_BYTES}s")  # the fields of Checkpoint
_STATUS: Final = struct.Struct(">BQQQ")  # the fields of Status
_REPLY: Final = struct.Struct(">BBQ")  # flags, bundle number
_NUMBER: Final = struct.Struct(">Q")
_ENTRY_SHAPE: Final = (int, int, bytes, bytes)
_unpack: Final = msgpack.unpackb


# Message types, stored in a payload's first byte.  They are plain ints because every message compares them.
TYPE_REQUEST: Final = 33
TYPE_READ: Final = 34
TYPE_FORWARD: Final = 35
TYPE_PRE_PREPARE: Final = 36
TYPE_VOTES: Final = 37
TYPE_CHECKPOINT: Final = 38
TYPE_STATUS: Final = 39
TYPE_DESCRIBE: Final = 40
TYPE_REPLY: Final = 49
TYPE_DESCRIPTION: Final = 50


class Entry(NamedTuple):
    """One client request (a bundle of operations) within a batch that the primary orders."""

    client: int
    replier: int
    bundle: bytes
    """The request's packed operations.  Empty if the batch carries only the request's digest."""
    digest: bytes
    """The request's digest.  Always set in memory, but omitted on the wire if the batch includes the request."""


class Request(NamedTuple):
    """A client's bundle of operations with one MAC per replica, as sent by the client or forwarded by a backup."""

    client: int
    replier: int
    vector: bytes
    bundle: bytes


class PrePrepare(NamedTuple):
    """A PRE-PREPARE message: a batch with the MACs that authenticate it to one replica."""

    view: int
    sequence: int
    tag: bytes
    macs: tuple[bytes, ...]
    """The clients' MACs for the receiving replica, one per batch entry."""
    batch: bytes


class Checkpoint(NamedTuple):
    """A CHECKPOINT message: the digest of a replica's state after the batch ``sequence``."""

    sequence: int
    digest: bytes
    tag: bytes


class Status(NamedTuple):
    """A STATUS message, in which a stalled replica reports its progress so that others retransmit what it lacks."""

    stable: int
    """Sequence number of the latest stable checkpoint."""
    executed: int
    committed: int


class Reply(NamedTuple):
    """A REPLY message: the results of a bundle's operations, or their digest."""

    flags: int
    number: int
    body: bytes


# ---- messages between clients and replicas


def pack_bundle(number: int, operations: Sequence[bytes]) -> bytes:
    """Encode a bundle of operations, which is the body of a REQUEST or READ message."""
    return pack((number, operations))


def parse_bundle_untrusted(bundle: bytes) -> tuple[int, tuple[bytes, ...]]:
    """Parse a bundle into its number and its operations.  Raises MalformedMessage."""
    fields = _fields_untrusted(bundle)
    if type(fields) is tuple and len(fields) == 2:
        number, operations = fields
        if (
            type(number) is int
            and 0 <= number < 1 << 64
            and type(operations) is tuple
            and 0 < len(operations) <= OPERATIONS_MAX
            and set(map(type, operations)) == {bytes}
        ):
            return number, operations
    raise MalformedMessage("invalid bundle of operations")


def pack_request(replier: int, vector: bytes, bundle: bytes) -> bytes:
    """Encode a REQUEST message."""
    return b"".join((_REQUEST.pack(TYPE_REQUEST, replier), vector, bundle))


def parse_request_untrusted(payload: bytes, client: int, n: int) -> Request:
    """Parse a REQUEST message from ``client`` in a cluster of ``n`` replicas."""
    start = _REQUEST.size + n * MAC_BYTES
    if len(payload) <= start:
        raise MalformedMessage("a request without a bundle")
    return Request(client, payload[1], payload[_REQUEST.size : start], payload[start:])


def pack_read(replier: int, number: int, bundle: bytes) -> bytes:
    """Encode a READ message.  The header repeats the bundle's number, so that it is available without parsing."""
    return _READ.pack(TYPE_READ, replier, number) + bundle


def parse_read_untrusted(payload: bytes) -> tuple[int, int, bytes]:
    """Parse a READ message into the index of the replica that must reply in full, a request number and the bundle."""
    if len(payload) <= _READ.size:
        raise MalformedMessage("a read without a bundle")
    _, replier, number = _READ.unpack_from(payload)
    return replier, number, payload[_READ.size :]


def short_body_bytes(tuning: Tuning, results: int) -> int:
    """Return the length up to which all replicas send a reply with ``results`` results in full, not as a digest."""
    return (results + 1) * tuning.whole_result_bytes_max


def pack_reply(flags: int, number: int, body: bytes) -> bytes:
    """Encode a REPLY message."""
    return _REPLY.pack(TYPE_REPLY, flags, number) + body


def parse_reply_untrusted(payload: bytes) -> Reply:
    """Parse a REPLY message's header.  The body is parsed only after enough replicas have sent a matching one."""
    if len(payload) <= _REPLY.size or payload[0] != TYPE_REPLY:
        raise MalformedMessage("invalid reply message")
    _, flags, number = _REPLY.unpack_from(payload)
    return Reply(flags, number, payload[_REPLY.size :])


def parse_results_untrusted(body: bytes, count: int) -> list[tuple[int, bytes]]:
    """Parse a reply body into a (code, answer) pair for each of the bundle's ``count`` operations."""
    results = _fields_untrusted(body)
    if type(results) is not tuple or len(results) != count:
        raise MalformedMessage("the number of results does not match the bundle")
    for result in results:
        if type(result) is not tuple or tuple(map(type, result)) != (int, bytes):
            raise MalformedMessage("results of a wrong shape")
    return list(results)


def pack_describe(number: int) -> bytes:
    """Encode a request for a replica's status counters."""
    # Padding by one byte puts the message type in front of the number.
    return _NUMBER.pack(number).rjust(_NUMBER.size + 1, bytes((TYPE_DESCRIBE,)))


def pack_description(question: bytes, values: dict[str, Any]) -> bytes:
    """Encode the reply to the status request ``question``."""
    return bytes((TYPE_DESCRIPTION,)) + question[1 : 1 + _NUMBER.size] + pack(values)


def parse_description_untrusted(payload: bytes) -> tuple[int, dict[str, Any]]:
    """Parse a status reply into the request's number and the replica's counters."""
    if len(payload) <= 1 + _NUMBER.size:
        raise MalformedMessage("invalid status reply")
    values = _fields_untrusted(payload[1 + _NUMBER.size :])
    if type(values) is not dict:
        raise MalformedMessage("invalid status reply")
    return _NUMBER.unpack_from(payload, 1)[0], values


# ---- messages between replicas


def pack_forward(request: Request) -> bytes:
    """Encode a client's request for forwarding from a backup to the primary."""
    return b"".join((_FORWARD.pack(TYPE_FORWARD, request.replier, request.client), request.vector, request.bundle))


def parse_forward_untrusted(payload: bytes, n: int) -> Request:
    """Parse a client's request that a backup has forwarded."""
    start = _FORWARD.size + n * MAC_BYTES
    if len(payload) <= start:
        raise MalformedMessage("a request without a bundle")
    _, replier, client = _FORWARD.unpack_from(payload)
    return Request(client, replier, payload[_FORWARD.size : start], payload[start:])


def pack_batch(entries: Sequence[Entry]) -> bytes:
    """Encode a batch of client requests.  Each entry carries its operations or, if it has none, their digest."""
    return pack([(e.client, e.replier, e.bundle, b"" if e.bundle else e.digest) for e in entries])


def parse_batch_untrusted(batch: bytes) -> list[Entry]:
    """Parse a batch into client requests, and compute the digests of those included whole.  Raises MalformedMessage."""
    fields = _fields_untrusted(batch)
    if type(fields) is not tuple or not 0 < len(fields) <= ENTRIES_MAX:
        raise MalformedMessage("invalid batch")
    entries: list[Entry] = []
    for field in fields:
        if type(field) is not tuple or tuple(map(type, field)) != _ENTRY_SHAPE:
            raise MalformedMessage("an entry of a wrong shape")
        client, replier, bundle, digest = field
        if len(digest) != (0 if bundle else DIGEST_BYTES) or not 0 <= client < 1 << 32 or not 0 <= replier < 256:
            raise MalformedMessage("an entry out of bounds")
        entries.append(Entry(client, replier, bundle, digest or request_digest(client, bundle)))
    return entries


def batch_digest(entries: Sequence[Entry]) -> bytes:
    """Return the digest that replicas agree on, which covers the batch's requests and their order."""
    return digest_of(b"".join([entry.digest for entry in entries]))


def pack_pre_prepare(view: int, sequence: int, tag: bytes, macs: Sequence[bytes], batch: bytes) -> bytes:
    """Encode a PRE-PREPARE message for one replica."""
    return b"".join((_PRE_PREPARE.pack(TYPE_PRE_PREPARE, view, sequence, len(macs)), tag, *macs, batch))


def parse_pre_prepare_untrusted(payload: bytes) -> PrePrepare:
    """Parse a PRE-PREPARE message, leaving its batch encoded."""
    if len(payload) <= _PRE_PREPARE.size:
        raise MalformedMessage("invalid batch")
    _, view, sequence, count = _PRE_PREPARE.unpack_from(payload)
    first = _PRE_PREPARE.size + MAC_BYTES
    start = first + count * MAC_BYTES
    if len(payload) <= start:
        raise MalformedMessage("a batch without entries")
    macs = tuple([payload[at : at + MAC_BYTES] for at in range(first, start, MAC_BYTES)])
    return PrePrepare(view, sequence, payload[_PRE_PREPARE.size : first], macs, payload[start:])


def pack_votes(
    view: int,
    prepares: Sequence[tuple[int, tuple[bytes, ...]]],
    commits: Sequence[tuple[int, tuple[bytes, ...]]],
    peers: Sequence[int],
) -> list[tuple[int, bytes]]:
    """Encode PREPARE and COMMIT votes, and return a (peer, payload) pair for each peer.

    Each vote is given as a sequence number and a tuple with one MAC per replica.
    """
    head = _VOTES.pack(TYPE_VOTES, view, len(prepares), len(commits))
    votes = [(_NUMBER.pack(sequence), issued) for sequence, issued in (*prepares, *commits)]
    # The cases of one and two votes are shortcuts.  They yield the same bytes as the general case at the end.
    if len(votes) == 1:
        ((number, issued),) = votes
        start = head + number
        return [(peer, start + issued[peer]) for peer in peers]
    if len(votes) == 2:
        (one, issued), (other, issued_too) = votes
        start = head + one
        return [(peer, b"".join((start, issued[peer], other, issued_too[peer]))) for peer in peers]
    return [(peer, head + b"".join([number + issued[peer] for number, issued in votes])) for peer in peers]


def parse_votes_untrusted(payload: bytes) -> tuple[int, list[tuple[int, bytes]], list[tuple[int, bytes]]]:
    """Parse a message of votes into the view, the PREPAREs and the COMMITs.  Each vote is (sequence number, MAC)."""
    size = len(payload) - _VOTES.size
    if size < _VOTE.size or size % _VOTE.size:
        raise MalformedMessage("votes of a wrong length")
    _, view, prepares, commits = _VOTES.unpack_from(payload)
    if (prepares + commits) * _VOTE.size != size:
        raise MalformedMessage("the number of votes does not match the header")
    votes = list(_VOTE.iter_unpack(payload[_VOTES.size :]))
    return view, votes[:prepares], votes[prepares:]


def pack_checkpoint(checkpoint: Checkpoint) -> bytes:
    """Encode a CHECKPOINT message for one replica."""
    return _CHECKPOINT.pack(TYPE_CHECKPOINT, *checkpoint)


def parse_checkpoint_untrusted(payload: bytes) -> Checkpoint:
    """Parse a CHECKPOINT message."""
    if len(payload) != _CHECKPOINT.size:
        raise MalformedMessage("invalid checkpoint message")
    return Checkpoint._make(_CHECKPOINT.unpack(payload)[1:])


def pack_status(status: Status) -> bytes:
    """Encode a STATUS message."""
    return _STATUS.pack(TYPE_STATUS, *status)


def parse_status_untrusted(payload: bytes) -> Status:
    """Parse a STATUS message."""
    if len(payload) != _STATUS.size:
        raise MalformedMessage("invalid status message")
    return Status._make(_STATUS.unpack(payload)[1:])


def _fields_untrusted(data: bytes) -> Any:
    try:
        return _unpack(data, use_list=False)
    except Exception as error:  # On bad input, msgpack raises several unrelated exception types.
        raise MalformedMessage("not msgpack") from error
