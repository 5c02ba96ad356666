"""Whose turn it is on objects that clients contend for (qunfs/protocol/replica/time_slicing.py)."""

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise

import pytest

from qunfs.protocol.client.contention import count_failure, count_success
from qunfs.protocol.client.phase import MatchingReplies
from qunfs.protocol.client.repair_plan import Inline
from qunfs.protocol.client.update_round import _InlineRepairRound, _note_complaints
from qunfs.protocol.model.history import ZERO, Kind
from qunfs.protocol.model.messages import AskTurns, Status, Type, UpdateReply
from qunfs.protocol.replica import time_slicing
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.replica.time_slicing import SLOT_S, Turns
from tests.protocol.contention import ELSEWHERE, FOUGHT_FOR, RIVAL, ContentionHarness, Rival, Worker
from tests.support.records import barrier_at, history_of

pytestmark = pytest.mark.full


A = 500
B = 501
START = 1_700_000_000.0
ROUND_S = 16 * SLOT_S
BEGUN = barrier_at(1, FOUGHT_FOR, client=9)


def _served(contenders: list[int], seconds: float) -> list[tuple[float, int]]:
    """When which client may go on, if all of them ask again and again."""
    object_turns = Turns()
    served = []
    object_turns.begin(contenders[0], (A,), START)
    for step in range(int(seconds / 0.01)):
        time = START + step * 0.01
        # whose turn it is has asked last: those before may have got in when the turn began
        waiting = {client: object_turns.wait(client, (A,), time) for client in contenders * 2}
        served += [(time, client) for client, wait in waiting.items() if not wait]
    return served


@pytest.mark.long
@pytest.mark.parametrize("contenders", [[1, 2], [1, 2, 3, 4, 5], [1, 50, 51, 52, 53, 54], list(range(1, 11))], ids=len)
def test_everybody_has_an_equal_share(contenders: list[int]) -> None:
    served = _served(contenders, 120.0)
    shares = Counter(client for _, client in served)
    assert len(served) == 12_000, "one at a time, and always somebody"
    assert all(0.7 < shares[client] * len(contenders) / len(served) < 1.3 for client in contenders)


def test_among_neighbours_nobody_waits_for_two_rounds() -> None:
    served = _served(list(range(1, 11)), 60.0)
    for contender in range(1, 11):
        times = [START, *[time for time, client in served if client == contender], START + 60.0]
        assert max(later - earlier for earlier, later in pairwise(times)) < 2 * ROUND_S


def test_whom_only_some_replicas_know_takes_no_more_than_its_turns() -> None:
    """A rival shows itself to one replica; wherever it is the other's turn, that goes on at both."""
    knowing = Turns()
    other = Turns()
    both = alone = 0
    for object_turns in (knowing, other):
        object_turns.begin(1, (A,), START)
    for step in range(6_000):
        time = START + step * 0.01
        for client in (1, 2, 3, 2, 3):
            knowing.wait(client, (A,), time)
        for client in (1, 3):
            other.wait(client, (A,), time)
        free = not other.wait(1, (A,), time)
        alone += free
        both += free and not knowing.wait(1, (A,), time)
    assert alone > 2_400
    assert both > 1_600


def test_who_is_put_off_is_told_when_its_turn_comes() -> None:
    """To the slot, if those who have asked go on; who comes earlier is put off once more, and may be late then."""
    object_turns = Turns()
    contenders = [1, 2, 3, 4, 5]
    object_turns.begin(1, (A,), START)
    for step in range(1_500):
        time = START + step * 0.013
        waits = [object_turns.wait(client, (A,), time) for client in contenders * 2]
        for client, wait in zip(contenders, waits[len(contenders) :], strict=True):
            then = Turns()
            then.begin(1, (A,), time)
            if wait:
                assert [each for each in contenders * 2 if not then.wait(each, (A,), time + wait + 0.001)][-1] == client


def _order(start: float, clients: Sequence[int]) -> list[int]:
    """Clients in the order of their places in the round that begins then."""
    return sorted(clients, key=lambda client: time_slicing._place(round(start / ROUND_S), client))


def test_who_is_silent_keeps_nobody_waiting() -> None:
    begins = int(START / ROUND_S)
    start = next(
        t * ROUND_S for t in range(begins, begins + 99) if min(time_slicing._place(t, c) for c in (1, 2))[0] > 2
    )
    first, second = _order(start, (1, 2))
    object_turns = Turns()
    object_turns.begin(first, (A,), start)
    assert object_turns.wait(first, (A,), start + 0.001) == 0
    assert object_turns.wait(second, (A,), start + time_slicing._IDLE_S - 0.01) > 0
    assert object_turns.wait(second, (A,), start + time_slicing._IDLE_S + 0.002) == 0
    assert object_turns.wait(first, (A,), start + 0.07) == 0
    assert object_turns.wait(second, (A,), start + 0.08) > 0


def test_who_does_not_wait_for_its_turn_is_answered_no_more() -> None:
    """Until the next round; in its turn it is served."""
    site = ContentionHarness()
    replica = site.replicas[0]
    wall_ns = int(START * 1e9)
    start = replica._common_clock.read(0.0, wall_ns)
    until = (start // ROUND_S + 1) * ROUND_S - start + 0.001
    first, second = _order(start + until, (RIVAL, RIVAL + 1))
    rivals = {client: Rival(site, client - RIVAL, "barriers") for client in (first, second)}
    sent: list[tuple[Origin, bytes]] = []
    site.carry = lambda server, origin, payload, haste=1.0: sent.append((origin, payload))  # type: ignore

    def answers(client: int, now: float) -> int:
        sent.clear()
        assert rivals[client]._send(Kind.BARRIER, rivals[client]._view(stale=True), (0,))
        return len(replica.step(*sent[0], now, wall_ns))

    replica.step(Origin(False, first, 1), AskTurns((FOUGHT_FOR,), True).pack(0), until, wall_ns)
    for other in site.replicas.values():
        other.store.set_history(FOUGHT_FOR, history_of(ZERO, BEGUN))
    assert [answers(second, until + 0.002) for _ in range(40)] == [1] * 16 + [0] * 24
    assert answers(first, until + 0.002) == 1
    assert not replica.wasted_work.lost
    assert [answers(second, until + 0.002) for _ in range(60)] == [0] * 60
    assert replica.wasted_work.lost == {second}
    assert answers(second, until + ROUND_S) == 1


def test_who_waits_for_one_object_holds_no_other() -> None:
    object_turns = Turns()
    object_turns.begin(1, (A, B), START - 1.0)
    start = round(START / ROUND_S) * ROUND_S
    order = _order(start, (1, 2, 3))
    start += 0.001
    assert object_turns.wait(order[0], (B,), start) == 0
    assert object_turns.wait(order[1], (A, B), start) > 0
    assert object_turns.wait(order[2], (A,), start) == 0


def test_who_says_that_it_takes_its_turn_has_it() -> None:
    """So that what it reads next is not changed by others."""
    start = round(START / ROUND_S) * ROUND_S
    first, second = _order(start, (1, 2))
    replica = ContentionHarness().replicas[0]
    wall_ns = int((start + 0.001) * 1e9)
    replica.step(Origin(False, second, 1), AskTurns((A,), True).pack(0), 0.0, wall_ns)
    replica.step(Origin(False, first, 1), AskTurns((A,), False).pack(0), 0.0, wall_ns)
    assert replica._contention.turns.wait(second, (A,), start + 0.001) > 0
    assert replica._contention.turns.wait(first, (A,), start + 0.001) == 0


@pytest.mark.parametrize("between", [8, 4])
def test_who_loses_again_and_again_asks_for_turns(between: int) -> None:
    """Though it is let through now and then."""
    context = Worker(ContentionHarness(), 1).client._context
    for _ in range(8):
        for _ in range(between):
            count_failure(context, (A,))
        count_success(context, (A,))
    assert context.counters["turns asked for"] > 0


def test_who_meets_others_now_and_then_asks_for_nothing() -> None:
    context = Worker(ContentionHarness(), 1).client._context
    for losses in (2, 3, 5, 0, 1, 7, 2, 1) * 10:
        for _ in range(losses):
            count_failure(context, (A,))
        count_success(context, (A,))
        count_success(context, (A,))
    assert context.counters["turns asked for"] == 0


def test_a_client_has_a_few_objects_go_by_turns_and_not_for_long() -> None:
    object_turns = Turns()
    for obj in range(1, 2_000):
        object_turns.begin(1, (obj,), START)
    object_turns.begin(2, (5_000,), START)
    assert 5_000 in object_turns.contests
    assert len(object_turns.contests) < 300
    object_turns.end(START + 1.0)
    assert len(object_turns.contests) > 200
    object_turns.end(START + 11.0)
    assert object_turns.contests == {}
    object_turns.begin(1, (A,), START + 11.0)
    assert A in object_turns.contests


def test_a_liar_does_not_say_how_long_to_wait() -> None:
    """One correct replica puts the client off for a moment, and a liar for as long as it can."""
    phase = _InlineRepairRound(Worker(ContentionHarness(), 1).client._context, Inline(BEGUN, 0), FOUGHT_FOR, True)
    for server, wait in enumerate((b"999999999", b"50000")):
        alike = MatchingReplies(b"", UpdateReply(Status.BUSY, answer=wait), 0)
        alike.servers = 1 << server
        phase.alike.append(alike)
    assert phase.turn() == 0.05


def test_whoever_has_the_turn_refuses_nothing() -> None:
    """A client does without server 0, which has lied; that it is put off is no reason to do without another."""
    context = Worker(ContentionHarness(), 1).client._context
    context.suspicion.accuse(0, 5)
    context.suspicion.refused(0, 1)
    context.suspicion.reconsider()
    for status in (Status.BUSY, Status.FAIL) * 10:
        phase = _InlineRepairRound(context, Inline(BEGUN, 0), FOUGHT_FOR, True)
        alike = MatchingReplies(b"", UpdateReply(status, answer=b"1000"), 0)
        phase.alike = [alike]
        phase.asked = dict.fromkeys(range(6), 0.0)
        phase.replied = 0b111110
        alike.servers = phase.replied
        _note_complaints(context, phase, False)
        assert [server for server in range(6) if context.suspicion.left_out(server)] == [0]


# ---- over a network

APART = (0.0, 1.3, -0.4, 2.0, 2.5, -2.5)


OUTSIDE_THE_QUEUE = ["barriers", "unfinished", "here_and_there", "methods", "losing", "everywhere"]
IN_THE_QUEUE = [
    "forged_tickets",
    "last_tickets",
    "stepping_aside",
    "staggered",
    "read_only",
    "confined",
    "many_connections",
    "just_in_time",
    "slow_updates",
    "late_updates",
]


@pytest.mark.long
@pytest.mark.parametrize("strategy", [*OUTSIDE_THE_QUEUE, *IN_THE_QUEUE])
def test_a_correct_client_has_its_share_beside_a_malevolent_one(strategy: str) -> None:
    """With clocks five seconds apart, a malevolent replica, and turns that have to be begun first."""
    site = ContentionHarness(APART, 0.01, liars=(0,))
    alone = Worker(site, 3, obj=7_000)
    worker = Worker(site, 1)
    elsewhere = Worker(site, 2, ELSEWHERE)
    Rival(site, 0, strategy)
    site.run(5.0)
    assert worker.done > 0.2 * alone.done
    assert elsewhere.done > (0.1 if strategy == "everywhere" else 0.9) * alone.done


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["last_tickets", "just_in_time", "many_connections"])
def test_a_rival_that_only_queues_leaves_a_correct_client_half_its_speed(strategy: str) -> None:
    """No liar lengthens the round trips here, so that the wasted ones count for more."""
    site = ContentionHarness(round_trip=0.01)
    worker = Worker(site, 1)
    Rival(site, 0, strategy)
    site.run(6.0)
    assert worker.done > 0.5 * 6.0 / 0.011


@pytest.mark.parametrize("uses_queue", [False, True])
def test_correct_clients_are_all_served_and_lose_little(uses_queue: bool) -> None:
    site = ContentionHarness(APART, 0.005, uses_queue=uses_queue)
    alone = Worker(site, 9, ELSEWHERE)
    workers = [Worker(site, number) for number in range(1, 6)]
    site.run(6.0)
    shares = [worker.done / alone.done for worker in workers]
    assert sum(shares) > 0.65
    assert min(shares) > 0.05
    assert max(worker.waited() for worker in workers) < 2 * ROUND_S + 0.5


TAKE = AskTurns((FOUGHT_FOR,), False).pack(0)


def _sent_by(site: ContentionHarness, client: int) -> list[bytes]:
    """What a client goes on to send to one of the servers."""
    sent: list[bytes] = []
    deliver = site.carry

    def noting(server: int, origin: Origin, payload: bytes, haste: float = 1.0) -> None:
        if (server, origin.is_server, origin.principal) == (1, False, client):
            sent.append(payload)
        deliver(server, origin, payload, haste)

    site.carry = noting  # type: ignore[method-assign]
    return sent


def test_a_client_keeps_its_turn_on_all_objects_whenever_it_reads() -> None:
    """A step on one object alone would leave the others to whoever asks next."""
    site = ContentionHarness(round_trip=0.06, liars=(0,), uses_queue=False)  # A place in the queue does that too.
    sent = _sent_by(site, 1)
    worker = Worker(site, 1)
    for rival in range(3):
        Rival(site, rival, "barriers")
    kept = 0
    while worker.done < 12:
        methods = worker.client.counters["method"]
        sent.clear()
        while worker.client.counters["method"] == methods:  # from one METHOD to the next
            site.clock.step()
        if TAKE in sent:
            in_turn = sent[sent.index(TAKE) :]
            reads = [place for place, payload in enumerate(in_turn) if payload[0] == Type.QUERY]
            assert all(in_turn[place - 1] == TAKE for place in reads)
            kept += len(reads) - 1
    assert kept > 3


def test_a_repair_reads_once() -> None:
    """What a server says when it accepts a barrier is all that a copy has to show."""
    site = ContentionHarness()
    rival = Rival(site, 0, "barriers")
    rival._act = lambda: None
    rival._send(Kind.METHOD, rival._view(), (0, 1))
    site.run(0.1)
    sent = _sent_by(site, 1)
    worker = Worker(site, 1)
    while not worker.done:
        site.clock.step()
    assert worker.client.counters["barrier"] == worker.client.counters["copy"] == 1
    assert [payload[0] for payload in sent[:4]] == [Type.QUERY, Type.UPDATE, Type.UPDATE, Type.UPDATE]


def test_who_is_alone_is_never_put_off_and_replicas_exchange_nothing() -> None:
    site = ContentionHarness(APART, 0.005)
    worker = Worker(site, 1)
    site.run(1.0)
    assert site.exchanged == 0
    assert worker.client.counters["method"] == worker.done + 1
    assert not any(replica.busy() for replica in site.replicas.values())


def test_replicas_exchange_nothing_once_nobody_contends() -> None:
    site = ContentionHarness(APART, 0.005)
    Worker(site, 1, ELSEWHERE)
    for replica in site.replicas.values():
        replica._contention.turns.begin(2, (FOUGHT_FOR,), replica._common_clock.read(0.0, site.clock.wall_ns()))
    site.run(11.0)
    exchanged = site.exchanged
    assert exchanged > 0
    site.run(1.0)
    assert site.exchanged == exchanged
