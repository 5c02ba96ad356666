"""This module calls the methods of claims and bells.  Errors of the update core pass through."""

import contextlib
from collections.abc import Sequence
from typing import NamedTuple

import msgpack

from qunfs.delegation.copies import split_report
from qunfs.locks.ranges import Span
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import type_of
from qunfs.objects.lock_names import badge_of, bell_of, client_of, ledger_of
from qunfs.objects.locks import ASK, HEAR, LABEL_BYTES_MAX, LOOK, PUBLISH, REVOKE
from qunfs.objects.state import ACCESS
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import LEASE_TYPE
from qunfs.protocol.model.operation import NO_ARGUMENT, Call, Credentials, QueryUpdate
from qunfs.protocol.model.packing import pack


class Claim(NamedTuple):
    """A claim is what one locker has on one file."""

    name: bytes
    asked: int = 0
    answered: int = 0
    """The claim has been asked ``asked`` times, and has answered so many of those questions."""
    is_exact: bool = True
    """This is true if the locker's programs really held all spans when the claim was published."""
    label: str = ""
    held: tuple[Span, ...] = ()
    wanted: tuple[Span, ...] = ()
    """The replicas add these to the held ones as soon as they can."""
    queued: tuple[Span, ...] = ()
    """These wait behind programs of the same locker, and are published only to be shown."""
    access: bytes = b""
    """The file had this owner, group and mode when the replicas made the claim."""
    lingers: bool = False
    """A claim that is published with this stays on a nameless file although it is empty."""

    @property
    def client(self) -> int:
        return client_of(self.name)


class View(NamedTuple):
    """A view shows a file's claims after a method.  The status is STALE if the file is removed and has none left."""

    status: nfsstat3
    access: bytes
    changed_ns: int
    """The claims of a nameless file had last changed at this time.  It is 0 for other files."""
    claims: tuple[Claim, ...]

    def named(self, name: bytes) -> Claim | None:
        return next((claim for claim in self.claims if claim.name == name), None)


class Rings(NamedTuple):
    """A bell answers with this."""

    total: int
    revoked: int
    """So many claims of the bell's client have ever been revoked."""
    files: Sequence[int]
    is_all: bool
    """This is true if the bell was rung for no other files."""


class Claims:
    """One client calls the methods through this.  Its badge tells them who calls."""

    def __init__(self, core: QueryUpdate, client: int) -> None:
        self._core, self._client = core, client

    async def look_at(self, objects: Sequence[int], who: Credentials) -> list[View]:
        calls = [Call(LOOK, ((obj, type_of(obj)),), NO_ARGUMENT, who) for obj in objects]
        return [_view(answer.value) for answer in await self._core.query(*calls)]

    async def look(self, obj: int, who: Credentials) -> View:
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
    ) -> View:
        """Set a claim.  If it ``keeps_all`` its spans, it need not wait for the write-back queue, which may be slow."""
        label = claim.label.encode(errors="replace")[:LABEL_BYTES_MAX].decode(errors="ignore").encode()
        head = (claim.name, is_new, is_greedy, claim.lingers, claim.answered, claim.is_exact, label)
        argument = (*head, claim.held, claim.wanted, claim.queued)
        return await self._update(PUBLISH, obj, argument, who, is_urgent=keeps_all)

    async def ask(self, obj: int, claim: Claim, who: Credentials) -> View:
        return await self._update(ASK, obj, claim.name, who, (bell_of(claim.client),))

    async def revoke(self, obj: int, claim: Claim, who: Credentials, unless_answered: int = 0) -> View:
        beside = (bell_of(claim.client), ledger_of(claim.client))
        return await self._update(REVOKE, obj, (claim.name, unless_answered), who, beside)

    async def hear(self, total: int, who: Credentials) -> Rings:
        """Return the rings of this client's bell since it had so many."""
        call = Call(HEAR, ((bell_of(self._client), LEASE_TYPE),), pack(total), who, lease=badge_of(self._client))
        (answer,) = await self._core.query(call)
        return Rings(*msgpack.unpackb(answer.value))

    async def _update(
        self,
        method: str,
        obj: int,
        argument: object,
        who: Credentials,
        beside: Sequence[int] = (),
        *,
        is_urgent: bool = False,
    ) -> View:
        """Act for the owner or for root if need be, since descriptors and claims outlast a chmod and a chown."""
        objects = ((obj, type_of(obj)), *[(other, LEASE_TYPE) for other in beside])
        update = getattr(self._core, "update_ahead", self._core.update) if is_urgent else self._core.update

        async def send(user: Credentials) -> View:
            call = Call(method, objects, pack(argument), user, obj, lease=badge_of(self._client))
            return _view(split_report(await update(call))[0])

        view = await send(who)
        with contextlib.suppress(OperationRefused):  # This client may not act for the owner or for root.
            if view.status is nfsstat3.NFS3ERR_ACCES:
                view = await send(Credentials(*ACCESS.unpack(view.access)[:2]))
            if view.status is nfsstat3.NFS3ERR_ACCES:
                view = await send(Credentials(0, 0))
        return view


def _view(answer: bytes) -> View:
    status, access, changed_ns, rows = msgpack.unpackb(answer, use_list=False)
    return View(nfsstat3(status), access, changed_ns, tuple(_claim(name, row) for name, row in rows))


def _claim(name: bytes, row: bytes) -> Claim:
    asked, answered, is_exact, label, *lists, access = msgpack.unpackb(row, use_list=False)
    held, wanted, queued = (tuple(Span(*span) for span in spans) for spans in lists)
    return Claim(name, asked, answered, is_exact, label.decode(errors="replace"), held, wanted, queued, access)
