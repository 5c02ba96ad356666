"""Client stubs for the replicas' lock methods.  Errors of the Query/Update client propagate to the caller."""

import contextlib
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgpack

from qunfs.client.delegation.object_copies import split_report
from qunfs.client.locks.ranges import Span
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import type_of
from qunfs.objects.lock_names import badge_of, client_of, mailbox_of, revocation_list_of
from qunfs.objects.locks import ASK, HEAR, LABEL_BYTES_MAX, LOOK, PUBLISH, REVOKE
from qunfs.objects.state import ACCESS
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import LEASE_TYPE
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.packing import pack

_WATCHES_MAX: Final = 32
"""Maximum number of files for which a locker awaits hints.  Each such wait holds some of the client's buffers."""


class Claim(NamedTuple):
    """The byte ranges that one mount or NFS server holds, or wants to hold, on one file."""

    name: bytes
    """The claim's unique name, which begins with its client's number (see ``locker``)."""
    asked: int = 0
    answered: int = 0
    """``asked`` counts other clients' requests to shrink this claim (recalls), and ``answered`` those dealt with."""
    is_exact: bool = True
    """True if the holder's programs had really locked all the ``held`` ranges when the claim was last written."""
    label: str = ""
    """A description of the holder for messages, such as its host name and process id."""
    held: tuple[Span, ...] = ()
    wanted: tuple[Span, ...] = ()
    """Requested byte ranges, which the replicas offer, or move to ``held``, as soon as they are free."""
    queued: tuple[Span, ...] = ()
    """Ranges that wait for other programs on the same mount or NFS server.  They are stored only for display."""
    access: bytes = b""
    """The file's owner, group and mode at the time when the replicas created the claim."""
    lingers: bool = False
    """True to keep the claim on an unlinked file even if it has no spans."""

    @property
    def client(self) -> int:
        return client_of(self.name)

    @property
    def offered(self) -> tuple[Span, ...]:
        """The wanted ranges that are reserved for this claim.  Publishing it moves them to ``held``."""
        return ()

    @property
    def is_absent(self) -> bool:
        """True if the claim is empty since it missed an offer.  The replicas delete it when its slot is needed."""
        return False


class _ClaimWithOffer(Claim):
    """A claim that has an offer, or has missed one.

    These are attributes of a subclass because callers unpack a Claim as a tuple, so it can get no more fields.
    """

    offered: tuple[Span, ...] = ()
    is_absent: bool = False


class FileClaims(NamedTuple):
    """The claims on a file after a lock method has run.

    The status is STALE if the file is removed and has no claims left.
    """

    status: nfsstat3
    access: bytes
    changed_ns: int
    """Time at which the claims on an unlinked file last changed.  It is 0 for other files."""
    claims: tuple[Claim, ...]

    def named(self, name: bytes) -> Claim | None:
        return next((claim for claim in self.claims if claim.name == name), None)


class MailboxReply(NamedTuple):
    """The result of polling a client's recall mailbox, the object where other clients ask for its claimed ranges.

    It has the total number of notifications so far, and the files that the new ones are about.
    """

    total: int
    revoked: int
    """Total number of claims of the mailbox's client that have ever been revoked."""
    files: Sequence[int]
    is_all: bool
    """True if ``files`` is complete.  A mailbox remembers only a limited number of files."""


class ClaimClient:
    """One client's stub for the replicas' lock methods.  Calls carry a pseudo-lease that identifies the client."""

    def __init__(self, core: QueryUpdate, client: int) -> None:
        self._core = core
        self._client = client
        self._watches = 0
        self.can_watch: Final = core.can_watch

    async def look_at(self, objects: Sequence[int], who: Credentials) -> list[FileClaims]:
        calls = [Call(LOOK, ((obj, type_of(obj)),), NO_ARGUMENT, who) for obj in objects]
        return [_view(answer.value) for answer in await self._core.query(*calls)]

    async def look(self, obj: int, who: Credentials) -> FileClaims:
        return (await self.look_at([obj], who))[0]

    async def publish(
        self,
        obj: int,
        claim: Claim,
        who: Credentials,
        is_new: bool = False,
        is_greedy: bool = False,
        *,
        keeps_all: bool = False,
    ) -> FileClaims:
        """Create or replace this mount's lock claim on a file at the replicas.

        ``is_greedy`` asks for the whole file, which the replicas grant if the file has no other claim.

        ``keeps_all`` means that the claim gives up no range.  The update then bypasses the write-back queue, which may
        be slow.
        """
        label = claim.label.encode(errors="replace")[:LABEL_BYTES_MAX].decode(errors="ignore").encode()
        head = (claim.name, is_new, is_greedy, claim.lingers, claim.answered, claim.is_exact, label)
        argument = (*head, claim.held, claim.wanted, claim.queued)
        return await self._update(PUBLISH, obj, argument, who, is_urgent=keeps_all)

    async def ask(self, obj: int, claim: Claim, who: Credentials) -> FileClaims:
        """Recall another mount's or NFS server's claim: ask it to report which ranges it really has locked."""
        return await self._update(ASK, obj, claim.name, who, (mailbox_of(claim.client),))

    async def revoke(self, obj: int, claim: Claim, who: Credentials, unless_answered: int = 0) -> FileClaims:
        """Revoke a claim, unless ``unless_answered`` is the number of a recall that its holder has answered by now."""
        beside = (mailbox_of(claim.client), revocation_list_of(claim.client))
        return await self._update(REVOKE, obj, (claim.name, unless_answered), who, beside)

    async def watch(self, obj: int, claim: Claim) -> bool:
        """Wait for a hint that a waiting claim has changed, or for a while.  Return False if there are no hints."""
        if not self.can_watch or self._watches >= _WATCHES_MAX:
            return False
        self._watches += 1
        try:
            await self._core.watch(obj, claim.name)
            return True
        finally:
            self._watches -= 1

    async def read_mailbox(self, total: int, who: Credentials) -> MailboxReply:
        """Return the notifications, after the first ``total``, that this client's claims were recalled or revoked."""
        call = Call(HEAR, ((mailbox_of(self._client), LEASE_TYPE),), pack(total), who, lease=badge_of(self._client))
        (answer,) = await self._core.query(call)
        return MailboxReply(*msgpack.unpackb(answer.value))

    async def _update(
        self,
        method: str,
        obj: int,
        argument: object,
        who: Credentials,
        beside: Sequence[int] = (),
        *,
        is_urgent: bool = False,
    ) -> FileClaims:
        """Send a lock update.  If access is denied, retry as the file's owner and then as root.

        The retries are needed because open descriptors and claims survive a chmod or a chown.
        """
        objects = ((obj, type_of(obj)), *[(other, LEASE_TYPE) for other in beside])
        update = self._core.update_ahead if is_urgent else self._core.update

        async def send(user: Credentials) -> FileClaims:
            call = Call(method, objects, pack(argument), user, obj, lease=badge_of(self._client))
            return _view(split_report(await update(call))[0])

        view = await send(who)
        with contextlib.suppress(OperationRefused):  # This client may lack the right to act as the owner or as root.
            if view.status is nfsstat3.NFS3ERR_ACCES:
                view = await send(Credentials(*ACCESS.unpack_from(view.access)[:2]))
            if view.status is nfsstat3.NFS3ERR_ACCES:
                view = await send(Credentials(0, 0))
        return view


def _view(answer: bytes) -> FileClaims:
    status, access, changed_ns, rows = msgpack.unpackb(answer, use_list=False)
    return FileClaims(nfsstat3(status), access, changed_ns, tuple(_claim(name, row) for name, row in rows))


@lru_cache(maxsize=256)  # Each poll returns all claims, and few of them are new.
def _claim(name: bytes, row: bytes) -> Claim:
    """Parse a claim's row.  Its last two fields, the offers and whether one was missed, may be absent."""
    fields: list[Any] = [*msgpack.unpackb(row), (), 0]
    asked, answered, is_exact, label, *lists, access, offers, missed = fields[:10]
    held, wanted, queued, offered = (tuple(Span(*span) for span in spans) for spans in (*lists, offers))
    claim = Claim(name, asked, answered, is_exact, label.decode(errors="replace"), held, wanted, queued, access)
    if offered or missed:
        claim = _ClaimWithOffer(*claim)
        claim.offered = offered
        claim.is_absent = not (held or wanted)
    return claim
