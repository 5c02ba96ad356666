"""Replica methods for file locks: claims, and the recall mailboxes of their holders (docs/internals/locks.md).

A *claim* has the byte ranges of one file that one mount or NFS server may lock.  No two claims hold conflicting
ranges, except that a restarted NFS server *copies* those of its previous run.  A *recall* asks the holder to publish
which ranges it really has locked, and is announced in the recall mailbox of the holder's client.

Only its client can publish a claim, and only for a user who may open the file.  A request carries only its sender's
claim, so nobody can lengthen another client's requests.  A new claim may copy only from claims whose names have the
same client and contents folder.  Each then shrinks on its own, and must be recalled and revoked on its own.

A *span* is one range: (kinds, start, end, exclusive, pid, host).  A claim's row is (recalls received, recalls answered,
is exact, label, held, wanted, queued, access).  Held, wanted and queued are lists of spans.  *Access* is the file's
owner, group, mode and extension, here as they were when the claim was made.  A claim's name begins with the number of
its client.

A row may continue with (offered, missed).  *Offered* lists the wanted spans that are reserved for the
claim until it publishes again or is recalled.  *Missed* is the time at which a recall withdrew its last offer, or 0.

An answer is (status, the file's access, time of the last change if the file is unlinked, [(name, row)]).
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgpack

from qunfs.objects.argument_types import NO_ARGUMENT, Shapes, fields, one_of, shape_of
from qunfs.objects.codes import nfsstat3
from qunfs.objects.contents import COMMIT
from qunfs.objects.ids import is_valid
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, PLACE_BYTES, client_of, mailbox_of, revocation_list_of
from qunfs.objects.registry import REGISTRY, register_variant
from qunfs.objects.revocations import door_of, note_revocation
from qunfs.objects.state import AFTER_CLAIM_ROWS, ATTRIBUTES_ROW, BELL_ROW, CLAIM_ROWS, unpack_attributes
from qunfs.objects.unlinked_files import end_unless_claimed, last_of
from qunfs.protocol.model.lease import holder_of
from qunfs.protocol.model.methods import MethodBody, MethodFailed, ObjectView
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import COPIED_CLAIMS

LOCK: Final = "lock."
LOOK: Final = "lock.look"
PUBLISH: Final = "lock.publish"
ASK: Final = "lock.ask"
REVOKE: Final = "lock.revoke"
HEAR: Final = "lock.hear"
UNDER: Final = "lock.under."
"""Name prefix of a method's fenced variant, which takes a lock claim's name first and fails if that claim is gone."""
SETATTR: Final = "attr.setattr"
FENCED: Final = (COMMIT, SETATTR)
NO_CLAIM: Final = b"\xc1fenced"
"""Answer of a fenced method whose lock claim no longer exists.  It is invalid msgpack, unlike any other answer."""

END: Final = 1 << 63
"""The end of a span that reaches to the end of the file."""
ALL_KINDS: Final = 3
"""Bit mask of both kinds of locks: 1 for record locks (fcntl), and 2 for flock."""
CLAIMS_MAX: Final = 64
CLIENT_CLAIMS_MAX: Final = 16
"""Maximum number of lock claims (one per mount or NFS server) on one file: in total, and for each client."""
HELD_MAX: Final = 128
WANTED_MAX: Final = 8
"""Maximum number of held and of wanted byte ranges in one claim.  WANTED_MAX also limits the queued ranges."""
LABEL_BYTES_MAX: Final = 128
HOST_BYTES_MAX: Final = 40
RINGS_MAX: Final = 64
"""Maximum number of files listed in a client's recall mailbox, the object where requests for its locks are posted."""

_ABSENT_NS: Final = 20_000_000_000
"""How long the empty claim of a waiter that has missed an offer is kept, unless its slot is needed."""
_EVERYTHING: Final = (ALL_KINDS, 0, END, True, 0, b"")
"""The span that locks the whole file exclusively, for both kinds of locks."""
_SPAN: Final = fields(int, int, int, bool, int, bytes)
_PUBLISHING: Final = fields(bytes, bool, bool, bool, int, bool, bytes, tuple, tuple, tuple)
_NAME: Final = one_of(bytes)
_NAME_AND_NUMBER: Final = fields(bytes, int)
_NUMBER: Final = one_of(int)
_NEW_CLAIM: Final[tuple[Any, ...]] = (0, 0, True, b"", (), (), (), b"")
_EMPTY_MAILBOX: Final = pack((0, 0, 0, ()))
"""The row of an unused recall mailbox.

Its fields are the number of notifications, the number of the last one that was dropped, the number of revocations,
and a list of (file, number of its latest notification).
"""


def excludes(one: tuple[Any, ...], other: tuple[Any, ...]) -> bool:
    """Return whether two lock ranges conflict: they overlap, share a lock kind, and at least one is exclusive."""
    return bool(one[1] < other[2] and other[1] < one[2] and (one[3] or other[3]) and one[0] & other[0])


def admits(names: Collection[bytes], name: bytes) -> bool:
    """Return whether a file with the named claims has space for one more of the client that ``name`` begins with."""
    same = [other for other in names if other[:CLIENT_BYTES] == name[:CLIENT_BYTES]]
    return len(names) < CLAIMS_MAX and len(same) < CLIENT_CLAIMS_MAX


class _Claim:
    """A parsed claim row.  ``asked`` and ``answered`` count its recalls.

    ``is_exact`` is true if the holder's programs had really locked all ``held`` ranges when the claim was last
    written.  ``wanted`` has the ranges that the holder waits for.  ``queued`` has those that wait for other programs
    on the same mount, and is stored only for display.
    """

    __slots__ = ("access", "answered", "asked", "held", "is_exact", "label", "missed", "offered", "queued", "wanted")

    def __init__(self, row: bytes | None) -> None:
        values: Any = _NEW_CLAIM if row is None else msgpack.unpackb(row, use_list=False)
        self.asked: int = values[0]
        self.answered: int = values[1]
        self.is_exact: bool = values[2]
        self.label: bytes = values[3]
        self.held: list[Any] = list(values[4])
        self.wanted: list[Any] = list(values[5])
        self.queued: list[Any] = list(values[6])
        self.access: bytes = values[7]
        self.offered: list[Any] = list(values[8]) if len(values) > 8 else []
        self.missed: int = values[9] if len(values) > 8 else 0

    def row(self) -> bytes:
        spans = (self.held, self.wanted, self.queued)
        offer = (self.offered, self.missed) if self.offered or self.missed else ()
        return pack((self.asked, self.answered, self.is_exact, self.label, *spans, self.access, *offer))

    def take(self, span: tuple[Any, ...]) -> None:
        self.wanted.remove(span)
        self.held.append(span)

    def accept(self) -> None:
        """Take the offered ranges that are still wanted, and decline the others."""
        for span in self.offered:
            if span in self.wanted and len(self.held) < HELD_MAX:
                self.take(span)
        self.offered = []

    def withdraw(self, now: int) -> None:
        """Take back the offer.  The claim wants nothing until it publishes again, because its locker may be dead."""
        self.wanted = []
        self.offered = []
        self.missed = max(1, now)


class _FileLockState:
    """A file or directory and the lock claims (each mount's or NFS server's reserved byte ranges) on it.

    If the object is removed for good or its id is unused, ``access`` is empty and there are no claims.

    ``takes`` has the accepted argument shapes, and ``objects`` is the number of objects that the operation must
    have.
    """

    def __init__(self, views: Mapping[int, ObjectView], context: Context, takes: Shapes, objects: int) -> None:
        view = self._view = _first(views, context, takes, objects)
        row = view.get(ATTRIBUTES_ROW) if is_valid(context.objects[0]) else None
        self.is_unlinked = row is None
        if row is None:
            self.access, self._changed = last_of(view)
        else:
            self.access = unpack_attributes(row).access
            self._changed = 0
        rows = view.scan(CLAIM_ROWS, AFTER_CLAIM_ROWS) if self.access else ()
        self._rows = {key[len(CLAIM_ROWS) :]: packed for key, packed in rows}
        """The claims as the view has them, by name."""
        is_query = takes is NO_ARGUMENT  # A query only passes the rows on.
        self.claims = {} if is_query else {name: _Claim(packed) for name, packed in self._rows.items()}

    def may_open(self, context: Context) -> bool:
        return bool(self.access and door_of(self.access, context.credentials))

    def has_space(self, name: bytes) -> bool:
        return admits(self.claims, name)

    def drop_absent(self, sender: bytes, now: int) -> None:
        """Delete the empty claims of waiters that have missed an offer long ago, or whose slots the sender needs."""
        is_short = sender not in self.claims and not self.has_space(sender)
        for name, claim in list(self.claims.items()):
            is_absent = claim.missed and name != sender and not (claim.held or claim.wanted)
            if is_absent and (is_short or claim.missed + _ABSENT_NS < now):
                self.drop(name)

    def held_at_place(self, name: bytes) -> list[tuple[bytes, Any]]:
        """Return (claim's name, span) for all that the other claims of the same client and place hold."""
        place = name[: CLIENT_BYTES + PLACE_BYTES]
        same = [other for other in self.claims if other != name and other.startswith(place)]
        return [(other, span) for other in same for span in self.claims[other].held]

    def overlapping(self, name: bytes, spans: list[Any]) -> set[bytes]:
        """Return the claims that already conflict with a claim's ranges: its copies, or those that it has copied."""
        return {other for other, held in self.held_at_place(name) if any(excludes(span, held) for span in spans)}

    def is_free(self, span: tuple[Any, ...], name: bytes, ignored: Collection[bytes] = ()) -> bool:
        """Return whether a byte range conflicts with no range held by, or offered to, a claim other than ``name``."""
        for other, claim in self.claims.items():
            if other != name and other not in ignored:
                reserved = claim.held + claim.offered if claim.offered else claim.held
                for held in reserved:
                    if excludes(span, held):
                        return False
        return True

    def serve(self, last: bytes) -> None:
        """Offer every requested range that is free.  Claims are served round-robin by name, starting after ``last``.

        The claim ``last`` gets its ranges outright.  So does one that has missed an offer, or a slow one would starve.
        """
        names = sorted(self.claims)
        in_turn = [name for name in names if name > last] + [name for name in names if name <= last]
        for name in in_turn:
            claim = self.claims[name]
            for span in list(claim.wanted):
                if len(claim.held) < HELD_MAX and span not in claim.offered and self.is_free(span, name):
                    if name != last and not claim.missed:
                        claim.offered.append(span)
                    else:
                        claim.take(span)

    def drop(self, name: bytes) -> None:
        del self.claims[name]
        self._rows.pop(name, None)
        self._view.delete(CLAIM_ROWS + name)

    def write(self, now: int) -> bytes:
        """Store the lock claims and return the answer.  An unlinked file with no claims left is removed for good."""
        for name, claim in self.claims.items():
            row = claim.row()
            if row != self._rows.get(name):
                self._rows[name] = row
                self._view.put(CLAIM_ROWS + name, row)
        if self.is_unlinked:
            end_unless_claimed(self._view, now, self.access)
        return self.answer(nfsstat3.NFS3_OK)

    def answer(self, status: nfsstat3) -> bytes:
        rows = sorted(self._rows.items())
        return pack((int(status if self.access else nfsstat3.NFS3ERR_STALE), self.access, self._changed, rows))

    def refusal(self, status: nfsstat3) -> MethodFailed:
        return MethodFailed(self.answer(status))


@REGISTRY.query(LOOK)
def look(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Return the lock claims on a file.  Any user may read them, as any user may read a file's attributes."""
    return _FileLockState(views, context, NO_ARGUMENT, 1).answer(nfsstat3.NFS3_OK)


@REGISTRY.update(PUBLISH)
def publish(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Create or replace one of the caller's lock claims, accept its offer, and serve the requests for free ranges.

    The argument is (name, is new, is greedy, lingers, answered, is exact, label, held, wanted, queued).

    Refuse with RETRY if the claim is not new and has been revoked.  A greedy claim gets the whole file if it is the
    only claim.  A claim that neither holds nor wants a range is deleted, unless ``lingers`` is set and the file is
    unlinked.  A new claim may copy spans from others of its client and place.  Each may then shrink on its own.
    A copy that finds no slot gets DQUOT.  So its sender can tell from NOSPC that the cluster still runs protocol 18.
    """
    file = _FileLockState(views, context, _PUBLISHING, 1)
    name, is_new, is_greedy, lingers, answered, is_exact, label, held, wanted, queued = context.argument
    if len(name) != NAME_BYTES or not context.lease or client_of(name) != holder_of(context.lease):
        raise ValueError("not a name of the caller's")
    if len(label) > LABEL_BYTES_MAX:
        raise ValueError("too long a label")
    file.drop_absent(name, context.client_time)
    is_copy = is_new and held and context.protocol >= COPIED_CLAIMS
    if name not in file.claims:
        if not is_new:
            return file.refusal(nfsstat3.RETRY)
        if not file.may_open(context):
            return file.refusal(nfsstat3.NFS3ERR_ACCES)
        if not file.has_space(name):
            return file.refusal(nfsstat3.NFS3ERR_DQUOT if is_copy else nfsstat3.NFS3ERR_NOSPC)
        file.claims[name] = _Claim(None)
        file.claims[name].access = file.access
    claim = file.claims[name]
    held_before = claim.held
    spans = _spans(held, HELD_MAX)
    allowed = held_before
    if is_copy:
        originals = {span for _, span in file.held_at_place(name)}
        allowed = [span for span in spans if span in originals]
    claim.held = spans
    claim.wanted = _spans(wanted, WANTED_MAX)
    claim.queued = _spans(queued, WANTED_MAX)
    claim.label = label
    if taken := [span for span in spans if span not in allowed and not file.is_free(span, name)]:
        overlapping = file.overlapping(name, allowed)
        if not all(file.is_free(span, name, overlapping) for span in taken):
            return file.refusal(nfsstat3.NFS3ERR_INVAL)
    if held_before and answered <= claim.answered:  # An answer to a recall may have been sent before the grant.
        claim.missed = 0
    claim.accept()
    claim.is_exact = is_exact and answered >= claim.answered
    claim.answered = max(claim.answered, min(answered, claim.asked))
    if is_greedy and len(file.claims) == 1:
        claim.held = [_EVERYTHING]
        claim.wanted = []
        claim.is_exact = False
    if not (claim.held or claim.wanted or (lingers and file.is_unlinked)):
        file.drop(name)
    file.serve(name)
    return file.write(context.client_time)


@REGISTRY.update(ASK)
def ask(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Recall the named lock claim: ask its holder to give up the byte ranges that it has not really locked.

    This increments the claim's recall count, and posts a notification to the mailbox object that its client polls.  The
    operation's objects are the file and that mailbox.  An offer to the claim is withdrawn, and passes to the next.
    """
    name = context.argument
    file = _FileLockState(views, context, _NAME, 2)
    if not file.may_open(context):
        return file.refusal(nfsstat3.NFS3ERR_ACCES)
    if name not in file.claims:
        return file.refusal(nfsstat3.RETRY)
    file.claims[name].asked += 1
    if file.claims[name].offered:
        file.claims[name].withdraw(context.client_time)
        file.serve(name)
    _ring(views[mailbox_of(client_of(name))], context.objects[0], 0)
    return file.write(context.client_time)


@REGISTRY.update(REVOKE)
def revoke(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Remove a claim, and record it in its client's revocation list.  The argument is (name, recall number).

    If the number is not 0 and the claim has answered that recall, refuse with RETRY.  The operation's objects are the
    file, and the recall mailbox and revocation list of the claim's client.
    """
    file = _FileLockState(views, context, _NAME_AND_NUMBER, 3)
    name, number = context.argument
    if not context.lease:
        raise ValueError("the ledger must know who revokes")
    if not file.may_open(context):
        return file.refusal(nfsstat3.NFS3ERR_ACCES)
    if name not in file.claims or (number and file.claims[name].answered >= number):
        return file.refusal(nfsstat3.RETRY)
    if not note_revocation(views[revocation_list_of(client_of(name))], name, file.claims[name].access, context):
        return file.refusal(nfsstat3.NFS3ERR_ACCES)  # The file's owner and root can still revoke the claim.
    file.drop(name)
    file.serve(name)
    _ring(views[mailbox_of(client_of(name))], context.objects[0], 1)
    return file.write(context.client_time)


def _awaited_row(view: ObjectView, client: int, name: bytes) -> bytes:
    """Return the key of a client's own claim if that has nothing to do but wait, or else ``b""``."""
    if len(name) != NAME_BYTES or client_of(name) != client:
        return b""
    claim = _Claim(view.get(CLAIM_ROWS + name))
    if claim.wanted and not claim.offered and claim.answered == claim.asked:
        return CLAIM_ROWS + name
    return b""


REGISTRY.awaited_row = _awaited_row


@REGISTRY.query(HEAR)
def hear(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Read the caller's recall mailbox, which lists the files on which other clients need its lock claims.

    The argument is the notification count that the caller last saw.  Return (current count, number of revocations,
    files notified since, whether that list is complete).
    """
    if not context.lease or context.objects[0] != mailbox_of(holder_of(context.lease)):
        raise ValueError("not the caller's bell")
    mailbox = _first(views, context, _NUMBER, 1)
    count, forgotten, revoked, notices = msgpack.unpackb(mailbox.get(BELL_ROW) or _EMPTY_MAILBOX)
    files = [obj for obj, number in notices if number > context.argument]
    return pack((count, revoked, files, forgotten <= context.argument <= count))


def _ring(mailbox: ObjectView, obj: int, revocations: int) -> None:
    """Post to a client's mailbox that its lock claim on a file was recalled or revoked.  If full, drop the oldest."""
    count, forgotten, revoked, notices = msgpack.unpackb(mailbox.get(BELL_ROW) or _EMPTY_MAILBOX)
    notices = [notice for notice in notices if notice[0] != obj] + [[obj, count + 1]]
    if len(notices) > RINGS_MAX:
        forgotten = notices.pop(0)[1]
    mailbox.put(BELL_ROW, pack((count + 1, forgotten, revoked + revocations, notices)))


def _first(views: Mapping[int, ObjectView], context: Context, takes: Shapes, objects: int) -> ObjectView:
    """Check the argument and the number of objects, and return the first object.

    Objects are sorted by id, and clients' recall mailboxes have higher ids than files.  So in a call on a file, the
    file comes first.
    """
    if shape_of(context.argument) not in takes or len(context.objects) != objects:
        raise TypeError("not a call of this method")
    return views[context.objects[0]]


def _spans(spans: tuple[Any, ...], most: int) -> list[Any]:
    if len(spans) > most:
        raise ValueError("too many spans")
    for span in spans:
        if shape_of(span) not in _SPAN:
            raise TypeError("not a span")
        if not (0 < span[0] <= ALL_KINDS and 0 <= span[1] < span[2] <= END and len(span[5]) <= HOST_BYTES_MAX):
            raise ValueError("a span out of bounds")
    return list(spans)


def _under(body: MethodBody) -> MethodBody:
    """Wrap a method so that it fails with NO_CLAIM if the file lacks the lock claim named by the first argument."""

    def run(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        argument = context.argument
        if type(argument) is not tuple or not argument or shape_of(argument[0]) not in _NAME:
            raise TypeError("not a call of this method")
        inner = context.inner(context.objects, argument[1:])
        answer = body(views, inner)
        view = views[context.objects[0]]
        # The slice bounds the key's length, and still keeps an overlong name from matching a claim.  For a removed
        # file, the method's own answer stands.
        if view.get(CLAIM_ROWS + argument[0][: NAME_BYTES + 1]) is None and view.get(ATTRIBUTES_ROW) is not None:
            return MethodFailed(NO_CLAIM)
        return answer

    return run


for _name in FENCED:
    register_variant(UNDER, _name, _under)
