"""Calling the methods of claims and bells.  Errors of the update core pass through."""

import contextlib
import dataclasses
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgpack

from qunfs.delegation.copies import split_report
from qunfs.locks.ranges import Span
from qunfs.objects.annex import IN_ANNEX
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import type_of
from qunfs.objects.lock_names import annex_of, badge_of, bell_of, client_of, ledger_of
from qunfs.objects.locks import ASK, HEAR, LABEL_BYTES_MAX, LOOK, PUBLISH, REVOKE
from qunfs.objects.state import ACCESS
from qunfs.protocol.model.errors import NoRoom, OperationRefused
from qunfs.protocol.model.lease import LEASE_TYPE
from qunfs.protocol.model.operation import NO_ARGUMENT, Call, Credentials, QueryUpdate
from qunfs.protocol.model.packing import pack

RENEW_S: Final = 300.0
"""How often a claim is published at least.  That takes it to the annex before its removed file is buried."""
BURY_AFTER_MIN_S: Final = 2 * RENEW_S


class Claim(NamedTuple):
    """What one locker has on one file."""

    name: bytes
    asked: int = 0
    answered: int = 0
    """How often it has been asked, and up to which of those questions it has answered."""
    is_exact: bool = True
    """Whether its owners really held all that when it was published."""
    label: str = ""
    held: tuple[Span, ...] = ()
    wanted: tuple[Span, ...] = ()
    """The replicas add these to the held ones as soon as they can."""
    queued: tuple[Span, ...] = ()
    """Waiters behind owners of the same locker; only for showing."""
    access: bytes = b""
    """The file's owner, group and mode when the replicas made it."""

    @property
    def client(self) -> int:
        return client_of(self.name)


class View(NamedTuple):
    """A file's claims after a method.  The status is STALE if the file is removed; they are its last ones then."""

    status: nfsstat3
    access: bytes
    """Empty if the file is buried."""
    claims: tuple[Claim, ...]

    def named(self, name: bytes) -> Claim | None:
        return next((claim for claim in self.claims if claim.name == name), None)


class Rings(NamedTuple):
    """What a bell says."""

    total: int
    revoked: int
    """How many claims of its client have ever been revoked."""
    files: Sequence[int]
    is_all: bool
    """Whether it was rung for no other files."""


class Claims:
    """For one client.  Those of a removed file do not change; see :class:`LastingClaims`."""

    def __init__(self, core: QueryUpdate, client: int) -> None:
        self._core, self._client = core, client

    def lasting(self, bury_after_s: Callable[[], float], last_access: Callable[[], bytes]) -> "LastingClaims":
        return LastingClaims(self._core, self._client, bury_after_s, last_access)

    async def look_at(self, objects: Sequence[int], who: Credentials) -> list[View]:
        calls = [Call(LOOK, ((obj, type_of(obj)),), NO_ARGUMENT, who) for obj in objects]
        return [_view(answer.value) for answer in await self._core.query(*calls)]

    async def look(self, obj: int, who: Credentials) -> View:
        return (await self.look_at([obj], who))[0]

    async def publish(
        self, obj: int, claim: Claim, who: Credentials, *, is_new: bool = False, is_greedy: bool = False
    ) -> View:
        spans = (claim.held, claim.wanted, claim.queued)
        argument = (claim.name, is_new, is_greedy, claim.answered, claim.is_exact, _label(claim.label), *spans)
        return await self._update(PUBLISH, obj, argument, who, lease=badge_of(self._client))

    async def ask(self, obj: int, claim: Claim, who: Credentials) -> int:
        """The number of the question; 0 if the claim is gone."""
        asked = (await self.question(obj, claim, who)).named(claim.name)
        return 0 if asked is None else asked.asked

    async def question(self, obj: int, claim: Claim, who: Credentials) -> View:
        """The same with all that the replicas say."""
        return await self._update(ASK, obj, claim.name, who, (bell_of(claim.client),))

    async def revoke(self, obj: int, claim: Claim, who: Credentials, unless_answered: int = 0) -> View:
        beside = (bell_of(claim.client), ledger_of(claim.client))
        return await self._update(REVOKE, obj, (claim.name, unless_answered), who, beside)

    async def hear(self, total: int, who: Credentials) -> Rings:
        """The rings of this client's bell since it had so many."""
        (answer,) = await self._core.query(Call(HEAR, ((bell_of(self._client), LEASE_TYPE),), pack(total), who))
        return Rings(*msgpack.unpackb(answer.value))

    async def _update(
        self, method: str, obj: int, argument: object, who: Credentials, beside: Sequence[int] = (), lease: bytes = b""
    ) -> View:
        objects = ((obj, type_of(obj)), *[(other, LEASE_TYPE) for other in beside])
        return await self._send(Call(method, objects, pack(argument), who, obj, lease=lease))

    async def _send(self, call: Call) -> View:
        """In the name of the owner or of root if need be: descriptors and claims outlast a chmod and a chown."""
        view = await self._send_once(call)
        with contextlib.suppress(OperationRefused):  # this client may not act for them
            if view.status is nfsstat3.NFS3ERR_ACCES:
                uid, gid, _ = ACCESS.unpack(view.access)
                view = await self._send_once(dataclasses.replace(call, credentials=Credentials(uid, gid)))
            if view.status is nfsstat3.NFS3ERR_ACCES:
                view = await self._send_once(dataclasses.replace(call, credentials=Credentials(0, 0)))
        return view

    async def _send_once(self, call: Call) -> View:
        return _view(split_report(await self._core.update(call))[0])


class LastingClaims(Claims):
    """Of one file, which it follows into its annex.  Raises NoRoom while that is full.

    The status is STALE only if the file is buried, and its access is unknown or a claim may still be relied on.
    ``last_access`` is the one that the file had when this front end removed it; empty if it has not.
    """

    def __init__(
        self, core: QueryUpdate, client: int, bury_after_s: Callable[[], float], last_access: Callable[[], bytes]
    ) -> None:
        super().__init__(core, client)
        self._bury_after_s, self._last_access = bury_after_s, last_access
        self._access = b""
        self._is_listed = False
        """Whether the annex had the file at the last operation."""

    def _is_whole(self, last: View) -> bool:
        """A buried file shows no claims."""
        return bool(last.access) or self._bury_after_s() >= BURY_AFTER_MIN_S

    def _goes_on_in_annex(self, last: View) -> bool:
        if last.status is nfsstat3.NFS3ERR_STALE:
            self._access = last.access or self._access or self._last_access()
        return bool(self._access)

    async def look(self, obj: int, who: Credentials) -> View:
        last = None if self._is_listed else await super().look(obj, who)
        if last is not None and not self._goes_on_in_annex(last):
            return last
        call = Call(IN_ANNEX + LOOK, ((annex_of(obj), LEASE_TYPE),), pack((obj, self._access, b"", None)), who)
        view = _view((await self._core.query(call))[0].value)
        self._is_listed = view.status is nfsstat3.NFS3_OK
        if self._is_listed or (last is not None and not self._is_whole(last)):
            return view
        return await self.look(obj, who) if last is None else last._replace(status=nfsstat3.NFS3_OK)

    async def _update(
        self, method: str, obj: int, argument: object, who: Credentials, beside: Sequence[int] = (), lease: bytes = b""
    ) -> View:
        last = None if self._is_listed else await super()._update(method, obj, argument, who, beside, lease)
        if last is not None and not self._goes_on_in_annex(last):
            return last
        rows, annex, lease = b"", annex_of(obj), badge_of(self._client)
        if last is not None and self._is_whole(last):
            rows = pack([(*one[:4], _label(one.label), *one[5:]) for one in last.claims])
        objects = tuple((other, LEASE_TYPE) for other in (*beside, annex))
        whole = pack((obj, self._access, rows, argument))
        view = await self._send(Call(IN_ANNEX + method, objects, whole, who, annex, lease=lease))
        if view.status is nfsstat3.NFS3ERR_DQUOT:
            raise NoRoom("too many files are locked that have been removed")
        self._is_listed = view.status is not nfsstat3.NFS3ERR_STALE
        if self._is_listed or last is not None:
            return view
        return await self._update(method, obj, argument, who, beside, lease)


def _label(text: str) -> bytes:
    """As much of it as a claim can have."""
    return text.encode(errors="replace")[:LABEL_BYTES_MAX].decode(errors="ignore").encode()


def _view(answer: bytes) -> View:
    status, access, rows = msgpack.unpackb(answer, use_list=False)
    return View(nfsstat3(status), access, tuple(_claim(name, row) for name, row in rows))


def _claim(name: bytes, row: bytes) -> Claim:
    asked, answered, is_exact, label, *lists, access = msgpack.unpackb(row, use_list=False)
    held, wanted, queued = (tuple(Span(*span) for span in spans) for spans in lists)
    return Claim(name, asked, answered, is_exact, label.decode(errors="replace"), held, wanted, queued, access)
