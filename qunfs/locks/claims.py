"""Calling the methods of claims and bells.  Errors of the update core pass through."""

import contextlib
from collections.abc import Sequence
from typing import NamedTuple

import msgpack

from qunfs.delegation.copies import split_report
from qunfs.locks.ranges import Span
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import type_of
from qunfs.objects.locks import ASK, HEAR, LOOK, PUBLISH, REVOKE, badge_of, bell_of, client_of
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

    @property
    def client(self) -> int:
        return client_of(self.name)


class View(NamedTuple):
    """A file's claims after a method.  The status is STALE if the file is removed; they are its last ones then."""

    status: nfsstat3
    owner: Credentials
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

    async def publish(
        self, obj: int, claim: Claim, who: Credentials, *, is_new: bool = False, is_greedy: bool = False
    ) -> View:
        spans = (claim.held, claim.wanted, claim.queued)
        argument = (claim.name, is_new, is_greedy, claim.answered, claim.is_exact, claim.label.encode(), *spans)
        return await self._update(PUBLISH, obj, argument, who, lease=badge_of(self._client))

    async def ask(self, obj: int, claim: Claim, who: Credentials) -> int:
        """The number of the question; 0 if the claim is gone."""
        asked = (await self.question(obj, claim, who)).named(claim.name)
        return 0 if asked is None else asked.asked

    async def question(self, obj: int, claim: Claim, who: Credentials) -> View:
        """The same with all that the replicas say."""
        return await self._update(ASK, obj, claim.name, who, bell_of(claim.client))

    async def revoke(self, obj: int, claim: Claim, who: Credentials, unless_answered: int = 0) -> View:
        return await self._update(REVOKE, obj, (claim.name, unless_answered), who, bell_of(claim.client))

    async def hear(self, total: int, who: Credentials) -> Rings:
        """The rings of this client's bell since it had so many."""
        (answer,) = await self._core.query(Call(HEAR, ((bell_of(self._client), LEASE_TYPE),), pack(total), who))
        return Rings(*msgpack.unpackb(answer.value))

    async def _update(
        self, method: str, obj: int, argument: object, who: Credentials, bell: int = 0, lease: bytes = b""
    ) -> View:
        """In the owner's name if need be: a descriptor outlasts a chmod."""
        objects = ((obj, type_of(obj)), *[(bell, LEASE_TYPE)] * bool(bell))

        async def attempt(credentials: Credentials) -> View:
            answer = await self._core.update(Call(method, objects, pack(argument), credentials, obj, lease=lease))
            return _view(split_report(answer)[0])

        view = await attempt(who)
        if view.status is nfsstat3.NFS3ERR_ACCES:
            with contextlib.suppress(OperationRefused):  # this client may not act for the owner
                return await attempt(view.owner)
        return view


def _view(answer: bytes) -> View:
    status, owner, rows = msgpack.unpackb(answer, use_list=False)
    return View(nfsstat3(status), Credentials(*owner), tuple(_claim(name, row) for name, row in rows))


def _claim(name: bytes, row: bytes) -> Claim:
    asked, answered, is_exact, label, *lists = msgpack.unpackb(row, use_list=False)
    held, wanted, queued = (tuple(Span(*span) for span in spans) for spans in lists)
    return Claim(name, asked, answered, is_exact, label.decode(errors="replace"), held, wanted, queued)
