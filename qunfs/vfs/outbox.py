"""The blocks of queued commits.  They wait in the journal, go to the servers together, and let their commits leave.

One that stays queued for long, or is found in a journal, has its blocks stored again: they may have been collected.
"""

import contextlib
import logging
import math
import secrets
from collections.abc import Callable
from typing import Final

import trio

from qunfs.blocks.draft import Draft, Version
from qunfs.blocks.vault import Vault
from qunfs.delegation.backlog import Entry
from qunfs.delegation.commits import NEVER, oldest_stamp, stamped
from qunfs.delegation.sender import DRAIN_S
from qunfs.driver.holder import HoldingClient
from qunfs.driver.wall_clock import WALL
from qunfs.nfs.calls import changes_of
from qunfs.nfs.contents import CONTENTSres, new_root
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.contents import FRESH_NS
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.operation import Answer, Call, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.vfs import pauses
from qunfs.vfs.errors import FAILURES, StatusError

log = logging.getLogger(__name__)

CARRIED_MAX: Final = 4 << 20
"""The queue holds at most so many bytes of blocks, which is less than the block servers let a client overdraw."""
_CARRIED_MIN: Final = 256 << 10
"""The queue may hold so much however slow the block servers have been."""
_SPACE_MIN: Final = 16 * CARRIED_MAX
"""With less space, or if too few servers tell, programs wait for their blocks and so hear what becomes of them."""
TOGETHER_S: Final = 0.01
"""How long blocks wait for others, with which they share a sync."""
_LOOK_S: Final = 1.0


class NotQueued(Exception):
    """A commit has had no effect, and must go to the replicas at once."""


class Outbox:
    """This stores the blocks of a mount's queued commits.  :meth:`run` must go on for as long as the queue is sent."""

    def __init__(
        self, client: HoldingClient, vault: Vault, space: Callable[[], float], grace_s: Callable[[], float]
    ) -> None:
        self._client, self._holder = client, client.holder
        self._servers, self._space, self._grace_s = vault.servers, space, grace_s
        self._repeating = Repeating(client, vault)
        self._allowed: float = _CARRIED_MIN
        """The block servers take so many bytes well within a recall, judging by the last time."""
        self.refusals: Final[dict[int, tuple[Credentials, Exception]]] = {}
        """For each file whose blocks could not be stored, the writer and the error wait here for the file layer."""
        self._has_work, self._is_awaited = trio.Event(), trio.Event()
        self._holder.on_awaited = self._hurry

    def has_room(self, size: int) -> bool:
        """Whether a commit with about so many bytes of blocks may be queued."""
        return self._holder.backlog.carried + size <= self._allowed and _SPACE_MIN <= self._space() < math.inf

    def is_crowded(self, size: int) -> bool:
        """Whether such a commit has to let others leave first, and they can."""
        holder = self._holder
        is_full = holder.is_full() or size <= self._allowed < holder.backlog.carried + size
        return is_full and bool(holder.backlog.entries) and holder.sender.obstacle is None

    def queue(self, commit: Call, blocks: dict[bytes, bytes], appended: bytes) -> bytes:
        """Queue a commit and return its answer, or raise NotQueued.  ``appended`` are the sealed bytes of an append."""
        has_room = self.has_room(sum(map(len, blocks.values())))
        answer = self._client.gather_commit(commit, blocks, appended) if has_room else None
        if answer is None:
            raise NotQueued
        self._has_work.set()
        return answer

    def find(self, name: bytes) -> bytes | None:
        """Return a sealed block from the queue, which the servers may not have yet."""
        if self._holder.backlog.carried:
            for entry in self._holder.backlog.entries:
                if entry.blocks is not None and name in entry.blocks:
                    return entry.blocks[name]
        return None

    def has_appends(self, obj: int) -> bool:
        """Whether a file has appends in the queue, where they can still move."""
        backlog = self._holder.backlog
        return obj in backlog.last_of and any(entry.appended and entry.member.home == obj for entry in backlog.entries)

    def _wake(self) -> None:
        self._has_work.set()
        self._is_awaited.set()

    def _hurry(self) -> None:
        if self._has_work.is_set():
            self._is_awaited.set()

    async def run(self, scope: trio.CancelScope, delay_s: float) -> None:
        """Store blocks until the scope is cancelled.  They wait ``delay_s`` for others, unless somebody waits."""
        self._holder.sender.on_overtaken = self._wake
        with scope:
            await self._run(delay_s)

    async def _run(self, delay_s: float) -> None:
        while True:
            self._has_work, self._is_awaited = trio.Event(), trio.Event()
            if (entries := self._holder.backlog.entries) and entries[0].is_overtaken:
                await self._repeat(entries[0])
            commits = [entry for entry in self._holder.backlog.entries if entry.blocks is not None]
            if due := self._hold_stale(commits):
                await self._store(due)
            with trio.move_on_after(_LOOK_S if commits else math.inf):
                await self._has_work.wait()
            if delay_s:
                with trio.move_on_after(delay_s):
                    await self._is_awaited.wait()

    async def _repeat(self, entry: Entry) -> None:
        try:
            await self._repeating.repeat(entry, WALL.now())
        except FAILURES as error:
            entry.is_overtaken = False
            self._give_up(entry, error)

    def _hold_stale(self, commits: list[Entry]) -> list[Entry]:
        """Hold back commits whose blocks were stored too long ago, and return all that wait for their blocks."""
        self._holder.fresh_ns = min(FRESH_NS, int(self._grace_s() / 3 * 1e9))
        self._holder.wall_ns = WALL.now()
        for entry in commits:
            entry.is_held = entry.is_held or not self._holder.is_fresh(oldest_stamp([entry.member]))
        return [entry for entry in commits if entry.is_held]

    async def _store(self, commits: list[Entry]) -> None:
        blocks = {name: block for entry in commits for name, block in (entry.blocks or {}).items()}
        stored, began = WALL.now(), trio.current_time()
        try:
            await self._servers.put(blocks)
        except (OSError, QunfsError) as error:
            if len(commits) > 1:  # it may be about one of them
                for entry in commits:
                    await self._store([entry])
            else:
                self._give_up(commits[0], error)
        else:
            self._note_pace(sum(map(len, blocks.values())), trio.current_time() - began)
            self._let_go(commits, stored)

    def _give_up(self, entry: Entry, error: Exception) -> None:
        commit = entry.member
        log.error("object %x: what was written to it cannot be stored: %s", commit.home, error)
        self.refusals[commit.home] = commit.credentials, error.with_traceback(None)
        self._let_go([entry], NEVER)

    def _let_go(self, commits: list[Entry], stored: int) -> None:
        for entry in commits:
            entry.member, entry.is_held = stamped(entry.member, stored), entry.is_overtaken
        self._client.wake()

    def _note_pace(self, size: int, taken_s: float) -> None:
        """A few bytes that were quick show nothing new: their time is that of a round trip."""
        fitting = size * DRAIN_S / 2 / max(taken_s, 1e-6)
        allowed = fitting if taken_s > DRAIN_S / 2 else max(fitting, self._allowed)
        self._allowed = min(max(allowed, _CARRIED_MIN), CARRIED_MAX)


class Queuing:
    """An update core for one commit, which it puts into an outbox."""

    def __init__(self, outbox: Outbox, blocks: dict[bytes, bytes], appended: bytes) -> None:
        self._outbox, self._blocks, self._appended = outbox, blocks, appended

    async def update(self, call: Call) -> bytes:
        return self._outbox.queue(call, self._blocks, self._appended)

    async def query(self, *_: Call) -> list[Answer]:
        raise NotQueued


async def ask_for_root(service: MetadataService, obj: int, who: Credentials) -> CONTENTSres:
    """Ask for a root, in the owner's name if need be: a descriptor outlasts a chmod, and writers need old blocks."""
    result = await service.contents(who, obj)
    seen = result.obj_attributes
    if result.status is nfsstat3.NFS3ERR_ACCES and seen is not None:
        with contextlib.suppress(OperationRefused):  # this client may not act for the owner
            return await service.contents(Credentials(seen.uid, seen.gid), obj)
    return result


class _Ahead:
    """An update core whose calls pass the queue."""

    def __init__(self, client: HoldingClient) -> None:
        self._client = client

    async def update(self, call: Call) -> bytes:
        answer: bytes = await self._client.ahead(call)
        return answer

    async def query(self, *calls: Call) -> list[Answer]:
        return [answer for call in calls for answer in await self._client.ahead(call)]


class Repeating:
    """This lays a queued append that others have overtaken over the file's present end.  It stays first in the queue.

    Only a refusal leads here, and the new commit is journaled and sent like any other.  So an append arrives once.
    """

    def __init__(self, client: HoldingClient, vault: Vault) -> None:
        self._holder, self._vault = client.holder, vault
        self._service = MetadataService(_Ahead(client), 1, secrets.randbits)  # it makes no ids
        self._number, self._lost, self._began = -1, 0, 0.0
        """These are the entry at hand, the attempts that it had lost before the last, and when that one began."""

    async def repeat(self, entry: Entry, now_ns: int) -> None:
        """Replace the first entry by one that is held for its blocks.  Raises OSError and QunfsError."""
        old, backlog = entry.member, self._holder.backlog
        self._number, self._lost = backlog.done, self._lost + 1 if self._number == backlog.done else 0
        if self._lost >= pauses.ATTEMPTS:
            raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)
        attempt_s = trio.current_time() - self._began
        await pauses.after_losing(self._service, old.credentials, old.home, self._lost, attempt_s)
        self._began = trio.current_time()
        status, attributes, root = await ask_for_root(self._service, old.home, old.credentials)
        if status is not nfsstat3.NFS3_OK or attributes is None:
            raise StatusError(status)
        draft = Draft(self._vault)
        draft.begin_at(Version(root, attributes.size))
        draft.append(self._vault.seal.open(entry.appended))
        version, batch = await draft.seal()
        changes = changes_of(sattr3(size=version.size, wrote=True, store=REPLICATED))
        argument = pack((changes, None, *draft.base, *new_root(draft.more_holes, version.root, now_ns)))
        new = Operation(
            old.objects,
            old.types,
            old.method,
            old.version,
            argument,
            old.credentials,
            now_ns,
            old.home,
            lease=old.lease,
        )
        backlog.repeat(new, batch.sealed)
