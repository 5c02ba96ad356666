"""A server can always begin an incarnation that the others take for a new one (lost-data.md).

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from collections.abc import Callable

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    IncarnationsReply,
    StartupQuery,
    StartupReply,
    Type,
)
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.protocol.adversaries.forgetting import Forgetting, announces, heard_by_one, without
from tests.simulation.scripted import A

METHOD = Kind.METHOD
LAST_INCARNATION = (1 << 63) - 1
"""The greatest number that messages can have."""


def _begin(payload: bytes) -> StartupQuery:
    _, question = parse_to_server_untrusted(payload, 0)
    assert isinstance(question, StartupQuery)
    return question


def test_a_life_is_later_than_one_that_few_have_heard_of() -> None:
    """Six servers, one may be faulty: 3 tells only 0 of its new life, loses its disk again, and its clock is set back.

    If it began a life that is earlier than that one, server 0 would never take its word again.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.lose(3)

    def to_one_only(_sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if payload[0] == Type.STARTUP_QUERY and _begin(payload).settled and receiver else payload

    stage.go(1.0, to_one_only)
    stage.ahead_s = -100.0
    stage.lose(3)
    stage.go(2.0)
    assert stage.is_whole(3)


class Driven(Forgetting):
    """Who sends what no correct server sends is not listened to, as in a real server."""

    def __init__(self, b: int, t: int) -> None:
        self.refused: set[int] = set()
        super().__init__([A], b, t)

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        try:
            return super().step(server, origin, payload)
        except MalformedMessage:
            self.refused.add(origin.principal)
            return []


def test_who_takes_a_liar_s_place_can_begin_a_life() -> None:
    """Six servers, one lies, and begins the last life that there is a number for.  Whoever replaces it has to begin a
    later one: all others refuse that message, hold it for a liar's, and it never becomes whole.
    """
    stage = Driven(b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in range(5):
        stage.post(5, server, StartupQuery(LAST_INCARNATION, 1, settled=True).pack(1))
    stage.go(1.0)
    stage.lose(5)
    stage.go(5.0)
    assert stage.refused == set()
    assert stage.is_whole(5)


def test_a_liar_does_not_use_up_a_server_s_new_names() -> None:
    """Nine servers, one of two faulty ones lies: it has server 8 rename its new life nine times, for nothing.  Then the
    others hear from server 1 of a later one that 8 had begun with a clock that was ahead, and 8 renames it no more.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), range(9))
    stage.ahead_s = 100.0
    stage.lose(8)
    stage.go(0.5, heard_by_one(8, 1))
    stage.ahead_s = 0.0
    stage.lose(8)
    numbers = (0,) * 8 + (stage.replicas[1]._incarnations._heard[8].number,)
    latest = IncarnationsReply(numbers)

    def knows_better(sender: int, receiver: int, payload: bytes) -> bytes | None:
        if sender != 0 or payload[0] != Type.STARTUP_REPLY:
            return without(1)(sender, receiver, payload)
        number, _ = parse_reply_untrusted(payload)
        return StartupReply(False, ((0, 1),) * 8 + ((stage.replicas[8]._incarnations.numbers()[8] + 1, 1),)).pack(
            number
        )

    def agrees_with_1(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if sender != 0 or payload[0] not in (Type.STARTUP_REPLY, Type.INCARNATIONS_REPLY):
            return payload
        return latest.pack(0) if payload[0] == Type.INCARNATIONS_REPLY else None

    def not_to_8_yet(sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if {sender, receiver} == {1, 8} else agrees_with_1(sender, receiver, payload)

    stage.go(5.0, knows_better)
    for server in range(1, 8):
        stage.post(0, server, latest.pack(0))
    stage.go(3.0, not_to_8_yet)
    stage.go(20.0, agrees_with_1)
    assert stage.is_whole(8)


def test_a_server_becomes_whole_when_its_clock_has_been_set_right() -> None:
    """Six servers, one may be faulty: 5 gets a new disk, and starts with a clock that is two hours ahead, as one that
    was set to local time.  It is set right a moment later, but the others refuse to hear of the life that 5 has begun
    until their clocks have come near that: for 50 minutes, and for a year if the clock was a year ahead.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.ahead_s = 7200.0
    stage.lose(5)
    stage.go(0.3, lambda sender, _, payload: None if sender == 5 and announces(payload) else payload)
    stage.ahead_s = 0.0
    stage.go(60.0)
    assert stage.is_whole(5)


def test_a_liar_does_not_stop_all_servers_with_one_message_to_each() -> None:
    """Six servers, one lies, and all clocks are the same.  The liar tells each of the others of a later life of its
    own, as early as that may be for a moment more.  Each goes by it, as if it had begun and left it, and serves nobody
    before others have noted it.  When they are told, a moment later, it is too long ago for them.  A server
    begins another life when nobody takes its own for a new one, but not if others had noted the one before: all wait
    for ever.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + INCARNATION_STEP
    stage.now = 99.98
    earliest = -(-(stage.wall_ns // 1000 - window_us) // INCARNATION_STEP) * INCARNATION_STEP
    for server in range(5):
        stage.post(5, server, IncarnationsReply(tuple([earliest * (other == server) for other in range(6)])).pack(0))
    stage.go(0.1)
    stage.go(5.0, without(5))
    assert [stage.is_whole(server) for server in range(5)] == [True] * 5


def _go_slowly(stage: Forgetting, seconds: float, until: Callable[[], bool]) -> None:
    """Let time pass, where every message takes a tenth of a second."""
    sent: list[tuple[int, int, bytes]] = []
    due: list[tuple[int, int, bytes]] = []

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        message = (sender, receiver, payload)
        if message in due:
            due.remove(message)
            return payload
        sent.append(message)
        return None

    end = stage.now + seconds
    while stage.now < end and not until():
        due[:] = sent
        sent.clear()
        for message in due:
            stage.post(*message)
        stage.go(0.1, mail)


def test_who_has_a_life_of_a_time_to_come_can_begin_another() -> None:
    """Nobody lies.  All clocks were an hour ahead on the day when server 5 lost its disk, and are right since.  It
    loses its disk again, and begins the next life.  All hear of that; but before they say that they have noted it, 5
    finds that nobody has, and begins the one after, of which they may hear ten seconds later.  So it goes on for ever.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.ahead_s = 5000.0
    stage.lose(5)
    stage.go(3.0)
    assert stage.is_whole(5)
    stage.ahead_s = 0.0
    stage.now += 60.0
    stage.lose(5)
    _go_slowly(stage, 25.0, lambda: stage.is_whole(5))
    assert stage.is_whole(5)


def test_a_liar_does_not_hold_a_server_to_a_life_that_nobody_has_heard_of() -> None:
    """Nine servers, two may be faulty: 8 is a new machine in place of a lost one, and its clock is a year behind until
    it has been set.  So no correct server takes its life for a new one, and it would begin another as soon as its clock
    is right; but 0 lies, and says that it has noted the first one.  That is enough for 8 to stay with it for ever.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), range(9))
    stage.lose(8)
    replica = stage.start(8, -365 * 86400.0)

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """Server 0 has noted whatever 8 says."""
        if (sender, receiver, payload[0]) != (0, 8, Type.STARTUP_REPLY):
            return payload
        number, _ = parse_reply_untrusted(payload)
        assert replica._startup is not None
        own = replica._startup._incarnation
        return StartupReply(False, ((0, 1),) * 8 + ((own.number, own.start),)).pack(number)

    stage.go(2.0, mail)
    stage.skews[8] = 0.0
    stage.go(5.0, mail)
    assert stage.is_whole(8)


def test_a_liar_does_not_have_a_server_live_in_a_time_to_come() -> None:
    """Six servers, one lies.  The clock of 3 is a minute and a half ahead of the others, and may be ten.  Once a minute
    the liar tells 3 of a later life of its own, as late as 3 believes.  It goes by that at once; to the others it is of
    no time that there is, and they do not note it.  So 3 serves nobody as long as the liar likes.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.start(3, 90.0)
    stage.go(2.0)
    assert stage.is_whole(3)
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + INCARNATION_STEP
    served = 0
    for _ in range(3):
        latest = (stage.wall_ns // 1000 + 90_000_000 + window_us) // INCARNATION_STEP * INCARNATION_STEP
        stage.post(5, 3, IncarnationsReply((0, 0, 0, latest, 0, 0)).pack(0))
        stage.go(2.0)
        served += stage.is_whole(3)
        stage.now += 59.0
    assert served == 3


def test_a_liar_does_not_have_a_server_live_in_a_time_gone_by() -> None:
    """Six servers, one lies, and the clock of 3 is five minutes behind.  The liar tells 3 of a later life of its own
    that began ten minutes ago by the other clocks, and by that of 3 five minutes ago.  3 goes by it at once, and nobody
    else takes it for a new one: it serves nobody for five minutes, and with the liar silent nobody has a quorum.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.start(3, -300.0)
    stage.go(2.0)
    assert stage.is_whole(3)
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + INCARNATION_STEP
    early = (stage.wall_ns // 1000 - window_us) // INCARNATION_STEP * INCARNATION_STEP
    stage.post(5, 3, IncarnationsReply((0, 0, 0, early, 0, 0)).pack(0))
    stage.go(0.1)
    stage.go(20.0, without(5))
    assert stage.is_whole(3)


def test_a_server_with_a_slow_clock_does_not_stay_with_a_life_that_nobody_hears_of() -> None:
    """Nobody lies.  Server 5 has lost its disk, and its clock is 595 s behind.  The life that it begins is one that the
    others would take for a new one for a few seconds more, in which they do not hear of it.  By its own clock it has
    just begun: so 5 waits for ten minutes before it begins another.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.lose(5)
    stage.start(5, -595.0)
    stage.go(30.0, lambda sender, _, payload: None if sender == 5 and announces(payload) else payload)
    stage.go(60.0)
    assert stage.is_whole(5)
