"""Schedules in which clocks, liars and what is kept for others have servers stay away, or lose what they had.

Each fails on the code that it was found in.  No more servers are faulty than may be, and clocks are no further apart
than they may be, where nothing else is said.
"""

from collections.abc import Callable
from dataclasses import replace

from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.history import ZERO_TIMESTAMP, Kind
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Begin, BeginReply, LivesReply, Sync, Type, pack_update, pack_update_body
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import servers_of
from qunfs.protocol.replica.life_numbers import LIFE_STEP, count_of
from qunfs.protocol.replica.state_machine import Origin
from tests.adversaries.forgetting import Forgetting, without
from tests.protocol.scripted import A

METHOD = Kind.METHOD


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


# ---- what was stored


def test_what_is_kept_for_others_is_there_after_a_restart() -> None:
    """Server 0 lacks an update of A, and fetches what it changes against the version that 0 has.  That takes a moment,
    in which A is updated 45 times.  The old version would be gone by then, and what was fetched of no use; but somebody
    else, here a liar, has begun to fetch the old one from 0, which keeps it for that, and builds on it.  When 0 starts
    again, it makes the same calls without keeping anything for anybody: the log does not fit, and A is damaged for
    good.
    """
    stage = Forgetting([A], b=1, t=1)
    for _ in range(3):
        stage.do(METHOD, [A], range(5), range(6))
    old = stage.stores[0].history(A).head.src
    stage.do(METHOD, [A], range(5), range(1, 6))
    update = stage.ask(METHOD, [stage.shown(A, range(1, 6))])
    ((history, mask),) = update.views[0].groups
    macs = [column(stage.authenticators[issuer].tags(A, history).vector, 0) for issuer in servers_of(mask)]
    asked = stage._step(0, Origin(False, 1, 1), pack_update(7, pack_update_body(update), b"".join(macs)))
    late = [
        (send.server, reply.payload)
        for send in asked
        for reply in stage._step(send.server, Origin(True, 0, 0), send.payload)
    ]
    stage.replicas[0].limits = replace(DEFAULT_LIMITS, sync_chunk_bytes=1)
    stage._step(0, Origin(True, 5, 0), Sync(A, ZERO_TIMESTAMP, old, b"", whole=True).pack(1))
    stage.do(METHOD, [A], range(1, 6), range(1, 6))
    for _ in range(45):
        stage.do(METHOD, [A], range(1, 6), range(6))
    for server, payload in late:
        stage._step(0, Origin(True, server, 0), payload)
    history = stage.stores[0].history(A)
    stage.start(0)
    assert stage.stores[0].damaged == set()
    assert stage.stores[0].history(A) == history


# ---- servers that never come back


def test_a_liar_does_not_stop_all_servers_with_one_message_to_each() -> None:
    """Six servers, one lies, and all clocks are the same.  The liar tells each of the others of a later life of its
    own, as early as that may be for a moment more.  Each goes by it, as if it had begun and left it, and serves nobody
    before others have noted it.  When they are told, a moment later, it is too long ago for them.  A server
    begins another life when nobody takes its own for a new one, but not if others had noted the one before: all wait
    for ever.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + LIFE_STEP
    stage.now = 99.98
    earliest = -(-(stage.wall_ns // 1000 - window_us) // LIFE_STEP) * LIFE_STEP
    for server in range(5):
        stage.post(5, server, LivesReply(tuple([earliest * (other == server) for other in range(6)])).pack(0))
    stage.go(0.1)
    stage.go(5.0, without(5))
    assert [stage.is_whole(server) for server in range(5)] == [True] * 5


def test_what_one_server_has_noted_is_not_too_long_ago_for_the_others() -> None:
    """Six servers, one lies, and the clock of 1 is a second behind.  The liar begins a life that is too long ago for
    all but 1, and tells 0 of a later one, and that it has heard of the first.  So three have heard of that, and 0 notes
    it.  The others hear of two different ones, each from one server, which may lie.  Clients and servers do not listen
    to 0 any more, and when the liar is silent, nobody has a quorum, for good.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.start(1, -1.0)
    stage.go(2.0)
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + LIFE_STEP
    stage.now = 100.5
    first = (stage.wall_ns // 1000 - window_us) // LIFE_STEP * LIFE_STEP
    said = {
        (0, Begin(first + LIFE_STEP, 1, settled=True).pack(1)),
        (1, Begin(first, 1, settled=True).pack(1)),
        (0, LivesReply((0, 0, 0, 0, 0, first)).pack(0)),
    }

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """Of server 5 only the lies."""
        return payload if sender != 5 or (receiver, payload) in said else None

    for server, payload in sorted(said):
        stage.post(5, server, payload)
    stage.go(0.1, mail)
    stage.post(5, 0, LivesReply((0, 0, 0, 0, 0, first)).pack(0))
    stage.go(20.0, mail)
    assert len({stage.replicas[server].greeting() for server in range(5)}) == 1
    stage.finish(stage.reader(range(5), A))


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
        if (sender, receiver, payload[0]) != (0, 8, Type.BEGIN_REPLY):
            return payload
        number, _ = parse_reply_untrusted(payload)
        assert replica._life is not None
        own = replica._life._life
        return BeginReply(False, ((0, 1),) * 8 + ((own.number, own.start),)).pack(number)

    stage.go(2.0, mail)
    replica.ahead_s = 0.0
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
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + LIFE_STEP
    served = 0
    for _ in range(3):
        latest = (stage.wall_ns // 1000 + 90_000_000 + window_us) // LIFE_STEP * LIFE_STEP
        stage.post(5, 3, LivesReply((0, 0, 0, latest, 0, 0)).pack(0))
        stage.go(2.0)
        served += stage.is_whole(3)
        stage.now += 59.0
    assert served == 3


# ---- what liars use up


def test_a_liar_begins_one_life_in_ten_seconds() -> None:
    """Six servers, one lies.  It has begun a life as late as there may be, and each server hears from it of the next
    one every ten seconds.  It tells them in turn: the word of one, with that of the liar, is enough for all the others.
    So all clients begin anew five times as often, and with 26 servers 25 times.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    said: set[bytes] = set()

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """Of server 5 only the lies."""
        return payload if sender != 5 or payload in said else None

    lives = [stage.replicas[server]._lives for server in range(5)]
    number, noted = stage.life(60), set()
    for second in range(60):
        if second > 0 and {known.numbers()[5] for known in lives} == {number}:
            number += LIFE_STEP
        begin, heard = Begin(number, 1, settled=True).pack(1), LivesReply((0, 0, 0, 0, 0, number)).pack(0)
        said |= {begin, heard}
        for server in range(5):
            if second == 0 or server == second % 5:
                stage.post(5, server, begin)
            stage.post(5, server, heard)
        stage.go(1.0, mail)
        noted.add(lives[0].numbers()[5])
    assert len(noted) <= 10


def test_a_liar_does_not_use_up_the_numbers_of_starts() -> None:
    """Six servers, one lies, and says to each that it knows of a start of its a thousand later than the last one, each
    time that they mark the time.  Messages have room for 2^31: eight months later no correct server can say any more
    that it starts, whether it has its disk or not, and all serve nobody.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        if sender != 5 or payload[0] != Type.BEGIN_REPLY:
            return payload
        number, _ = parse_reply_untrusted(payload)
        life = stage.replicas[receiver]._life
        assert life is not None
        return BeginReply(False, ((0, life._life.start + (1000 << 32)),) * 6).pack(number)

    for _ in range(20):
        stage.do(METHOD, [A], range(5), range(5))
        for server in range(5):
            stage.mark_time(server)
        stage.go(1.0, mail)
    life = stage.replicas[0]._life
    assert life is not None
    assert count_of(life._life.start) < 20 * 40, "so that they last for more than fifteen years"
