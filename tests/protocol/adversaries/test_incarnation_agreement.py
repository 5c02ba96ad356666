"""Correct servers come to note the same incarnations (docs/internals/lost-data.md, "Incarnations").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

import pytest

from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    IncarnationsReply,
    StartupQuery,
    Status,
    Type,
)
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP, incarnation_after
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.forgetting import Forgetting, announces, cut, without
from tests.simulation.scripted import A, B
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER


def test_a_server_that_could_not_be_told_of_a_new_life_hears_of_it() -> None:
    """Seven servers, two may be faulty: 5 and 6 cannot reach each other when 6 begins a new life, and later can.

    Without that they would refuse each other's histories for good.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.lose(6)
    stage.go(13.0, cut(5, 6))
    assert stage.is_whole(6)
    stage.do(METHOD, [A], [0, 1, 2, 3, 6], [5])


def test_a_liar_that_tells_one_server_of_a_new_life_has_nobody_doubted() -> None:
    """Six servers, one lies, and is silent to clients: they need all others, also the one that it has told."""
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.post(5, 0, StartupQuery(stage.incarnation(), 1, settled=True).pack(1))
    stage.go(3.0)
    assert stage.finish(stage.reader(range(5), A)) <= 2


def test_a_server_that_is_not_told_of_a_new_life_does_not_go_by_the_old_one() -> None:
    """Seven servers, two may be faulty, none lies: 6 loses its disk, and 5 is cut off from servers, not from clients.

    Server 6 learns without 5.  Record k of {A, B} is then accepted by 0, 1 and 2.  A client shows server 5 these, its
    own, and what 6 has said in its old life: a quorum.  If k became a base there, that would be proof where none lies;
    and when all are back, k could be lost on A, which nobody else takes for proven, and be copied on B.
    """
    stage = Forgetting([A, B], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.do(METHOD, [B], range(5), range(7))
    both = stage.showing(METHOD, [stage.shown(A, range(5)), stage.shown(B, range(5))])
    stage.take(both, [5, 6])
    old = stage.held(A)[6]
    mac = column(stage.authenticators[6].tags(A, old).vector, 5)
    stage.lose(6)
    stage.go(2.0, lambda sender, receiver, payload: None if 5 in (sender, receiver) else payload)
    assert stage.is_whole(6)
    stage.take(both, [0, 1, 2])
    now = stage.held(A)
    on_both = stage.showing(METHOD, [stage.of(A, {0: now[0], 1: now[1], 2: now[2], 5: now[5], 6: old}, None)])
    reply = stage.reply_to(on_both, 5, {6: mac})
    assert reply is not None
    assert reply.status is Status.CULLED
    stage.go(2.0)
    stage.do(BARRIER, [A], [0, 1, 2, 3, 6], [5])


def test_a_liar_and_one_broken_link_do_not_stop_the_cluster() -> None:
    """Six servers, one lies; 0 and 1 cannot reach each other, and everything else is well.  The liar tells the other
    three of a new life, which they note; 0 and 1 lack each other's word for it and do not, so that no quorum takes the
    same MACs for as long as that link is broken.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in (2, 3, 4):
        stage.post(5, server, StartupQuery(stage.incarnation(), 1, settled=True).pack(1))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        from_liar = sender == 5 and payload[0] != Type.STARTUP_QUERY
        return None if from_liar else cut(0, 1)(sender, receiver, payload)

    stage.go(20.0, mail)
    stage.finish(stage.reader(range(5), A))


def test_what_a_liar_has_told_is_not_counted_when_it_is_one_no_more() -> None:
    """Six servers, one may be faulty: 5 lies, and tells 0 that 3 lives another life.  It is replaced by a server that
    is honest and learns all, and whose first word of lives to 0 is lost with a connection.  The next one that lies is
    4, and tells 0 the same: with what 5 had said that makes more than can lie, and 0 notes a life of which nobody else
    ever hears.  No client listens to it any more.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.post(5, 0, IncarnationsReply((0, 0, 0, stage.incarnation(), 0, 0)).pack(0))
    stage.go(0.2)
    stage.lose(5)

    def lost(sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if (sender, receiver, payload[0]) == (5, 0, Type.INCARNATIONS_REPLY) else payload

    stage.go(2.0, lost)
    assert stage.is_whole(5)
    last = stage.replicas[5]._incarnations.numbers()[5]
    stage.post(4, 0, IncarnationsReply((0, 0, 0, stage.incarnation(), 0, last)).pack(0))
    stage.go(20.0)
    assert len({replica._incarnations.numbers() for replica in stage.replicas.values()}) == 1


def test_a_liar_and_two_broken_links_do_not_stop_the_cluster() -> None:
    """Six servers, one lies; 0 cannot reach 1, nor 2 reach 3, and everything else is well.  The liar begins a life and
    says nothing more: only 4 hears from a quorum that they have heard of it.  It is alone in noting that for as long as
    the links are broken, and no quorum takes the same MACs.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in range(5):
        stage.post(5, server, StartupQuery(stage.incarnation(), 1, settled=True).pack(1))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        from_liar = sender == 5 and payload[0] != Type.STARTUP_QUERY
        return None if from_liar or {sender, receiver} in ({0, 1}, {2, 3}) else payload

    stage.go(20.0, mail)
    stage.finish(stage.reader(range(5), A))


def test_what_one_server_has_noted_is_noted_by_all_when_others_forget_that_they_have_heard_it() -> None:
    """Six servers, one may be faulty.  5 starts without its disk and begins a life: 0 and 1 hear of it, and 1, which is
    the first to hear that 0 has, notes it.  At once 5 has its disk again, and is whole before it hears from these; it
    does not know of that life.  Then 0 loses its own disk, with what it was about to tell the others, and learns all
    anew.  Now 1 tells everybody, and nobody else does: one may lie.  It takes nobody's MACs for good, and when 2 is
    down no client is served.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    disk = stage.rows[5]
    stage.put_back(5, MemoryRows())

    def two_hear(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """All that is said of lives is on its way yet, but what 5 tells 0 and 1, and 0 tells 1."""
        has_come = (sender, receiver) in ((5, 0), (5, 1), (0, 1))
        return payload if has_come or not announces(payload) else None

    stage.go(0.2, two_hear)
    stage.put_back(5, disk)
    stage.go(0.1, without(0))
    stage.lose(0)
    stage.go(20.0)
    assert all(stage.is_whole(server) for server in range(6))
    stage.finish(stage.reader([0, 1, 3, 4, 5], A))


def test_a_liar_does_not_keep_others_from_hearing_what_it_has_told_some() -> None:
    """Six servers, one lies, and everything else is well.  It has begun as many lives as it may at once; from then on
    each server hears of one every five seconds.  It tells 0 and 1 of a late one, which they note with its word for it,
    and the others of earlier ones, again and again.  These use up what they may hear, so that they never take the word
    of 0 and 1: no quorum takes the same MACs, and no client is served for as long as the liar likes.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    told: set[tuple[int, bytes]] = set()

    def tell(server: int, payload: bytes) -> None:
        told.add((server, payload))
        stage.post(5, server, payload)

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """Of server 5 only the lies."""
        return None if sender == 5 and (receiver, payload) not in told else payload

    for incarnation in range(20):
        for server in range(5):
            tell(server, StartupQuery(stage.incarnation(incarnation - 50), 1, settled=True).pack(1))
    stage.go(4.5, mail)
    client = stage.client()
    latest = stage.incarnation(55)
    for incarnation in range(20, 120):
        for server in range(5):
            tell(
                server,
                StartupQuery(latest if server < 2 else stage.incarnation(incarnation - 50), 1, settled=True).pack(1),
            )
        for server in range(2):
            tell(server, IncarnationsReply((0, 0, 0, 0, 0, latest)).pack(0))
        stage.go(0.1, mail)
        if incarnation == 40:
            client = stage.reader(range(5), A)
        stage.greet(client, range(5))
        client.tick(stage.now)
        stage.serve(client, range(5))
    assert client.completions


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
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + INCARNATION_STEP
    stage.now = 100.5
    first = (stage.wall_ns // 1000 - window_us) // INCARNATION_STEP * INCARNATION_STEP
    said = {
        (0, StartupQuery(first + INCARNATION_STEP, 1, settled=True).pack(1)),
        (1, StartupQuery(first, 1, settled=True).pack(1)),
        (0, IncarnationsReply((0, 0, 0, 0, 0, first)).pack(0)),
    }

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """Of server 5 only the lies."""
        return payload if sender != 5 or (receiver, payload) in said else None

    for server, payload in sorted(said):
        stage.post(5, server, payload)
    stage.go(0.1, mail)
    stage.post(5, 0, IncarnationsReply((0, 0, 0, 0, 0, first)).pack(0))
    stage.go(20.0, mail)
    assert len({stage.replicas[server].greeting() for server in range(5)}) == 1
    stage.finish(stage.reader(range(5), A))


class Teased(Forgetting):
    """Six servers, 5 lies, and has two of the others in turn hear of a new life of its.  What both have heard the
    other three must hear as well; but they have heard of so many that they may not, for up to five seconds.  As soon
    as they do there is the next one.
    """

    def __init__(self) -> None:
        self.said: set[bytes] = set()
        self.number = 0
        super().__init__([A], b=1, t=1)

    def mail(self, sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """The liar says nothing but what it has thought of."""
        return payload if sender != 5 or payload in self.said else None

    def tease(self) -> None:
        """Begin another life, if all servers agree on the present one."""
        if len({self.replicas[server].greeting() for server in range(5)}) > 1:
            return
        heard = {server: self.replicas[server]._incarnations._heard[5].number for server in (0, 1)}
        self.number = incarnation_after(max(*heard.values(), self.incarnation(-60)), 0)
        self._say(min(heard, key=heard.__getitem__), StartupQuery(self.number, 1, settled=True).pack(1))
        for server in heard:
            self._say(server, IncarnationsReply((0, 0, 0, 0, 0, self.number - INCARNATION_STEP)).pack(0))

    def _say(self, server: int, payload: bytes) -> None:
        self.said.add(payload)
        self.post(5, server, payload)


@pytest.mark.full
def test_a_liar_does_not_keep_correct_servers_apart() -> None:
    """Clients hear of a life from the two that have noted it, and do not listen to the other three: for 98 % of the
    time nobody has a quorum.
    """
    stage = Teased()
    told = dict.fromkeys(range(5), b"")
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(5), A)
    done = 0
    for step in range(350):
        stage.tease()
        stage.go(0.1, stage.mail)
        if step % 100 == 99:
            for server in range(5):
                stage.announce_start(server)
        for server in range(5):
            changes = stage.replicas[server].greeting()
            if changes != told[server]:
                told[server] = changes
                client.receive(server, changes, stage.now)
        client.tick(stage.now)
        stage.serve(client, range(5))
        if client.completions:
            client.completions.clear()
            done += step >= 150
            client.submit_query([Call("ledger.fetch", ((A, LEDGER),), pack(None), CREDENTIALS)], stage.now)
    assert done > 100, "of 200 for which there was time"


def test_a_liar_does_not_keep_servers_apart_whose_clocks_are_apart() -> None:
    """Six servers, one lies, and the clocks of 0 and 1 are 100 s ahead of the others.  The liar has begun a life as
    late as the others believe.  It tells 0 and 1 of the next one, which has just begun by their clocks, and both note
    it.  The others hear of it from these two; but by their clocks it is of another time, of which they take one life in
    ten seconds.  As soon as they have, the liar begins the next: nobody has a quorum any more, for as long as it likes.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in (0, 1):
        stage.start(server, 100.0)
        stage.go(2.0)
    said: set[bytes] = set()
    number = stage.incarnation(60)
    agreed = 0
    for step in range(400):
        if len({stage.replicas[server].greeting() for server in range(5)}) == 1:
            agreed += 1
            changes = StartupQuery(number, 1, settled=True).pack(1), IncarnationsReply((0, 0, 0, 0, 0, number)).pack(0)
            said.update(changes)
            for server in range(5) if step == 0 else (0, 1):
                for payload in changes:
                    stage.post(5, server, payload)
            number += INCARNATION_STEP
        stage.go(0.1, lambda sender, _, payload: payload if sender != 5 or payload in said else None)
    assert agreed > 200, "of 400 times"
