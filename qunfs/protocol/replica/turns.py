"""Whose turn it is on an object that several clients contend for.

Contention has no end of its own in Query/Update: whoever goes on putting barriers on an object keeps everybody else
from it.  So once a client says that it does not get on, the object goes by turns for a while, and replicas enforce it.
"""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final

SLOT_S: Final = 0.08
"""Some round trips within a site, and one or two between sites."""
_PLACES: Final = 16
"""Slots of a round; up to so many contenders are each first at least once."""
_LAST_S: Final = 10.0
"""How long an object goes by turns after a client has asked for that."""
_IDLE_S: Final = 0.15
"""A client that has been silent for this long keeps nobody waiting."""
_PRESENT_S: Final = 1.5
"""How long a client that was put off counts as waiting; it asks again after a second."""
_TOLD_MAX: Final = 16
"""How often in a round a client is told when its turn will be; one that waits needs two or three times."""
_OBJECTS_MAX: Final = 256
"""Objects that go by turns at one client's request.  Each counts for the last client that asked within this limit."""


class _Contest:
    """An object that goes by turns: which place holds it, and when each contender last asked."""

    __slots__ = ("asker", "ends", "heard", "place", "present", "round")

    def __init__(self, asker: int) -> None:
        self.asker = asker
        self.ends = 0.0
        self.round, self.place, self.heard = -1, (0, 0), 0.0
        self.present: dict[int, float] = {}

    def hold(self, turn: int, place: tuple[int, int], time: float) -> None:
        """The client in this place of the round takes its turn."""
        self.round, self.place, self.heard = turn, place, time

    def is_held(self, turn: int, time: float) -> bool:
        """A turn lasts no longer than its round, and ends early if its client falls silent."""
        return self.round == turn and time - self.heard < _IDLE_S

    def note(self, client: int, time: float) -> None:
        """A client has asked."""
        if client not in self.present and len(self.present) >= _PLACES:
            self.present = {other: at for other, at in self.present.items() if time - at < _PRESENT_S}
        if client in self.present or len(self.present) < 2 * _PLACES:
            self.present[client] = time


class Turns:
    """Whose turn it is on objects that clients contend for; times are those of the common clock, in seconds.

    In each round every client has a place, which all replicas compute alike from round and client, and nobody can do
    anything about.  A slot is that of the client in its place, or in the next one that somebody asks from: so turns are
    as much longer as there are fewer contenders, and whom only some replicas know takes nothing but its own turn.
    """

    def __init__(self) -> None:
        self.contests: dict[int, _Contest] = {}
        """By object; empty unless clients contend for any."""
        self._asked: Counter[int] = Counter()
        self._told: dict[tuple[int, int], tuple[int, int]] = {}
        """By client and object the last round in which it was put off, and how often."""

    def begin(self, client: int, objects: Sequence[int], time: float) -> None:
        """A client makes no progress on some objects: have them go by turns for a while."""
        for obj in objects:
            contest = self.contests.get(obj)
            if contest is None or contest.asker != client:
                if not self._may_ask_for_more(client):
                    continue
                self._asked[client] += 1
                if contest is None:
                    contest = self.contests[obj] = _Contest(client)
                else:
                    self._asked[contest.asker] -= 1
                    contest.asker = client
            contest.ends = time + _LAST_S

    def _may_ask_for_more(self, client: int) -> bool:
        """Each contest takes memory, so one client may begin only so many."""
        return self._asked[client] < _OBJECTS_MAX

    def wait(self, client: int, objects: Sequence[int], time: float) -> float:
        """How long a client has to wait for its turn; 0 when it may go on, and takes it."""
        contests = [self.contests[obj] for obj in objects if obj in self.contests]
        if not contests:
            return 0.0
        slots = int(time / SLOT_S)
        turn, slot = divmod(slots, _PLACES)
        place = _place(turn, client)
        for contest in contests:
            contest.note(client, time)
        for contest in contests:
            if contest.is_held(turn, time) and _distance(contest.place, slot) < _distance(place, slot):
                rivals = {c for each in contests for c, at in each.present.items() if time - at < _PRESENT_S}
                return _next_turn(client, rivals, slots) * SLOT_S - time
        for contest in contests:
            contest.hold(turn, place, time)
        return 0.0

    def told(self, client: int, objects: Sequence[int], time: float) -> None:
        """A client has been told that it is not its turn."""
        turn = _round(time)
        key = self._key(client, objects)
        last, times = self._told.get(key, (turn, 0))
        self._told[key] = turn, (times if last == turn else 0) + 1

    def is_deaf(self, client: int, objects: Sequence[int], time: float) -> bool:
        """Whether a client has been told so often in this round that answering it is work for nothing."""
        last, times = self._told.get(self._key(client, objects), (0, 0))
        return times >= _TOLD_MAX and last == _round(time)

    def _key(self, client: int, objects: Sequence[int]) -> tuple[int, int]:
        """Each object counts for itself: a busy client may have updates of many under way."""
        return client, next((obj for obj in objects if obj in self.contests), 0)

    def end(self, time: float) -> None:
        """Forget the objects that nobody has asked turns for lately."""
        for obj in [obj for obj, contest in self.contests.items() if contest.ends < time]:
            self._asked[self.contests.pop(obj).asker] -= 1
        if self._told:
            self._told = {key: told for key, told in self._told.items() if key[1] in self.contests}


def _round(time: float) -> int:
    return int(time / SLOT_S) // _PLACES


def _next_turn(client: int, rivals: set[int], now: int) -> int:
    """The first slot that is the client's even if all rivals want it; coming back earlier would be in vain."""
    for slots in range(now + 1, now + 2 * _PLACES):
        turn, slot = divmod(slots, _PLACES)
        own = _distance(_place(turn, client), slot)
        if all(own <= _distance(_place(turn, rival), slot) for rival in rivals):
            return slots
    return now + _PLACES


def _distance(place: tuple[int, int], slot: int) -> tuple[int, int]:
    """How many slots later it is a place's own."""
    return (place[0] - slot) % _PLACES, place[1]


@lru_cache(maxsize=1_024)
def _place(turn: int, client: int) -> tuple[int, int]:
    """A client's place in a round, on all objects, or nobody might be first on all of an update's; and its lot.

    Clients whose numbers are next to each other, as in a cluster file, have different places, others mostly; the lot
    decides between those with the same.
    """
    drawn = blake2b(b"%d" % turn, digest_size=_PLACES).digest()
    places = sorted(range(_PLACES), key=drawn.__getitem__)
    shift = blake2b(b"%d %d" % (turn, client // _PLACES), digest_size=1).digest()[0]
    lot = blake2b(b"%d %d" % (turn, client), digest_size=8).digest()
    return places[(client + shift) % _PLACES], int.from_bytes(lot, "big")
