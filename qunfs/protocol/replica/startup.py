"""Which life a replica lives: it asks the others what they know of it before it serves anybody.

Whoever forgets what it has accepted is a liar.  So a replica serves nobody before a quorum, itself included, has said
what it knows of this server.  One whose data is gone, or older than the others know, begins another life
(:mod:`lives`), and then learns anew what it has lost (:mod:`learning`).  While it serves, it has the others note one
more start from time to time, so that a copy of its data is known for one.

Nothing waits here: replies and ticks move it on.
"""

import struct
from collections.abc import Callable, Collection
from enum import IntEnum
from typing import Final

import msgpack

from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.messages import Begin, BeginReply, RecallReply
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of
from qunfs.protocol.replica.inquiry import Inquiry
from qunfs.protocol.replica.learning import WHOLE, Learning
from qunfs.protocol.replica.life_numbers import (
    LIFE_STEP,
    MARK_BITS,
    UNKNOWN,
    Life,
    count_of,
    is_told_apart,
    life_after,
    start_after,
)
from qunfs.protocol.replica.lives import Lives
from qunfs.protocol.store.interface import StoreView

HAS_PAST: Final = b"has past"
"""The driver's note in a store that takes another's place.  A liar may never have had a start noted."""
_OWN: Final = b"beginning"
_STARTS: Final = b"starts"
_STARTS_KEPT: Final = 4
"""Starts that the data knows of: few, as the next one waits until more have noted the last than can lie."""
_AHEAD_MAX: Final = 1 << 5
"""How many more starts than the data knows of others may claim: liars must not use up the numbers."""
_DAMAGED: Final = "what this server has noted of itself is damaged: rebuild it from the others"
_OLDER: Final = "the others know of a start of this server that its data does not know of"
_LATE_S: Final = 2.0
"""Once a quorum knows of a new life, the remaining servers are told again at this interval."""


class Stage(IntEnum):
    """How far a replica is."""

    ASKING = 0
    """Others are asked what they know of this server."""
    ANNOUNCING = 1
    """They are told which life it lives."""
    LEARNING = 2
    """It takes over what they have."""
    WHOLE = 3
    """It knows all that it should."""


class Outdated(StorageError):
    """The stored data is an older copy: the others know of a later start."""


class Beginning:
    """The life of one replica.  ``outgoing`` is drained by the replica after every call."""

    def __init__(
        self,
        server: int,
        quorums: QuorumSystem,
        store: StoreView,
        lives: Lives,
        fetch: Callable[[int, LogicalTimestamp, int, float], bool],
    ) -> None:
        """``fetch`` is for :class:`Learning`."""
        self._server, self._quorums, self._store, self._lives = server, quorums, store, lives
        self._others = [s for s in range(quorums.n) if s != server]
        self.stage = Stage.ASKING
        self._life, learnt_to, unsettled, learnt = _read(store)
        self._is_mine, self._has_served, self._starts = _read_starts(store, server, self._life.start)
        self._now = 0.0
        self.is_unnoted = False
        """Whether a quorum has not noted the latest start yet."""
        self._is_overdue = False
        """Whether that was so already when the time was last marked, and has been ever since."""
        self._is_ahead = False
        """Whether something was accepted since that start."""
        self.learning = Learning(quorums, store, fetch, learnt_to, unsettled, learnt)
        self._is_empty = is_unused(store)
        self._hosts = 0
        """Those others that have noted this life, and so do not go by what was said in an earlier one."""
        self._inquiry = Inquiry()
        self._begins: dict[int, BeginReply] = {}
        self.outgoing: list[tuple[int, bytes]] = []

    # ---- what the replica asks

    def knows(self, obj: int) -> bool:
        """Whether this replica knows what it has ever accepted of an object."""
        return self.learning.knows(obj) if self.stage is Stage.LEARNING else self.stage is Stage.WHOLE

    def lacking(self, among: tuple[int, ...] = ()) -> Collection[int] | None:
        """Those of some objects, or of all, that this replica does not know; None before it has looked at all."""
        return self.learning.lacking(among) if self.stage is Stage.LEARNING else None

    def is_overdue(self) -> bool:
        """Whether it serves although no quorum has noted its latest start in time: an older copy would pass."""
        return self._is_overdue

    def want(self, obj: int) -> None:
        """Somebody asks for an object that is not known: learn it before others."""
        if self.stage is Stage.LEARNING:
            self.learning.want(obj)

    def progress(self) -> dict[str, str | int | float]:
        """How far it is, for people."""
        learning = self.learning.progress() if self.stage is Stage.LEARNING else {}
        return {"stage": self.stage.name.lower(), **learning}

    # ---- moving on

    def tick(self, now: float, wall_ns: int) -> None:
        """Ask whoever has not replied."""
        self._now = now
        if self.stage is Stage.ASKING:
            self._ask(Begin(*self._life, settled=False), mask_of(list(self._begins)), now)
            self._judge_past(wall_ns)
        if self.stage is Stage.ANNOUNCING:
            if self._is_unheard(wall_ns):
                self._begin_life(wall_ns)
            self._ask(Begin(*self._life, settled=True), self._noted(), now)
            self._judge_noted()
        if self.stage is Stage.LEARNING:
            self._learn(now)
        if self.stage is Stage.WHOLE and self.is_unnoted:
            self._ask(Begin(*self._life, settled=True), self._noted(), now)

    def _ask(self, question: Begin, but: int, now: float) -> None:
        self.outgoing += self._inquiry.ask(question, [s for s in self._others if not but >> s & 1], now)

    def told(self, server: int, number: int, reply: BeginReply | RecallReply, now: float, wall_ns: int) -> None:
        """Another server's reply."""
        if isinstance(reply, RecallReply):
            self.learning.told(server, number, reply)
        elif self._inquiry.expects(server, number):
            self._begins[server] = reply
            self._hear_of_all(server, reply, now, wall_ns)
            if self.stage is not Stage.ASKING and _said_of(self._server, reply).number >= self._life.number:
                self._hosts |= 1 << server
            if self.stage is Stage.ANNOUNCING:
                self._require_latest_start()
        self._see_noted()
        self.tick(now, wall_ns)

    def fetched(self, obj: int, version: LogicalTimestamp, now: float, wall_ns: int) -> None:
        """A version that :class:`Learning` wanted has come, or nobody has it any more."""
        self.learning.fetched(obj, version)
        self.tick(now, wall_ns)

    def renewed(self, server: int) -> None:
        """Another server lives another life: what it has said in this one is void.

        Or this one does: enough have heard in the end of one that it had begun, and given up before it served anybody.
        It goes on under that number, once a quorum knows: whoever loses its disk has to hear of every life in which it
        may have said something.
        """
        if server == self._server:
            number = self._lives.numbers()[server]
            if self.stage is not Stage.ASKING and number > self._life.number:
                self._announce(number)
            return
        self._hosts &= ~(1 << server)
        self._begins.pop(server, None)
        self._inquiry.forget(server)
        self.learning.forget(server)
        self._see_noted()

    def _is_unheard(self, wall_ns: int) -> bool:
        """Whether this life began when the clock was wrong, or nobody there: nobody takes it for a new one now."""
        number = self._life.number
        has_just_begun = abs(wall_ns // 1000 - number) <= 2 * LIFE_STEP  # others' clocks may be ahead by all they may
        if number == 0 or self._quorums.exceeds_malevolent(self._hosts) or has_just_begun:
            return False
        known = max(self._latest_known(self._server).number, self._lives.numbers()[self._server])
        if known >= number or life_after(known, wall_ns) == number:  # it is being noted, or will be heard
            return False
        return self._quorums.contains_quorum(mask_of([self._server, *self._begins]))

    # ---- asking what the others know

    def _hear_of_all(self, server: int, reply: BeginReply, now: float, wall_ns: int) -> None:
        """Which lives there are: what a server says of itself, or more have noted of it than can lie."""
        for other, life in enumerate(reply.lives[: self._quorums.n]):
            if other == server:
                self._lives.hear_from(other, Life(*life), now, wall_ns)
            self._lives.note(other, self._latest_known(other))

    def _judge_past(self, wall_ns: int) -> None:
        if not self._quorums.contains_quorum(mask_of([self._server, *self._begins])):
            return
        known = self._latest_known(self._server)
        is_older = self._quorums.exceeds_malevolent(mask_of([s for s, said in self._begins.items() if said.is_older]))
        if is_older or (self._life == UNKNOWN and not self._is_empty):
            self._lives.note_younger()
        if not self._is_empty:
            if not self._is_mine:
                raise Outdated("the data is another server's")
            if self._quorums.exceeds_malevolent(mask_of([s for s in self._begins if self._is_news(self._said(s))])):
                raise Outdated(_OLDER)
            self._announce(self._life.number)
        elif known > UNKNOWN or is_older or self._succeeds_another():
            self._recover_from_loss(wall_ns)
        else:
            self._announce(0)

    def _require_latest_start(self) -> None:
        """Those that were too slow to be asked at first may show that the data is a copy."""
        number, count = self._life.number, count_of(self._life.start)
        later = [s for s in self._begins if self._said(s).number == number and count_of(self._said(s).start) > count]
        if self._quorums.exceeds_malevolent(mask_of(later)):
            raise Outdated(_OLDER)

    def _succeeds_another(self) -> bool:
        """Whether the driver knows of a past, and anything can be established: in a new cluster nobody could learn."""
        holders = mask_of([server for server, said in self._begins.items() if said.has_objects])
        return self._store.note(HAS_PAST) != b"" and self._quorums.exceeds_malevolent(holders)

    def _recover_from_loss(self, wall_ns: int) -> None:
        """The disk is empty, but this server has a past: begin another life and learn everything anew."""
        self.learning.learnt_to = 0
        self._begin_life(wall_ns)

    def _said(self, teller: int) -> Life:
        """What another server has said of this one."""
        return _said_of(self._server, self._begins[teller])

    def _is_news(self, known: Life) -> bool:
        """Whether somebody knows of a life or start that the data does not know of, and that is no earlier one."""
        if known.number != self._life.number:
            return known.number > self._life.number
        is_later = known.start > self._life.start
        return is_later or (
            known.start > self._starts[0] and is_told_apart(known.start) and known.start not in self._starts
        )

    def _latest_known(self, server: int) -> Life:
        """The latest life and start of a server that more than can lie know of."""
        known = {teller: _said_of(server, said) for teller, said in self._begins.items()}
        teller = completing(self._quorums.exceeds_malevolent, sorted(known, key=lambda s: known[s], reverse=True))
        if teller is None:
            return UNKNOWN
        latest = known[teller]
        if self._quorums.exceeds_malevolent(mask_of([s for s, life in known.items() if life == latest])):
            return latest
        return Life(latest.number, count_of(latest.start) << MARK_BITS)  # a liar may have said the rest

    def _begin_life(self, wall_ns: int) -> None:
        """Begin a later life than any that is known of this server."""
        known = max(self._latest_known(self._server).number, self._lives.numbers()[self._server])
        self._announce(life_after(known, wall_ns))

    def _announce(self, number: int) -> None:
        """Serve nobody before a quorum has noted that this server starts in this life."""
        self._is_empty = False
        self.stage = Stage.ANNOUNCING
        number = max(number, self._lives.numbers()[self._server])
        if self._has_served or number != self._life.number or self._life == UNKNOWN:
            self._start_in(number)
            self._has_served = False
        self._have_noted()

    def _start_in(self, number: int) -> None:
        """Count one more start in a life: more than this server has counted, or others with another disk of its."""
        if number != self._life.number:
            self._starts, self._hosts = [], 0
        latest = max(self._starts, default=0)
        said = [life.start for life in map(self._said, self._begins) if life.number == number]
        said = [start for start in said if count_of(start) < count_of(latest) + _AHEAD_MAX]
        start = start_after(max([latest, *said]), self._now)
        self._starts = [*self._starts, start][-_STARTS_KEPT:]
        self._life = Life(number, start)

    def _have_noted(self) -> None:
        """Have the others note the present life and start."""
        self._note()
        self._inquiry.begin_anew()
        self._begins.clear()
        self._lives.hear(self._server, self._life)
        self._see_noted()

    def _noted(self) -> int:
        """The other servers that have taken note of this life and start, or know of a later life."""
        number = self._life.number
        return mask_of([s for s in self._begins if self._said(s) == self._life or self._said(s).number > number])

    def _see_noted(self) -> None:
        self.is_unnoted = not self._quorums.contains_quorum(self._noted() | 1 << self._server)
        self._is_overdue = self._is_overdue and self.is_unnoted

    def _judge_noted(self) -> None:
        """Go on when a quorum has taken note of this server's life.

        Where there is something to learn, a quorum of the others alone must know the life, if not the start: it is they
        who then show what they had accepted before.
        """
        has_learnt = self.learning.learnt_to == WHOLE
        if self.is_unnoted or not (has_learnt or self._quorums.contains_quorum(self._hosts)):
            return
        self.stage = Stage.WHOLE if has_learnt else Stage.LEARNING
        self._has_served = True
        self._note()

    # ---- while it serves

    def mark_time(self, has_accepted: bool, now: float) -> None:
        """Have the others know, if anything was accepted since this was last called, that data from before is old.

        A server that cannot tell a quorum serves on: else a broken link would count as a fault of its own.
        """
        self._now = now
        if self.stage < Stage.LEARNING:
            return
        self._is_ahead = self._is_ahead or has_accepted
        self._is_overdue = self.is_unnoted
        if self._is_ahead and self._quorums.exceeds_malevolent(self._noted()):
            self._is_ahead = False
            self._start_in(self._life.number)
            self._have_noted()
        if self.is_unnoted:
            self._ask(Begin(*self._life, settled=True), self._noted(), now)

    def _learn(self, now: float) -> None:
        late = [server for server in self._others if not self._hosts >> server & 1]
        self.outgoing += self._inquiry.ask(Begin(*self._life, settled=True), late, now, _LATE_S)
        self.learning.go_on(self._hosts, now)
        if self.learning.learnt_to == WHOLE:
            self.stage = Stage.WHOLE
        if self.learning.is_worth_noting():
            self._note()
        self.outgoing += self.learning.outgoing
        self.learning.outgoing.clear()

    def _note(self) -> None:
        learning = self.learning
        state = (*self._life, learning.learnt_to, list(learning.unsettled), learning.learnt)
        self._store.set_note(_OWN, msgpack.packb(state))
        learning.noted()
        self._store.set_note(_STARTS, msgpack.packb((self._server, self._has_served, self._starts)))


def has_objects(store: StoreView) -> bool:
    """Whether a store holds any history."""
    return len(store.histories(0, 1)[0]) > 0


def is_unused(store: StoreView) -> bool:
    """Whether no replica has begun a life with a store, or accepted anything."""
    return store.note(_OWN) == b"" and not has_objects(store)


def _said_of(server: int, said: BeginReply) -> Life:
    return Life(*said.lives[server]) if server < len(said.lives) else UNKNOWN


def _read(store: StoreView) -> tuple[Life, int, list[int], int]:
    """What an earlier process has noted."""
    noted = store.note(_OWN)
    if not noted:
        return UNKNOWN, WHOLE, [], 0
    try:
        number, start, learnt_to, unsettled, learnt = msgpack.unpackb(noted)
        return Life(number, start), learnt_to, list(unsettled), learnt
    except (ValueError, TypeError, struct.error, msgpack.UnpackException) as error:
        raise DataLost(_DAMAGED) from error


def _read_starts(store: StoreView, server: int, latest: int) -> tuple[bool, bool, list[int]]:
    """Whether the data is this server's, whether it has served anybody since it last started, and its last starts."""
    noted = store.note(_STARTS)
    if not noted:
        return True, True, [latest]
    try:
        owner, has_served, starts = msgpack.unpackb(noted)
        return owner == server, bool(has_served), [int(start) for start in starts] or [latest]
    except (ValueError, TypeError, struct.error, msgpack.UnpackException) as error:
        raise DataLost(_DAMAGED) from error
