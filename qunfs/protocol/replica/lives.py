"""Which life each server lives.  One that has lost what it knew begins another: what it said before binds nobody.

The MACs of histories bind the lives of all servers that their issuer knows of (:mod:`authenticator`).  So nobody takes
what a server has forgotten together with what others show since they know that.

Either all correct servers note a life or none does.  Else a liar could tell one of them of a new life, and clients, who
believe in it when more tell of it than can lie, would not listen to that one any more.  So servers tell each other what
they have *heard*, from the server itself or from more than can lie, and *note* what a repairable set of the others has
heard, as in Bracha's reliable broadcast.
"""

import operator
import struct
from collections.abc import Sequence
from typing import Final

from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import LivesReply
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica.life_numbers import LIFE_STEP, UNKNOWN, Life, count_of, is_of_now
from qunfs.protocol.store.interface import StoreView

_LIFE: Final = struct.Struct(">QQ")
WANTS_REPLY: Final = 1
"""The number of a LivesReply whose receiver is to answer with the lives that it has heard of."""
_YOUNGER: Final = b"lives are younger"
_TELL_AGAIN_S: Final = 1.0


class Lives:
    """What one server has noted of the others.  ``outgoing`` is drained by the replica after every call."""

    def __init__(self, server: int, quorums: QuorumSystem, store: StoreView, authenticator: Authenticator) -> None:
        self._server, self._quorums, self._store, self._authenticator = server, quorums, store, authenticator
        self.are_younger: bool = store.note(_YOUNGER) != b""
        """Whether the data is from before lives were noted."""
        self.are_new = False
        """Whether some life has begun that this server does not go by yet."""
        self.renewed: list[int] = []
        """The servers whose life has begun since this was last emptied."""
        self._known = [_read(store, _name(other)) for other in range(quorums.n)]
        self._heard = [_read(store, _heard(other)) for other in range(quorums.n)]
        """What each server says of itself, or more than can lie have heard; never earlier than what is known."""
        self._told: dict[int, tuple[int, ...]] = {}
        """By server the lives that it has heard of."""
        self.are_untold = any(life.number for life in self._heard)
        """Whether some server may not have heard of all lives."""
        self._tell_at = 0.0
        self._other_time: dict[int, float] = {}
        """By server when a life of its was last heard of that has not just begun: others have known it for long, or the
        clock was wrong.
        """
        self._wall_ns = 0
        self.outgoing: list[tuple[int, bytes]] = []
        authenticator.begin_lives(self.numbers())

    def note_younger(self) -> None:
        """Some data predates the noting of lives, so even a server that nobody knows of may have lost some."""
        self.are_younger = True
        self._store.set_note(_YOUNGER, b"1")

    def note(self, server: int, life: Life) -> None:
        """Take note of a life that enough have heard of, or of a later start in it."""
        if life > self._known[server]:
            self._go_by(server, life)

    def _go_by(self, server: int, life: Life) -> None:
        before = self._known[server]
        self._known[server] = life
        self._store.set_note(_name(server), _LIFE.pack(*life), can_wait=_can_wait(before, life))
        if life.number > before.number:
            self.are_new = True
            self.forget(server)
            self.renewed.append(server)
            if self._hear(server, life):
                self._tell_all()

    def hear(self, server: int, life: Life) -> None:
        """A server says which life it lives, or more say so than can lie."""
        known = self._known[server]
        if life.number == known.number and count_of(life.start) == count_of(known.start) and life != known:
            self._go_by(server, life)  # it has another disk than that on which it had last started as often
        elif life.number <= known.number:
            self.note(server, life)
        elif self._hear(server, life):
            self._tell_all()
            self._settle(server)

    def _hear(self, server: int, life: Life) -> bool:
        """Whether that is a life that this server had not heard of."""
        before = self._heard[server]
        if life > before:
            self._heard[server] = life
            self._store.set_note(_heard(server), _LIFE.pack(*life), can_wait=life.number == before.number)
        return life.number > before.number

    def hear_from(self, server: int, life: Life, now: float, wall_ns: int) -> None:
        """Another server says which life it lives.  What no correct one says yet is not heard."""
        self._wall_ns = wall_ns
        if life.number > self._heard[server].number and not is_of_now(life.number, wall_ns):
            is_next = 0 < life.number - self._known[server].number <= LIFE_STEP and life.number % LIFE_STEP == 0
            if not is_next or not self._may_hear(server, life.number, now):
                return
        self.hear(server, life)

    def _may_hear(self, server: int, number: int, now: float) -> bool:
        """Whether a server can have a life of this number: one of another time than now counts every ten seconds."""
        if is_of_now(number, self._wall_ns):
            return True
        if now < self._other_time.get(server, -LIFE_STEP) + LIFE_STEP * 1e-6:
            return False
        self._other_time[server] = now
        return True

    def _may_hear_of(self, server: int, number: int, now: float) -> bool:
        """The same for a life of which a correct server has told: by its clock it may have just begun."""
        if not is_of_now(number, self._wall_ns, clocks=2):
            return self._may_hear(server, number, now)
        if not is_of_now(number, self._wall_ns):
            self._other_time[server] = now
        return True

    # ---- telling each other

    def tick(self, now: float) -> None:
        """Tell those again who may not have heard."""
        if now >= self._tell_at:
            self._tell_at = now + _TELL_AGAIN_S
            unaware = self._unaware()
            self.are_untold = unaware != []
            self._tell(unaware)

    def told(self, teller: int, wants_reply: bool, numbers: tuple[int, ...], now: float, wall_ns: int) -> None:
        """Another server tells which lives it has heard of."""
        if len(numbers) != self._quorums.n:
            raise MalformedMessage("not the lives of all servers")
        self._told[teller], self._wall_ns = numbers, wall_ns
        if wants_reply:
            self._tell([teller], wants_reply=False)
        for server, number in enumerate(numbers):
            if number > self._heard[server].number:
                for latest in sorted({told[server] for told in self._told.values()}, reverse=True):
                    if latest <= self._heard[server].number:
                        break
                    is_credible = self._quorums.exceeds_malevolent(self._who_heard(server, latest))
                    if is_credible and self._may_hear_of(server, latest, now):
                        self.hear(server, Life(latest, 0))
            if number > self._known[server].number:
                self._settle(server)
        self.are_untold = self._unaware() != []

    def _lives_told(self, server: int) -> list[int]:
        """The lives of a server of which others have told, and that may be noted.

        When some have heard of a late one, a liar could name any number below that, one by one.  So only those count
        that have begun lately, of which there are few, or that more tell of alike than can lie.
        """
        tellers: dict[int, int] = {}
        for teller, told in self._told.items():
            tellers[told[server]] = tellers.get(told[server], 0) | 1 << teller
        exceeds = self._quorums.exceeds_malevolent
        return [number for number, some in tellers.items() if is_of_now(number, self._wall_ns) or exceeds(some)]

    def forget(self, server: int) -> None:
        """Another process, perhaps somebody else's, has taken a server's place: what was told by it does not count."""
        self._told.pop(server, None)
        self.are_untold = True

    def _tell_all(self) -> None:
        self.are_untold = True
        self._tell([other for other in range(self._quorums.n) if other != self._server])

    def _tell(self, servers: Sequence[int], wants_reply: bool = True) -> None:
        payload = LivesReply(_numbers(self._heard)).pack(WANTS_REPLY if wants_reply else 0)
        self.outgoing += [(server, payload) for server in servers]

    def _unaware(self) -> list[int]:
        """The servers that have not told that they have heard of all that this one has."""
        heard, nothing = _numbers(self._heard), (0,) * self._quorums.n
        others = [other for other in range(self._quorums.n) if other != self._server]
        return [other for other in others if any(map(operator.lt, self._told.get(other, nothing), heard))]

    def _who_heard(self, server: int, number: int) -> int:
        others = [other for other, told in self._told.items() if told[server] >= number]
        return mask_of([self._server, *others] if self._heard[server].number >= number else others)

    def _settle(self, server: int) -> None:
        """Note the latest life of a server that a repairable set of the others has heard of.

        More of these are correct than can lie, so that all others hear of it and note it as well.  The server itself
        does not count: it forgets that life if it gets back the disk that it had before.
        """
        heard = self._heard[server]
        for number in sorted({heard.number, *self._lives_told(server)}, reverse=True):
            if number <= self._known[server].number:
                return
            if self._quorums.contains_repairable(self._who_heard(server, number) & ~(1 << server)):
                # a start that was heard with it may be a predecessor's: the owner asks again, and tells its own
                self.note(server, heard if server == self._server and heard.number == number else Life(number, 0))
                return

    # ---- what is known

    def go_by_all(self) -> None:
        """Issue and take MACs by all lives that are known."""
        self.are_new = False
        self._authenticator.begin_lives(self.numbers())

    def all(self) -> tuple[tuple[int, int], ...]:
        """What is known of every server."""
        return tuple([(life.number, life.start) for life in self._known])

    def numbers(self) -> tuple[int, ...]:
        """That of every server's life."""
        return _numbers(self._known)


def _can_wait(before: Life, life: Life) -> bool:
    """A server's first start and each new life must be durable at once; a later start need not be."""
    return life.number <= before.number and before != UNKNOWN


def _numbers(lives: Sequence[Life]) -> tuple[int, ...]:
    return tuple([life.number for life in lives])


def _read(store: StoreView, name: bytes) -> Life:
    noted = store.note(name)
    return Life(*_LIFE.unpack(noted)) if len(noted) == _LIFE.size else UNKNOWN


def _name(server: int) -> bytes:
    return b"life %d" % server


def _heard(server: int) -> bytes:
    return b"heard of life %d" % server
