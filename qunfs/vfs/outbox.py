"""The blocks of queued commits.  They wait in the journal, go to the servers together, and let their commits leave.

One that stays queued for long, or is found in a journal, has its blocks stored again: they may have been collected.
"""

import logging
import math
from collections.abc import Callable
from typing import Final

import trio

from qunfs.blocks.vault import Vault
from qunfs.delegation.backlog import Entry
from qunfs.delegation.commits import NEVER, oldest_stamp, stamped
from qunfs.delegation.sender import DRAIN_S
from qunfs.driver.holder import HoldingClient
from qunfs.driver.wall_clock import WALL
from qunfs.objects.contents import FRESH_NS
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Answer, Call, Credentials
from qunfs.vfs.errors import StatusError
from qunfs.vfs.repeating import Repeating

log = logging.getLogger(__name__)

CARRIED_MAX: Final = 4 << 20
"""Bytes of blocks in the queue: less than the block servers let a client overdraw."""
_CARRIED_MIN: Final = 256 << 10
"""So much is allowed however slow they have been."""
_SPACE_MIN: Final = 16 * CARRIED_MAX
"""With less, or if too few servers tell, programs wait for their blocks and so hear what becomes of them."""
TOGETHER_S: Final = 0.01
"""How long blocks wait for others, with which they share a sync."""
_LOOK_S: Final = 1.0


class NotQueued(Exception):
    """A commit has had no effect, and must go to the replicas at once."""


class Outbox:
    """Of a mount with replicated contents.  :meth:`run` must go on for as long as its queue is sent."""

    def __init__(
        self, client: HoldingClient, vault: Vault, space: Callable[[], float], grace_s: Callable[[], float]
    ) -> None:
        self._client, self._holder = client, client.holder
        self._servers, self._space, self._grace_s = vault.servers, space, grace_s
        self._repeating = Repeating(client, vault)
        self._allowed: float = _CARRIED_MIN
        """What the block servers take well within a recall, by the last time."""
        self.refusals: Final[dict[int, tuple[Credentials, Exception]]] = {}
        """By file, whose blocks could not be stored and why, until somebody takes note of it."""
        self._has_work, self._is_awaited = trio.Event(), trio.Event()
        self._holder.on_awaited = self._hurry

    def has_room(self, size: int) -> bool:
        """For a commit with about so many bytes of blocks."""
        return self._holder.backlog.carried + size <= self._allowed and _SPACE_MIN <= self._space() < math.inf

    def is_crowded(self, size: int) -> bool:
        """Whether such a commit has to let others leave first, and they can."""
        holder = self._holder
        is_full = holder.is_full() or size <= self._allowed < holder.backlog.carried + size
        return is_full and bool(holder.backlog.entries) and holder.sender.obstacle is None

    def queue(self, commit: Call, blocks: dict[bytes, bytes], appended: bytes) -> bytes:
        """Its answer.  ``appended``: the sealed bytes of one that only appends.  Raises NotQueued."""
        has_room = self.has_room(sum(map(len, blocks.values())))
        answer = self._client.gather_commit(commit, blocks, appended) if has_room else None
        if answer is None:
            raise NotQueued
        self._has_work.set()
        return answer

    def find(self, name: bytes) -> bytes | None:
        """A sealed block that the servers may not have yet."""
        if self._holder.backlog.carried:
            for entry in self._holder.backlog.entries:
                if entry.blocks is not None and name in entry.blocks:
                    return entry.blocks[name]
        return None

    def has_appends(self, obj: int) -> bool:
        """Whether a file has some in the queue, where they can still move."""
        backlog = self._holder.backlog
        return obj in backlog.last_of and any(entry.appended and entry.member.home == obj for entry in backlog.entries)

    def _wake(self) -> None:
        self._has_work.set()
        self._is_awaited.set()

    def _hurry(self) -> None:
        if self._has_work.is_set():
            self._is_awaited.set()

    async def run(self, scope: trio.CancelScope, delay_s: float) -> None:
        """Until the scope is cancelled.  Blocks wait so long for others, unless somebody waits for them."""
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
        except (StatusError, OSError, QunfsError) as error:
            entry.is_overtaken = False
            self._give_up(entry, error)

    def _hold_stale(self, commits: list[Entry]) -> list[Entry]:
        """All that are held then."""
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
