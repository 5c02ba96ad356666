"""Calling the methods of claims and bells.  Errors of the update core pass through."""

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
    lingers: bool = False
    """For publishing: whether it is to stay on a nameless file although it is empty."""

    @property
    def client(self) -> int:
        return client_of(self.name)


class View(NamedTuple):
    """A file's claims after a method.  The status is STALE if the file is removed and has no claim left."""

    status: nfsstat3
    access: bytes
    changed_ns: int
    """When the claims of a nameless file had last changed before; 0 for other files."""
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
    """For one client."""

    def __init__(self, core: QueryUpdate, client: int) -> None:
        self._core, self._client = core, client

    async def look_at(self, objects: Sequence[int], who: Credentials) -> list[View]:
        calls = [Call(LOOK, ((obj, type_of(obj)),), NO_ARGUMENT, who) for obj in objects]
        return [_view(answer.value) for answer in await self._core.query(*calls)]

    async def look(self, obj: int, who: Credentials) -> View:
        return (await self.look_at([obj], who))[0]

    async def publish(
        self, obj: int, claim: Claim, who: Credentials, is_new: bool = False, is_greedy: bool = False
    ) -> View:
        label = claim.label.encode(errors="replace")[:LABEL_BYTES_MAX].decode(errors="ignore").encode()
        head = (claim.name, is_new, is_greedy, claim.lingers, claim.answered, claim.is_exact, label)
        argument = (*head, claim.held, claim.wanted, claim.queued)
        return await self._update(PUBLISH, obj, argument, who, lease=badge_of(self._client))

    async def ask(self, obj: int, claim: Claim, who: Credentials) -> View:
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
        """In the name of the owner or of root if need be: descriptors and claims outlast a chmod and a chown."""
        objects = ((obj, type_of(obj)), *[(other, LEASE_TYPE) for other in beside])

        async def send(user: Credentials) -> View:
            call = Call(method, objects, pack(argument), user, obj, lease=lease)
            return _view(split_report(await self._core.update(call))[0])

        view = await send(who)
        with contextlib.suppress(OperationRefused):  # this client may not act for them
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
