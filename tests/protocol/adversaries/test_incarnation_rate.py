"""A liar uses up neither incarnations nor starts (docs/internals/lost-data.md, "Numbers of incarnations").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    IncarnationsReply,
    StartupQuery,
    StartupReply,
    Type,
)
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP, count_of
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import A

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER


def test_a_liar_begins_few_lives_also_by_replies() -> None:
    """Nine servers, one of two faulty ones lies, and server 8 learns anew, which may take for ever.  A reply to what 8
    has asked when it began can tell of any number of lives; 8 tells all others, who have clients ask anew each time.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), [2])
    stage.do(BARRIER, [A], range(7), range(7))
    stage.lose(8)
    numbers: list[int] = []

    def listen(sender: int, receiver: int, payload: bytes) -> bytes:
        if (sender, receiver, payload[0]) == (8, 0, Type.STARTUP_QUERY):
            numbers.append(number_untrusted(payload))
        return payload

    stage.go(2.0, listen)
    incarnations = stage.replicas[4]._incarnations
    noted = set()
    for incarnation in range(1, 101):
        of_all = (incarnation, *incarnations.numbers()[1:])
        stage.post(0, 8, StartupReply(False, tuple([(number, 1) for number in of_all])).pack(numbers[-1]))
        for server in range(1, 8):
            stage.post(0, server, IncarnationsReply(of_all).pack(0))
        stage.go(0.1)
        noted.add(incarnations.numbers()[0])
    assert len(noted) <= 25


def _begins_many_incarnations() -> tuple[Forgetting, set[int]]:
    """Six servers, one lies: it tells only 0 of a late life, and then all servers that it has heard of earlier ones.

    And which of them another server has noted.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.post(5, 0, StartupQuery(stage.incarnation(50), 1, settled=True).pack(1))
    stage.go(0.5)
    noted = set()
    for incarnation in range(100):
        of_all = (0, 0, 0, 0, 0, stage.incarnation(incarnation - 3000))
        for server in range(5):
            stage.post(5, server, IncarnationsReply(of_all).pack(0))
        stage.go(0.1, lambda _, receiver, payload: payload if receiver != 5 else None)
        noted.add(stage.replicas[1]._incarnations.numbers()[5])
    return stage, noted


def test_a_liar_begins_few_lives_also_when_one_server_has_heard_of_a_late_one() -> None:
    """A liar tells only server 0 of a late life, and then all that it has heard of earlier ones, one after the other.
    Two have heard of each, which is more than can lie, so that all note them, as many as the liar likes, and have all
    clients ask anew each time.
    """
    _, noted = _begins_many_incarnations()
    assert len(noted) <= 25


def test_who_takes_the_place_of_a_liar_with_many_lives_can_begin_another() -> None:
    """The same, and then the liar is replaced.  The others count all those lives, one for every five seconds, before
    they hear of another: for seven minutes after a hundred, and for months after as many as a liar can begin in an
    hour.
    """
    stage, _ = _begins_many_incarnations()
    stage.lose(5)
    stage.go(20.0)
    assert stage.is_whole(5)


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

    incarnations = [stage.replicas[server]._incarnations for server in range(5)]
    number = stage.incarnation(60)
    noted = set()
    for second in range(60):
        if second > 0 and {known.numbers()[5] for known in incarnations} == {number}:
            number += INCARNATION_STEP
        begin = StartupQuery(number, 1, settled=True).pack(1)
        heard = IncarnationsReply((0, 0, 0, 0, 0, number)).pack(0)
        said |= {begin, heard}
        for server in range(5):
            if second == 0 or server == second % 5:
                stage.post(5, server, begin)
            stage.post(5, server, heard)
        stage.go(1.0, mail)
        noted.add(incarnations[0].numbers()[5])
    assert len(noted) <= 10


def test_a_liar_does_not_use_up_the_numbers_of_starts() -> None:
    """Six servers, one lies, and says to each that it knows of a start of its a thousand later than the last one, each
    time that they mark the time.  Messages have room for 2^31: eight months later no correct server can say any more
    that it starts, whether it has its disk or not, and all serve nobody.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        if sender != 5 or payload[0] != Type.STARTUP_REPLY:
            return payload
        number, _ = parse_reply_untrusted(payload)
        incarnation = stage.replicas[receiver]._startup
        assert incarnation is not None
        return StartupReply(False, ((0, incarnation._incarnation.start + (1000 << 32)),) * 6).pack(number)

    for _ in range(20):
        stage.do(METHOD, [A], range(5), range(5))
        for server in range(5):
            stage.announce_start(server)
        stage.go(1.0, mail)
    incarnation = stage.replicas[0]._startup
    assert incarnation is not None
    assert count_of(incarnation._incarnation.start) < 20 * 40, "so that they last for more than fifteen years"
