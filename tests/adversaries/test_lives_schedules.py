"""Schedules that break what docs/protocol.md says of servers that have lost their disks ("Lives", "Learning anew").

Each fails on the code that it was found in.  Four servers of which one may be faulty, quorums of three, where nothing
else is said.
"""

from copy import deepcopy

import pytest

from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import (
    Begin,
    BeginReply,
    LivesReply,
    QueryItem,
    RecallReply,
    Sync,
    Type,
    pack_query,
    pack_update,
    pack_update_body,
)
from qunfs.protocol.model.operation import Call
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import servers_of
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.adversaries.forgetting import Forgetting, announces, cut, heard_by_one, without
from tests.protocol.scripted import CREDENTIALS, ISOLATED, A, B, C
from tests.simulation.objects import LEDGER, pack

METHOD, BARRIER, COPY = Kind.METHOD, Kind.BARRIER, Kind.COPY
LAST_LIFE = (1 << 63) - 1
"""The greatest number that messages can have."""


class Driven(Forgetting):
    """Who sends what no correct server sends is not listened to, as in a real server."""

    def __init__(self, b: int, t: int) -> None:
        self.refused: set[int] = set()
        super().__init__([A], b, t)

    def _step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        try:
            return super()._step(server, origin, payload)
        except MalformedMessage:
            self.refused.add(origin.principal)
            return []


def _learns_all_but_b(objects: tuple[int, ...] = (A, B)) -> Forgetting:
    """Server 3 has lost its disk and learnt all but B, which somebody has put under a barrier."""
    stage = Forgetting(objects, b=0, t=1)
    for obj in objects:
        stage.do(METHOD, [obj], range(3), range(4))
    stage.do(METHOD, [B], range(3), [2])
    stage.do(BARRIER, [B], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    assert [stage.knows(3, obj) for obj in objects] == [obj != B for obj in objects]
    return stage


def _says(stage: Forgetting, client: Client, server: int, payload: bytes) -> None:
    """Have a server answer a client."""
    for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload):
        client.receive(server, reply, stage.now)


# ---- what is established


def test_what_lost_while_others_were_asked_is_not_learnt() -> None:
    """Servers 0 and 1 tell server 3, which has learnt A, of y on {A, B}; before server 2 replies, y loses on A to what
    3 itself accepts there.  By that 3 takes y for established and learns it on B; when 2 loses its disk next it does so
    too, and y is established on B alone.
    """
    stage = _learns_all_but_b()
    stage.do(COPY, [B], range(3), range(3))
    stage.do(METHOD, [A, B], range(3), [0, 1])
    stage.go(1.0, lambda sender, _, payload: None if (sender, payload[0]) == (2, Type.RECALL_REPLY) else payload)
    for kind in (BARRIER, COPY, METHOD):
        stage.do(kind, [A], [0, 2, 3], [0, 2, 3])
    stage.go(2.0)
    stage.lose(2)
    stage.go(2.0)
    assert stage.is_whole(2)
    assert stage.oracles.entries(B) == (b"x2",)


def test_replies_of_different_times_prove_nothing_together() -> None:
    """Nine servers, one of two faulty ones lies, and server 8 has learnt A and accepted p there, to which y on {A, B}
    loses.  Servers 1 to 3 tell it of y before the others accept p, the liar always, and the rest later that A has gone
    on: 8 takes y for established and learns it on B, and so do others that lose their disks after that.
    """
    stage = Forgetting([A, B], b=1, t=2)
    for obj in (A, B):
        stage.do(METHOD, [obj], range(7), range(9))
    stage.do(METHOD, [B], range(7), [2])
    stage.do(BARRIER, [B], range(7), range(7))
    stage.lose(8)
    stage.go(2.0)
    assert stage.knows(8, A)
    stage.do(COPY, [B], range(7), range(7))
    lost = stage.do(METHOD, [A, B], range(7), [1, 2, 3])
    made_up = stage.held(B)[1].wire
    silent = {7}

    def recalled(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """Server 0 lies about B, some say nothing, and others nothing about A."""
        if payload[0] != Type.RECALL_REPLY:
            return payload
        number, reply = parse_reply_untrusted(payload)
        assert isinstance(reply, RecallReply)
        if sender in silent or (sender in slow and A in dict(reply.histories)):
            return None
        if sender != 0:
            return payload
        lies = tuple([(obj, made_up if obj == B else wire) for obj, wire in reply.histories])
        return RecallReply(reply.known, lies, reply.more).pack(number)

    some, slow = [0, 1, 4, 5, 6, 7, 8], {0, 4, 5, 6}
    stage.do(BARRIER, [A], some, some)
    to_copy = stage.ask(COPY, [stage.shown(A, some)])
    stage.take(to_copy, [8])
    stage.go(1.0, recalled)
    stage.take(to_copy, [0, 1, 4, 5, 6, 7])
    stage.do(METHOD, [A], some, [0, 4, 5, 6, 7])
    slow.clear()
    stage.go(1.0, recalled)
    silent = {1}
    for server in (7, 6, 5):
        stage.lose(server)
        stage.go(2.0, recalled)
    assert not [server for server, history in stage.held(B).items() if server > 3 and lost in history]


def test_a_mark_that_nobody_has_heard_is_made_again() -> None:
    """Server 3 accepts something, and cannot reach the others in the moment in which it tells them of one more start.
    It never does so again, and a copy of its disk that is put back hours later passes for all that it knew.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    stage.mark_time(3)
    stage.go(1.0, without(3))
    for _ in range(5):
        stage.mark_time(3)
        stage.go(10.0)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(2.0)


def test_copies_of_a_disk_are_found_out_while_its_server_learns() -> None:
    """Server 3 has learnt A, and waits for somebody who uses B, which may take for ever.  Meanwhile it accepts updates
    of A and never tells the others of one more start: a copy of its disk from before passes for all that it knew.
    """
    stage = _learns_all_but_b()
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    for _ in range(5):
        stage.mark_time(3)
        stage.go(10.0)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(2.0)


# ---- servers that never become whole


def test_what_a_client_has_fetched_counts_for_learning() -> None:
    """Server 3 has learnt A, and not B; a client's update of A has it fetch a version that it needs as well to learn y
    on {A, B}.  It is only told when versions come that it has asked for on its own, and waits for this one for ever.
    """
    stage = _learns_all_but_b()
    stage.do(COPY, [B], range(3), range(3))
    stage.do(METHOD, [A], range(3), range(3))
    update = stage.ask(METHOD, [stage.shown(A, range(3))])
    stage.do(METHOD, [A, B], range(3), [0, 1])
    ((history, mask),) = update.views[0].groups
    macs = [column(stage.authenticators[issuer].tags(A, history).vector, 3) for issuer in servers_of(mask)]
    payload = pack_update(7, pack_update_body(update), b"".join(macs))
    for send in stage._step(3, Origin(False, 1, 1), payload):
        stage.post(3, send.server, send.payload)

    def slow(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """What is fetched of A takes a second."""
        if sender != 3 or payload[0] != Type.SYNC:
            return payload
        _, question = parse_to_server_untrusted(payload, 0)
        return None if isinstance(question, Sync) and question.obj == A else payload

    stage.go(1.0, slow)
    stage.go(20.0)
    for obj in (A, B):  # if it has accepted the update, y waits for who uses the objects
        stage.finish(stage.reader(range(4), obj))
    stage.go(5.0)
    assert stage.is_whole(3)


def test_a_damaged_object_does_not_stop_a_server_that_learns() -> None:
    """One row of A is damaged on the new disk of server 3, which still has to learn y on {A, B}, established meanwhile.
    Looking at A for that, the server stops as a whole, and again after each start.
    """
    stage = _learns_all_but_b()
    stage.do(COPY, [B], range(3), range(3))
    stage.stores[3]._damage(A)
    stage.stores[3].commit()
    stage.do(METHOD, [A, B], range(3), range(3))
    stage.go(2.0)
    assert stage.knows(3, B)


def test_what_an_object_is_learnt_with_may_change() -> None:
    """Server 3 could not learn B together with A when y on {A, B} was half accepted; that has lost, and another update
    of {B, C} is half accepted now.  It goes on asking for A and B, which is in vain, though it would learn B and C
    together if it were started again.
    """
    stage = _learns_all_but_b((A, B, C))
    stage.do(COPY, [B], range(3), range(3))
    stage.do(METHOD, [A, B], range(3), [0, 1])
    barrier = stage.ask(BARRIER, [stage.shown(A, [0, 2, 3])])
    stage.take(barrier, [3])
    stage.go(2.0)
    stage.take(barrier, [0, 2])
    stage.do(COPY, [A], [0, 2, 3], range(4))
    stage.do(METHOD, [B, C], range(3), [0, 1])
    stage.go(20.0)
    assert stage.is_whole(3)


def test_a_client_that_asks_all_the_time_keeps_no_server_from_learning() -> None:
    """A client goes on asking server 3 for B, which cannot be learnt, at least once in a round trip between servers.
    What clients want comes first each time, so that 3 never looks at C again, which somebody has settled.
    """
    stage = Forgetting([A, B, C], b=0, t=1)
    for obj in (B, C):
        stage.do(METHOD, [obj], range(3), [2])
        stage.do(BARRIER, [obj], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    query = pack_query(5, (QueryItem((B,), (b"",), want_auth=True),))

    def asks(_sender: int, receiver: int, payload: bytes) -> bytes:
        if receiver == 3 and payload[0] == Type.RECALL_REPLY:
            stage._step(3, Origin(False, 1, 1), query)
        return payload

    stage.go(1.0, asks)
    stage.do(COPY, [C], range(3), range(3))
    stage.go(5.0, asks)
    assert stage.knows(3, C)


def test_who_takes_a_liar_s_place_can_begin_a_life() -> None:
    """Six servers, one lies, and begins the last life that there is a number for.  Whoever replaces it has to begin a
    later one: all others refuse that message, hold it for a liar's, and it never becomes whole.
    """
    stage = Driven(b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in range(5):
        stage.post(5, server, Begin(LAST_LIFE, 1, settled=True).pack(1))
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
    numbers = (0,) * 8 + (stage.replicas[1]._lives._heard[8].number,)
    latest = LivesReply(numbers)

    def knows_better(sender: int, receiver: int, payload: bytes) -> bytes | None:
        if sender != 0 or payload[0] != Type.BEGIN_REPLY:
            return without(1)(sender, receiver, payload)
        number, _ = parse_reply_untrusted(payload)
        return BeginReply(False, ((0, 1),) * 8 + ((stage.replicas[8]._lives.numbers()[8] + 1, 1),)).pack(number)

    def agrees_with_1(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if sender != 0 or payload[0] not in (Type.BEGIN_REPLY, Type.LIVES_REPLY):
            return payload
        return latest.pack(0) if payload[0] == Type.LIVES_REPLY else None

    def not_to_8_yet(sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if {sender, receiver} == {1, 8} else agrees_with_1(sender, receiver, payload)

    stage.go(5.0, knows_better)
    for server in range(1, 8):
        stage.post(0, server, latest.pack(0))
    stage.go(3.0, not_to_8_yet)
    stage.go(20.0, agrees_with_1)
    assert stage.is_whole(8)


# ---- correct servers that are taken for something else


def test_a_server_is_not_outdated_by_a_life_that_it_has_left() -> None:
    """Seven servers, two may be faulty: 6 tells only 0 of a new life, loses its disk again, and its clock is set back.
    It becomes whole in an earlier life than that; when 0 reaches the others they note the later one all the same, and
    after a restart 6 throws away data that lacks nothing.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.ahead_s = 100.0
    stage.lose(6)
    stage.go(0.5, heard_by_one(6, 0))
    stage.ahead_s = 0.0
    stage.lose(6)
    stage.go(3.0, without(0))
    assert stage.is_whole(6)
    stage.go(3.0)
    stage.start(6)
    stage.go(3.0)
    assert stage.is_whole(6)


def test_what_was_held_back_is_of_the_lives_that_were_told_then() -> None:
    """Six servers, one may be faulty: 5 loses its disk twice, and a client hears of both lives from 0 before any other.
    It takes what 0 has said between the two for something said after both, shows MACs that nobody takes any more, and
    finds that 0 lies.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(5), A)
    asked, client.rpc.outgoing = dict(client.rpc.outgoing), []
    told = []
    for _ in range(2):
        stage.lose(5)
        stage.go(2.0)
        told.append(stage.replicas[0].greeting())
        client.receive(0, told[-1], stage.now)
        if len(told) == 1:
            _says(stage, client, 0, asked[0])
    for server in range(1, 5):
        for lives in told:
            client.receive(server, lives, stage.now)
    late: list[bytes] = []
    while client.rpc.outgoing:
        outgoing, client.rpc.outgoing = client.rpc.outgoing, []
        for server, payload in outgoing:
            if server == 0:
                late.append(payload)
            else:
                _says(stage, client, server, payload)
    for payload in late:
        _says(stage, client, 0, payload)
    if not client.completions:
        stage.finish(client)
    client.completions.clear()
    stage.oracles.touched[b"new"] = (A,)
    call = Call("ledger.append", ((A, LEDGER),), pack((b"new", None)), CREDENTIALS, A)
    client.submit_update(call, stage.now)
    stage.finish(client)
    assert client.findings() == []


def test_what_a_liar_sends_is_held_against_nobody_else() -> None:
    """Six servers, one lies: it tells a client of a new life of its own before others do, and then sends garbage.  The
    client looks at that when server 0 tells it of the same life, and takes 0 for who has sent it.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(6), A)
    for server in range(5):
        stage.post(5, server, Begin(stage.life(), 1, settled=True).pack(1))
    stage.go(1.0)
    lives = stage.replicas[0].greeting()
    client.receive(5, lives, stage.now)
    client.receive(5, b"garbage", stage.now)
    client.receive(0, lives, stage.now)


# ---- clients that wait for ever


def test_a_client_does_not_believe_a_server_about_itself() -> None:
    """Server 3 has lost its disk, tells clients that it lives another life, and goes down before it reaches any other
    server.  A client believes it, waits for the others to say the same, and waits for ever.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.lose(3)
    stage.go(1.0, lambda sender, _, payload: None if sender == 3 and announces(payload) else payload)
    began = stage.now
    assert stage.finish(stage.reader(range(4), A)) <= 2
    assert stage.now - began < 0.5


def test_a_client_goes_on_when_a_server_has_begun_an_earlier_life() -> None:
    """The same, but server 3 loses its disk again, its clock is set back, and it becomes whole in an earlier life.  All
    servers are well and agree, and the client waits for ever.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.lose(3)
    stage.go(1.0, lambda sender, _, payload: None if sender == 3 and announces(payload) else payload)
    client = stage.reader(range(4), A)
    stage.ahead_s = -100.0
    stage.lose(3)
    client.disconnected(3, stage.now)
    stage.go(3.0)
    assert stage.is_whole(3)
    client.connected(3, stage.now)
    for server in range(4):
        client.receive(server, stage.replicas[server].greeting(), stage.now)
    stage.finish(client)


def test_a_liar_and_one_broken_link_do_not_stop_the_cluster() -> None:
    """Six servers, one lies; 0 and 1 cannot reach each other, and everything else is well.  The liar tells the other
    three of a new life, which they note; 0 and 1 lack each other's word for it and do not, so that no quorum takes the
    same MACs for as long as that link is broken.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in (2, 3, 4):
        stage.post(5, server, Begin(stage.life(), 1, settled=True).pack(1))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        from_liar = sender == 5 and payload[0] != Type.BEGIN
        return None if from_liar else cut(0, 1)(sender, receiver, payload)

    stage.go(20.0, mail)
    stage.finish(stage.reader(range(5), A))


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
        if (sender, receiver, payload[0]) == (8, 0, Type.BEGIN):
            numbers.append(number_untrusted(payload))
        return payload

    stage.go(2.0, listen)
    lives = stage.replicas[4]._lives
    noted = set()
    for life in range(1, 101):
        of_all = (life, *lives.numbers()[1:])
        stage.post(0, 8, BeginReply(False, tuple([(number, 1) for number in of_all])).pack(numbers[-1]))
        for server in range(1, 8):
            stage.post(0, server, LivesReply(of_all).pack(0))
        stage.go(0.1)
        noted.add(lives.numbers()[0])
    assert len(noted) <= 25
