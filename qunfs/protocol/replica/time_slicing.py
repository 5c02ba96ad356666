"""Time slicing ("turns") of objects that several clients contend for.

Query/Update does not resolve contention by itself: a client that keeps writing barriers to an object locks out all
others.  So when a client reports that it makes no progress, the replicas share the object out in time slices for a
while.

Time is divided into *slots* of ``SLOT_S``, and ``_PLACES`` slots make a *round*.  In identifiers, ``turn`` is the
number of a round, ``place`` is a client's position in it, and a *contest* is the state of one time-sliced object.

A client's position in a round follows from its number and the round's.  Fixed positions would favour some clients.
Positions that depend on who contends would let a rival put the replicas out of step.  An update, or a read for a
repair, needs the turn on all its objects, and holds none while it waits.

With k rivals, a client has the object 1/(k+1) of the time, less about four round trips for each turn and the time to
ask again.  If only a cluster's first 15 clients contend, each waits less than two rounds.  That assumes a round trip of
at most 5 ms, so that a repair and an update fit into one slot.

Turns are slow: they serve about twelve clients a second, and a client's mounts share its time.  So they lower the
throughput if many occasional writers keep colliding.  A distant client sometimes misses its turn.  If its round trip is
longer than a slot, it needs several slots in a row, and beside many near clients it may have to wait until the turns
end.
"""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final

SLOT_S: Final = 0.08
"""Length of the shortest time slice on a contended object: several round trips in a site, or 1-2 between sites."""
_PLACES: Final = 16
"""Number of time slots in a round.  With up to this many contending clients, each is first once per round."""
_DURATION_S: Final = 10.0
"""Time for which an object stays time-sliced after a client requests it."""
_IDLE_S: Final = 0.15
"""Time of silence after which a client loses its time slice."""
_PRESENT_S: Final = 1.5
"""Time for which a deferred client still counts as a contender.  A waiting client retries within a second."""
_WAIT_REPLIES_MAX: Final = 16
"""Maximum number of "wait" replies to one client per round and object.  A correct client needs two or three."""
_OBJECTS_MAX: Final = 256
"""Maximum number of time-sliced objects per client.  Each is charged to its latest requester within this limit."""


class _TimeSlicedObject:
    """The state of one time-sliced object: its current holder, and when each contender last sent a request."""

    __slots__ = ("asker", "ends", "heard", "place", "present", "round")

    def __init__(self, asker: int) -> None:
        self.asker = asker
        """The client whose limit (``_OBJECTS_MAX``) this object counts against."""
        self.ends = 0.0
        self.round = -1
        self.place = (0, 0)
        self.heard = 0.0
        """The time of the holder's last request."""
        self.present: dict[int, float] = {}
        """Map from each contending client to the time of its last request."""

    def hold(self, turn: int, place: tuple[int, int], time: float) -> None:
        """Give the object to the client at position ``place`` in round ``turn``."""
        self.round = turn
        self.place = place
        self.heard = time

    def is_held(self, turn: int, time: float) -> bool:
        """Return whether a client holds the object.  A slice ends with its round, or when the client falls silent."""
        return self.round == turn and time - self.heard < _IDLE_S

    def note(self, client: int, time: float) -> None:
        """Record that a client is contending for the object."""
        if client not in self.present and len(self.present) >= _PLACES:
            self.present = {other: at for other, at in self.present.items() if time - at < _PRESENT_S}
        if client in self.present or len(self.present) < 2 * _PLACES:
            self.present[client] = time


class Turns:
    """The scheduler of time slices on contended objects.  Times are seconds of the synchronized clock.

    In each round, every client has a position that all replicas compute from the round and client numbers, so no client
    can influence it.  A slot belongs to the client at that position or, if that one is not asking, to the next one that
    is.  So slices are longer when there are fewer contenders, and a client that only some replicas know of takes only
    its own slice.
    """

    def __init__(self) -> None:
        self.contests: dict[int, _TimeSlicedObject] = {}
        """Map from each time-sliced object to its state.  It is empty unless clients are contending."""
        self.handovers = 0
        """Number of times that an object has gone to another client."""
        self._asked: Counter[int] = Counter()
        self._wait_replies: dict[tuple[int, int], tuple[int, int]] = {}
        """Map from (client, object) to the last round in which the client was deferred, and how often in that round."""

    def begin(self, client: int, objects: Sequence[int], time: float) -> None:
        """Start or extend time slicing on objects on which a client makes no progress."""
        for obj in objects:
            contest = self.contests.get(obj)
            if contest is None or contest.asker != client:
                if not self._may_ask_for_more(client):
                    continue
                self._asked[client] += 1
                if contest is None:
                    contest = self.contests[obj] = _TimeSlicedObject(client)
                else:
                    self._asked[contest.asker] -= 1
                    contest.asker = client
            contest.ends = time + _DURATION_S

    def _may_ask_for_more(self, client: int) -> bool:
        """Return whether a client may start time slicing on another object.  Each takes memory, so there is a limit."""
        return self._asked[client] < _OBJECTS_MAX

    def wait(self, client: int, objects: Sequence[int], time: float) -> float:
        """Return the seconds until the client's time slice, or give it the objects and return 0 if it may proceed."""
        if self.claim(client, objects, time):
            return 0.0
        contests = [self.contests[obj] for obj in objects if obj in self.contests]
        rivals = {c for each in contests for c, at in each.present.items() if time - at < _PRESENT_S}
        return _next_turn(client, rivals, int(time / SLOT_S)) * SLOT_S - time

    def claim(self, client: int, objects: Sequence[int], time: float) -> bool:
        """Give the client the objects if it is its turn, and return whether so."""
        contests = [self.contests[obj] for obj in objects if obj in self.contests]
        turn, slot = divmod(int(time / SLOT_S), _PLACES)
        place = _place(turn, client)
        for contest in contests:
            contest.note(client, time)
        for contest in contests:
            if contest.is_held(turn, time) and _distance(contest.place, slot) < _distance(place, slot):
                return False
        for contest in contests:
            self.handovers += contest.place != place
            contest.hold(turn, place, time)
        return True

    def count_wait_reply(self, client: int, objects: Sequence[int], time: float) -> None:
        """Count a "wait" reply that was sent to a client."""
        turn = _round(time)
        key = self._key(client, objects)
        last, times = self._wait_replies.get(key, (turn, 0))
        self._wait_replies[key] = turn, (times if last == turn else 0) + 1

    def is_ignoring_waits(self, client: int, objects: Sequence[int], time: float) -> bool:
        """Return whether a client was told to wait so often in this round that further replies would be wasted."""
        last, times = self._wait_replies.get(self._key(client, objects), (0, 0))
        return times >= _WAIT_REPLIES_MAX and last == _round(time)

    def _key(self, client: int, objects: Sequence[int]) -> tuple[int, int]:
        """Return the key for counting "wait" replies.  It is per object, as a busy client may update many at once."""
        return client, next((obj for obj in objects if obj in self.contests), 0)

    def end(self, time: float) -> None:
        """Stop time slicing the objects for which no client has requested it recently."""
        for obj in [obj for obj, contest in self.contests.items() if contest.ends < time]:
            self._asked[self.contests.pop(obj).asker] -= 1
        if self._wait_replies:
            self._wait_replies = {key: count for key, count in self._wait_replies.items() if key[1] in self.contests}


def _round(time: float) -> int:
    return int(time / SLOT_S) // _PLACES


def _next_turn(client: int, rivals: set[int], now: int) -> int:
    """Return the first slot that the client wins even if all rivals want it.  An earlier retry would be wasted."""
    for slots in range(now + 1, now + 2 * _PLACES):
        turn, slot = divmod(slots, _PLACES)
        own = _distance(_place(turn, client), slot)
        if all(own <= _distance(_place(turn, rival), slot) for rival in rivals):
            return slots
    return now + _PLACES


def _distance(place: tuple[int, int], slot: int) -> tuple[int, int]:
    """Return a position's rank in ``slot``, lowest first: the slots until its own slot, then the tie-breaker."""
    return (place[0] - slot) % _PLACES, place[1]


@lru_cache(maxsize=1_024)
def _place(turn: int, client: int) -> tuple[int, int]:
    """Return a client's position in a round, and a pseudorandom tie-breaker.

    The position is the same on all objects.  Otherwise no client might be first on all objects of an update.  Clients
    with consecutive numbers, as in a cluster file, get different positions, and other clients usually do.
    """
    drawn = blake2b(b"%d" % turn, digest_size=_PLACES).digest()
    places = sorted(range(_PLACES), key=drawn.__getitem__)
    shift = blake2b(b"%d %d" % (turn, client // _PLACES), digest_size=1).digest()[0]
    lot = blake2b(b"%d %d" % (turn, client), digest_size=8).digest()
    return places[(client + shift) % _PLACES], int.from_bytes(lot, "big")
