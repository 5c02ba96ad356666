"""Fake replicas from which a mirror copies the in-memory namespace of a ``LocalQu``."""

from collections.abc import Awaitable, Callable, Sequence

import trio

from qunfs.protocol.client.context import Question
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.model.change_feed_pages import ID_BYTES, ROWS_MAX, ChangeFeedPage, ChangeLog
from qunfs.protocol.model.history import ZERO_TIMESTAMP, LogicalTimestamp
from qunfs.protocol.model.messages import (
    ChangeFeedReply,
    ChangeFeedRequest,
    Reply,
    StatusReply,
    Sync,
    SyncReply,
    UpdatePauseRequest,
)
from qunfs.protocol.model.operation import Credentials
from tests.support.local_qu import LocalQu

FEED = 0
"""What an :data:`Act` gets instead of an object's id before a page of a change feed is read."""
_ROUND_TRIP_S = 0.1
"""Time that passes in a busy tree for each page of a feed, so that the mirror's deadlines come."""

Act = Callable[[int], Awaitable[object]]
"""Other clients' work, which runs just before the mirror reads the object with the given id."""


class MirroredState:
    """A ``MirrorClient`` whose replicas all hold the state of ``core``.

    ``act`` runs before each single read, since the reads of one message are not of one moment.  It does not run while
    updates are paused, and they never are unless ``pauses`` is true.  The replicas know no differences between
    versions, so the pages of a large object can be of different versions.
    """

    def __init__(self, core: LocalQu, act: Act | None = None, pauses: bool = True) -> None:
        self._core = core
        self._act = act
        self._pauses = pauses
        self._is_paused = False
        self._turn = trio.Lock()
        self._log = ChangeLog(ID_BYTES)
        self._logged: dict[int, int] = {}
        self.was_asked_to_pause = False

    async def ask(self, _server: int, question: Question, _timeout_s: float) -> Reply:
        if isinstance(question, ChangeFeedRequest):
            await trio.sleep(_ROUND_TRIP_S if self._act else 0)
        async with self._turn:
            if isinstance(question, UpdatePauseRequest):
                self.was_asked_to_pause = True
                self._is_paused = question.begin and self._pauses
                return StatusReply({"holding": self._is_paused})
            if isinstance(question, Sync):
                return SyncReply(False, b"", (), False)
            await self._let_others_act(FEED)
            return ChangeFeedReply(self._feed(question.cursor))

    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        answers = []
        async with self._turn:
            for one in kept:
                await self._let_others_act(one.obj)
                answers.append(CachedAnswer(one.call, self._version(one.obj), self._core._query(one.call).value))
        return answers, set()

    async def flush_lease(self, _credentials: Credentials, _lease: bytes) -> bool:
        return True

    async def _let_others_act(self, obj: int) -> None:
        if self._act is not None and not self._is_paused:
            # The mirror cancels its requests to the slowest replicas, which must not interrupt other clients.
            with trio.CancelScope(shield=True):
                await self._act(obj)

    def _writes(self, obj: int) -> int:
        counts = self._core.state.rows_of(obj).counts
        return counts["put"] + counts["delete"]

    def _version(self, obj: int) -> LogicalTimestamp:
        writes = self._writes(obj)
        return LogicalTimestamp(writes, 0, 1, bytes(32)) if writes else ZERO_TIMESTAMP

    def _feed(self, cursor: bytes) -> ChangeFeedPage:
        for obj in self._core.state.rows:
            if self._writes(obj) != self._logged.get(obj, 0):
                self._logged[obj] = self._writes(obj)
                self._log.note(obj.to_bytes(ID_BYTES))
        return self._log.changes(cursor, self._core.state.now, self._listing, self._row)

    def _listing(self, after: bytes) -> list[bytes]:
        later = sorted(obj for obj in self._logged if obj > int.from_bytes(after))
        return [self._row(obj.to_bytes(ID_BYTES)) for obj in later[:ROWS_MAX]]

    def _row(self, key: bytes) -> bytes:
        return key + self._version(int.from_bytes(key)).pack()
