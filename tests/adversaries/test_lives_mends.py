"""Schedules against what mended those of test_lives_schedules.py; each failed on the code that it was found in.

Four servers of which one may be faulty, quorums of three, where nothing
else is said.
"""

from collections.abc import Sequence
from copy import deepcopy
from random import Random

import pytest

from qunfs.objects import REGISTRY
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Begin, BeginReply, LivesReply, RecallReply, StatusQuery, Sync, Type
from qunfs.protocol.model.operation import Call
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.learning import Learning
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.startup import Stage as Begun
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.adversaries.forgetting import Forgetting, Mail, announces, heard_by_one, without
from tests.protocol.scripted import CREDENTIALS, ISOLATED, A, B, C
from tests.simulation.objects import LEDGER, pack, unpack

METHOD, BARRIER, COPY = Kind.METHOD, Kind.BARRIER, Kind.COPY


def _has_left_a_life(starts: int = 1) -> Forgetting:
    """Seven servers, two may be faulty: 6 has told only 0 of a new life, lost its disk again, and had its clock set
    back.

    It is whole in an earlier life than that, of which 0 has not heard.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.ahead_s = 100.0
    stage.lose(6)
    stage.go(0.5, heard_by_one(6, 0))
    for _ in range(starts - 1):
        stage.start(6)
        stage.go(0.5, heard_by_one(6, 0))
    stage.ahead_s = 0.0
    stage.lose(6)
    stage.go(3.0, without(0))
    assert stage.is_whole(6)
    return stage


def _carry(stage: Forgetting, client: Client, to: Sequence[int]) -> None:
    """Have some servers answer what a client asks them, as long as it asks."""
    while client.rpc.outgoing:
        outgoing, client.rpc.outgoing = client.rpc.outgoing, []
        for server, payload in outgoing:
            for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload) if server in to else ():
                client.receive(server, reply, stage.now)


def _greet(stage: Forgetting, client: Client, servers: Sequence[int]) -> None:
    """Have servers tell a client which lives they know of."""
    for server in servers:
        greeting = stage.replicas[server].greeting()
        if greeting:
            client.receive(server, greeting, stage.now)


def _read(stage: Forgetting, servers: Sequence[int], obj: int) -> list[tuple[bytes, ...]]:
    """What a correct client reads that reaches these servers only."""
    client = stage.reader(servers, obj)
    for _ in range(1000):
        _carry(stage, client, servers)
        if client.completions:
            (answer,) = client.completions.pop().result
            return list(unpack(answer.value))
        due = client.next_tick()
        assert due is not None
        stage.now = max(stage.now, due)
        client.tick(stage.now)
    raise AssertionError("the client waits for ever")


# ---- what is established


def test_a_disk_that_is_lost_in_a_life_that_was_given_up_before_is_missed() -> None:
    """Server 6 goes on under the number of a life that it had given up as soon as it has noted that itself, and accepts
    an update.  It loses its disk before the others have noted that life, and begins one that is earlier: they take the
    later one for it, and count what it has forgotten.  A client is told that its update is done, and it is lost.
    """
    stage = _has_left_a_life()

    def only_6_hears(sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if payload[0] == Type.LIVES_REPLY and receiver != 6 and sender != 0 else payload

    stage.go(1.5, only_6_hears)
    client = stage.client()
    for server in range(7):
        client.connected(server, stage.now)
    _greet(stage, client, range(7))
    stage.oracles.touched[b"new"] = (A,)
    call = Call("ledger.append", ((A, LEDGER),), pack((b"new", None)), CREDENTIALS, A, fresh=frozenset((A,)))
    client.submit_update(call, stage.now)
    _carry(stage, client, [6])
    stage.lose(6)
    client.disconnected(6, stage.now)
    stage.go(0.3, lambda _sender, _receiver, payload: None if payload[0] == Type.LIVES_REPLY else payload)
    stage.go(3.0)
    _greet(stage, client, range(6))
    _carry(stage, client, range(4))
    assert not client.completions or _read(stage, range(2, 7), A) == [(b"new",)]


class _ComesLater(Forgetting):
    """Server 3 reaches nobody at first."""

    def go(self, seconds: float, mail: Mail | None = None) -> None:
        super().go(seconds, mail or without(3))


def test_a_power_cut_does_not_make_a_server_new() -> None:
    """A client updates A in a new cluster, then the power fails everywhere, and the disk of server 3 does not survive
    it.  That it had ever started the others have noted in memory only: it passes for a server that has never been
    there, and what it accepted is lost.
    """
    stage = _ComesLater([A], b=0, t=1)
    stage.go(1.0, lambda _sender, _receiver, payload: payload)
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    for server in range(3):
        stage.start(server)
    stage.lose(3)
    stage.go(3.0, lambda _sender, _receiver, payload: payload)
    assert _read(stage, [0, 2, 3], A) == [(b"x1",)]


def test_copies_are_found_out_after_a_power_cut() -> None:
    """Server 3 accepts something, and tells the others of one more start, who note that in memory only.  For an hour
    nobody updates anything.  Then the power fails everywhere, and an old copy of 3's disk passes for all that it knew.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    for server in range(4):
        stage.mark_time(server)
        stage.go(1.0)
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    for server in range(4):
        stage.mark_time(server)
    stage.go(1.0)
    for _ in range(360):
        stage.now += 10.0
        for server in range(4):
            stage.mark_time(server)
        stage.go(0.1)
    for server in range(4):
        stage.start(server)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(3.0)


def test_a_renewal_that_few_have_accepted_proves_nothing_of_other_objects() -> None:
    """Seven servers, two may be faulty.  y on {A, B} is accepted by 0, 1 and 2, and v on A, on which it builds, is
    renewed by 3, 4 and 5: either may still win.  Server 6 has learnt that v is established, takes the time of the
    renewal for that of something established, and so y for established as well.  It learns y on B alone, and when y has
    lost on A, so do others that lose their disks after that.
    """
    stage = Forgetting([A, B, C], b=0, t=2)
    stage.do(METHOD, [A, C], range(5), range(7))
    stage.do(METHOD, [A], range(5), range(7))
    stage.do(METHOD, [B], range(5), range(7))
    lost = stage.do(METHOD, [A, B], range(5), [0, 1, 2])
    some = [0, 3, 4, 5, 6]
    stage.do(BARRIER, [A], some, some)
    to_copy = stage.ask(COPY, [stage.shown(A, some)])
    stage.take(to_copy, [3, 4, 5])
    stage.do(BARRIER, [B], some, [3, 4])
    stage.lose(6)

    def all_but(silent: int) -> Mail:
        return lambda sender, _, payload: None if (sender, payload[0]) == (silent, Type.RECALL_REPLY) else payload

    stage.go(1.0, all_but(2))
    assert stage.knows(6, A)
    assert not stage.knows(6, B)
    stage.go(2.0, all_but(5))
    stage.take(to_copy, [0])
    stage.do(METHOD, [A], some, range(7))
    for server in (5, 0) if stage.is_whole(6) else ():
        stage.lose(server)
        stage.go(2.0)
    assert lost not in stage.held(B)[6]


def test_copies_from_before_a_server_has_learnt_are_found_out() -> None:
    """Seven servers, two may be faulty.  Server 6 learns y, which 0, 1 and 2 have accepted, tells a client that it has
    it, and nobody of one more start, since it has accepted nothing.  A copy of its disk from before that passes for all
    that it knew.  It does not learn y again without 0; when 3 accepts y, the client takes it for established, and it is
    lost.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.lose(6)
    stage.go(1.0, lambda _sender, _receiver, payload: None if payload[0] == Type.RECALL_REPLY else payload)
    rows = deepcopy(stage.rows[6])
    update = stage.ask(METHOD, [stage.shown(A, range(5))])
    stage.take(update, [0, 1, 2])
    stage.go(2.0, without(5))
    stage.take(update, [6])
    for _ in range(3):
        stage.mark_time(6)
        stage.go(1.0)
    stage.oracles.lost(6)
    stage.put_back(6, rows)
    try:
        stage.go(2.0, without(0))
    except Outdated:
        return
    stage.take(update, [3])
    assert _read(stage, range(2, 7), A) == [(b"x1", b"x2")]


def test_an_object_of_which_all_is_gone_was_made_all_the_same() -> None:
    """Seven servers, two may be faulty: server 6 learns, and the disk of 5 has lost all rows of A, which 5 finds out
    when its log does not fit them.  It lists no such object, which 6 takes for one that 5 has never accepted anything
    of.  Without 4, which is slow, two servers are left that show what is established, and 6 learns what was before
    that.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.start(5)
    stage.go(1.0)
    stage.do(METHOD, [A], range(5), [0, 1, 4, 5, 6])
    for key in [key for key, _ in stage.rows[5].scan(b"") if key[1:9] == A.to_bytes(8, "big")]:
        stage.rows[5].delete(key)
    stage.start(5)
    stage.go(1.0)
    assert stage.stores[5].damaged == {A}
    stage.lose(6)
    stage.go(2.0, lambda sender, _, payload: None if (sender, payload[0]) == (4, Type.RECALL_REPLY) else payload)
    assert not stage.knows(6, A)


def test_a_server_learns_how_often_others_have_started_in_whatever_order_it_hears_that() -> None:
    """Nine servers, one of two faulty ones may lie.  8 has told some of more starts than others when it goes down.  0
    loses its disk, and hears of them from those first that know of few: it looks only at the number that it has just
    heard, of which no other has told it yet, and notes none.  When that has happened to enough, an old copy of 8's disk
    passes.
    """
    stage = Forgetting([A], b=1, t=2)
    for least in range(3):
        stage.do(METHOD, [A], range(7), range(9))
        stage.mark_time(8)

        def few(sender: int, receiver: int, payload: bytes, least: int = least) -> bytes | None:
            return None if sender == 8 and payload[0] == Type.BEGIN and receiver < least else payload

        stage.go(0.1, few)
    lives = [replica._lives for replica in stage.replicas.values()]
    known = sorted(one.all()[8] for one in lives[1:8])
    assert len(set(known)) == 2
    stage.lose(0)

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """8 is down, and replies of those that have not noted yet that 0 lives another life are lost."""
        life = stage.replicas[0]._life
        if payload[0] == Type.BEGIN_REPLY and receiver == 0 and life is not None and life.stage is Begun.ANNOUNCING:
            _, reply = parse_reply_untrusted(payload)
            assert isinstance(reply, BeginReply)
            if not reply.lives[0][0]:
                return None
        return without(8)(sender, receiver, payload)

    stage.go(2.0, mail)
    assert stage.is_whole(0)
    assert stage.replicas[0]._lives.all()[8] >= known[0]


# ---- correct servers that are taken for something else


def test_a_server_that_was_down_learns_anew_if_a_life_that_it_has_left_is_noted() -> None:
    """Server 6 is whole in an earlier life than one that it had told only 0 of.  While it is down for a moment, 0
    reaches the others, and they note the later one.  6 cannot tell that it has never said anything in that.
    """
    stage = _has_left_a_life()
    stage.go(3.0, without(6))
    stage.start(6)
    with pytest.raises(Outdated):
        stage.go(3.0)
    stage.lose(6)
    stage.go(3.0)
    assert stage.is_whole(6)


def test_a_server_goes_on_in_a_life_that_it_has_left_with_the_starts_of_that() -> None:
    """The same, but 6 is up, and goes on under the number of the life that it had left.  It had started three times in
    that, which 0 remembers, and counts its starts anew: at the next one it takes its data for an old copy.
    """
    stage = _has_left_a_life(starts=3)
    stage.go(3.0)
    stage.start(6)
    stage.go(3.0)
    assert stage.is_whole(6)


def test_what_a_liar_has_told_is_not_counted_when_it_is_one_no_more() -> None:
    """Six servers, one may be faulty: 5 lies, and tells 0 that 3 lives another life.  It is replaced by a server that
    is honest and learns all, and whose first word of lives to 0 is lost with a connection.  The next one that lies is
    4, and tells 0 the same: with what 5 had said that makes more than can lie, and 0 notes a life of which nobody else
    ever hears.  No client listens to it any more.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.post(5, 0, LivesReply((0, 0, 0, stage.life(), 0, 0)).pack(0))
    stage.go(0.2)
    stage.lose(5)

    def lost(sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if (sender, receiver, payload[0]) == (5, 0, Type.LIVES_REPLY) else payload

    stage.go(2.0, lost)
    assert stage.is_whole(5)
    last = stage.replicas[5]._lives.numbers()[5]
    stage.post(4, 0, LivesReply((0, 0, 0, stage.life(), 0, last)).pack(0))
    stage.go(20.0)
    assert len({replica._lives.numbers() for replica in stage.replicas.values()}) == 1


def test_what_was_said_before_a_server_got_other_keys_is_held_against_nobody() -> None:
    """Six servers, one may be faulty: 5 gets other keys, which all servers and a client go by at once.  Replies that
    the others had sent before that reach the client when it is connected to 5 again, and it takes them for new ones.
    It shows 5 their MACs, which that cannot check, and finds that 5 lies.
    """
    stage = Forgetting([B], b=1, t=1)
    stage.do(METHOD, [B], range(5), range(6))
    client = stage.reader(range(6), B)
    asked, client.rpc.outgoing = client.rpc.outgoing, []
    slow = [
        (server, reply)
        for server, payload in asked
        for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload)
        if server != 5
    ]
    for server, keys in enumerate(stage.keys):
        for other in range(6) if server == 5 else [5]:
            keys[other] = bytes([min(server, other)] * 32)
        stage.authenticators[server].use(keys)
    client.renewed(5, stage.now)
    client.disconnected(5, stage.now)
    client.renewed(5, stage.now)
    client.connected(5, stage.now)
    for server, reply in slow:
        client.receive(server, reply, stage.now)
    _carry(stage, client, range(6))
    assert client.completions.pop().error is None
    stage.oracles.touched[b"new"] = (B,)
    call = Call("ledger.append", ((B, LEDGER),), pack((b"new", None)), CREDENTIALS, B)
    client.submit_update(call, stage.now)
    stage.finish(client)
    assert client.findings() == []


# ---- servers that never become whole


def test_damage_that_is_found_when_time_passes_does_not_stop_a_server_that_learns() -> None:
    """Seven servers, two may be faulty.  Server 6 has fetched a version of A before it was started again, and that is
    damaged on its new disk.  Since B is damaged at 0, it waits a moment for 2, which is slow, and takes A over when
    that is over: then the server stops as a whole, and again after each start.
    """
    stage = Forgetting([A, B], b=0, t=2)
    stage.do(METHOD, [B], range(5), range(7))
    first = stage.do(METHOD, [A], range(5), range(7))
    second = stage.do(METHOD, [A], range(5), [0, 1, 2])
    stage.do(METHOD, [B], range(5), [1])
    stage.do(BARRIER, [B], range(5), range(5))
    stage.start(0)
    stage.go(0.5)
    stage.stores[0]._damage(B)
    stage.stores[0].commit()
    stage.lose(6)

    def without_second(_sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.SYNC:
            return payload
        _, question = parse_to_server_untrusted(payload, 0)
        assert isinstance(question, Sync)
        return None if question.target == second.lt else payload

    stage.go(1.0, without_second)
    stage.do(BARRIER, [A], [0, 1, 3, 4, 5], [0, 1, 3, 4, 5])
    stage.do(COPY, [A], [0, 1, 3, 4, 5], range(6))
    stage.start(6)
    (key,) = [key for key, _ in stage.rows[6].scan(b"v" + A.to_bytes(8, "big"), b"v" + (A + 1).to_bytes(8, "big"))]
    assert key.endswith(first.packed_lt)
    stage.rows[6].put(key, (stage.rows[6].get(key) or b"")[:-1])
    stage.start(6)
    stage.go(3.0, lambda sender, _, payload: None if (sender, payload[0]) == (2, Type.RECALL_REPLY) else payload)


def test_what_all_have_accepted_is_learnt_though_each_has_another_base() -> None:
    """Six servers, one may be faulty.  A lying client has v on {A, B}, which is established, copied on A four times,
    each time at one server only, and then at all.  Nothing is half done, and all show that copy, but each with another
    base: no two histories are alike, so that server 5 never learns A, however often clients read it.
    """
    stage = Forgetting([A, B], b=1, t=1)
    stage.do(METHOD, [A, B], range(5), range(6))
    stage.do(METHOD, [A], range(5), [4])
    for server in range(4):
        stage.do(BARRIER, [A], range(5), range(6))
        stage.do(COPY, [A], range(5), [server])
    stage.do(BARRIER, [A], range(5), range(6))
    last = stage.do(COPY, [A], range(5), range(6))
    assert all(history.latest == last for history in stage.held(A).values())
    stage.lose(5)
    for _ in range(5):
        stage.go(1.0)
        stage.finish(stage.reader(range(5), A))
    assert stage.is_whole(5)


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


def test_a_server_learns_from_slow_ones_where_a_liar_does_without_everything() -> None:
    """Nine servers, one of two faulty ones lies, and says at once that it does without any object.  The seven that are
    well make a quorum, but one of them takes 0.4 s to reply: server 8 waits for no more than 0.25 s, asks again, and
    counts no reply to what it has asked before.  It never learns anything.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), range(9))
    stage.lose(8)
    late: list[tuple[float, bytes]] = []
    arrived: set[bytes] = set()

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.RECALL_REPLY or sender not in (0, 7) or payload in arrived:
            return payload
        if sender == 0:
            return RecallReply(True, ((A, b""),)).pack(number_untrusted(payload))
        late.append((stage.now + 0.4, payload))
        return None

    for _ in range(60):
        stage.go(0.1, mail)
        while late and late[0][0] <= stage.now:
            _, payload = late.pop(0)
            arrived.add(payload)
            stage.post(7, 8, payload)
    assert stage.is_whole(8)


def test_what_clients_ask_for_comes_first_after_they_have_asked_for_much_that_was_learnt() -> None:
    """Clients ask a server that learns for 256 objects, which it learns in their turn before it is that of what clients
    want.  They stay on the list of these, which is full from then on: nothing that anybody asks for comes first again.
    """
    store = VersionStore(MemoryRows(), {}, DEFAULT_LIMITS)
    learning = Learning(threshold(0, 1), store, lambda *_: True, 0, (), 0)
    for obj in range(1, 257):
        learning.want(obj)
    learning.learnt_to = 256
    asked_for: set[int] = set()
    for _ in range(4):
        learning._choose(0.0)
        learning.want(1000)
        asked_for.update(learning._ids)
    assert asked_for == {1000}


def test_a_server_that_learns_does_not_ask_without_a_pause() -> None:
    """Seven servers, two may be faulty.  A client has left y on {A, B} half done at 0, 1 and 2, and z on {B, C} at 3, 4
    and 5, and puts A and C under barriers.  Server 6 finds now y and now z on B, as the first five reply: each time it
    is to be learnt with another object than before, which it asks for at once, as fast as the others can reply.
    """
    stage = Forgetting([A, B, C], b=0, t=2)
    for obj in (A, B, C):
        stage.do(METHOD, [obj], range(5), range(7))
    y = stage.ask(METHOD, [stage.shown(obj, range(5)) for obj in (A, B)])
    z = stage.ask(METHOD, [stage.shown(obj, range(5)) for obj in (B, C)])
    stage.take(y, [0, 1, 2])
    stage.take(z, [3, 4, 5])
    stage.do(BARRIER, [A], range(5), range(6))
    stage.do(BARRIER, [C], range(1, 6), range(6))
    stage.lose(6)
    asked = 0

    def first_five(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        nonlocal asked
        asked += payload[0] == Type.RECALL
        last = 5 * (number_untrusted(payload) % 2) if payload[0] == Type.RECALL_REPLY else None
        return None if sender == last else payload

    stage.go(2.0, first_five)
    assert asked < 200


# ---- clients that wait for ever


def _begins_many_lives() -> tuple[Forgetting, set[int]]:
    """Six servers, one lies: it tells only 0 of a late life, and then all servers that it has heard of earlier ones.

    And which of them another server has noted.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.post(5, 0, Begin(stage.life(50), 1, settled=True).pack(1))
    stage.go(0.5)
    noted = set()
    for life in range(100):
        of_all = (0, 0, 0, 0, 0, stage.life(life - 3000))
        for server in range(5):
            stage.post(5, server, LivesReply(of_all).pack(0))
        stage.go(0.1, lambda _, receiver, payload: payload if receiver != 5 else None)
        noted.add(stage.replicas[1]._lives.numbers()[5])
    return stage, noted


def test_a_liar_begins_few_lives_also_when_one_server_has_heard_of_a_late_one() -> None:
    """A liar tells only server 0 of a late life, and then all that it has heard of earlier ones, one after the other.
    Two have heard of each, which is more than can lie, so that all note them, as many as the liar likes, and have all
    clients ask anew each time.
    """
    _, noted = _begins_many_lives()
    assert len(noted) <= 25


def test_who_takes_the_place_of_a_liar_with_many_lives_can_begin_another() -> None:
    """The same, and then the liar is replaced.  The others count all those lives, one for every five seconds, before
    they hear of another: for seven minutes after a hundred, and for months after as many as a liar can begin in an
    hour.
    """
    stage, _ = _begins_many_lives()
    stage.lose(5)
    stage.go(20.0)
    assert stage.is_whole(5)


def test_a_liar_and_two_broken_links_do_not_stop_the_cluster() -> None:
    """Six servers, one lies; 0 cannot reach 1, nor 2 reach 3, and everything else is well.  The liar begins a life and
    says nothing more: only 4 hears from a quorum that they have heard of it.  It is alone in noting that for as long as
    the links are broken, and no quorum takes the same MACs.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in range(5):
        stage.post(5, server, Begin(stage.life(), 1, settled=True).pack(1))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        from_liar = sender == 5 and payload[0] != Type.BEGIN
        return None if from_liar or {sender, receiver} in ({0, 1}, {2, 3}) else payload

    stage.go(20.0, mail)
    stage.finish(stage.reader(range(5), A))


def test_a_client_does_not_leave_a_quorum_out_for_one_server_and_a_liar() -> None:
    """Nine servers, and only 8 is faulty of the two that may be: it lies.  Of the others 0 to 6 cannot reach two each,
    so that 7 alone notes the life that 8 begins.  The liar tells a client the same as 7 does, which is more than can
    lie: the client leaves out the seven that agree and make a quorum, and waits for ever.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), range(9))
    for server in range(8):
        stage.post(8, server, Begin(stage.life(), 1, settled=True).pack(1))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        is_cut = max(sender, receiver) < 7 and (sender - receiver) % 7 in (1, 6)
        return None if is_cut or (sender == 8 and payload[0] != Type.BEGIN) else payload

    stage.go(5.0, mail)
    client = stage.reader(range(8), A)
    client.connected(8, stage.now)
    client.receive(8, LivesReply((*(0,) * 8, stage.life())).pack(), stage.now)
    stage.finish(client)


def test_a_client_does_not_count_what_is_no_longer_said() -> None:
    """Six servers, one may be faulty: 5 lies, and tells a client that 3 lives another life.  It is replaced by an
    honest one, and before the client has called that, 4 lies and says the same.  The client counts both, believes in a
    life that nobody lives, and waits for ever.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(6), A)
    client.receive(5, LivesReply((0, 0, 0, stage.life(), 0, 0)).pack(), stage.now)
    client.disconnected(5, stage.now)
    stage.lose(5)
    stage.go(2.0)
    assert stage.is_whole(5)
    _greet(stage, client, range(5))
    client.receive(4, LivesReply((0, 0, 0, stage.life(), 0, stage.replicas[0]._lives.numbers()[5])).pack(), stage.now)
    client.connected(5, stage.now)
    _greet(stage, client, range(6))
    stage.finish(client)


def test_a_server_that_does_not_know_of_lives_can_be_asked_how_it_is() -> None:
    """Server 3 has lost its disk for the second time and reaches no other server.  Somebody wants to know what is wrong
    with it: their client has heard of its life from the others, and never asks a server that has not.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.lose(3)
    stage.go(2.0)
    stage.lose(3)
    stage.go(1.0, without(3))
    client = stage.client()
    for server in range(4):
        client.connected(server, stage.now)
    _greet(stage, client, range(4))
    client.submit_question(3, StatusQuery(), stage.now)
    stage.finish(client)


def test_a_new_life_does_not_make_disks_full() -> None:
    """Seven servers, two may be faulty: 0 is short of room, 6 has lost its disk, and 1 is the first to tell a client of
    the life that 6 begins.  For the moment until others have told it the same, the client reaches no quorum, takes that
    for full disks, and tells its user that there is no room.
    """
    stage = Forgetting([A], b=0, t=2)
    client = Client(Identity(ISOLATED, bytes(16)), stage.quorums, REGISTRY, Random(7).random)
    client.wall_ns = stage.wall_ns
    for server in range(7):
        client.connected(server, stage.now)
    client.receive(0, LivesReply((0,) * 7, is_short=True).pack(), stage.now)
    stage.lose(6)
    stage.go(2.0)
    _greet(stage, client, [1])
    client.submit_update(Call("dir.mkdir", ((A, "dir"),), pack(None), CREDENTIALS, A), stage.now)
    assert [done.error for done in client.completions] == []
