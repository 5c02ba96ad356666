"""The queue at one replica (qunfs/protocol/replica/contention_queue.py)."""

from dataclasses import replace

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import IN_TURNS, QUEUE_UP, AskTurns, Enqueue, JointEnqueue, Status
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.contention_queue import CALLS_MAX, PLACES_MAX
from qunfs.protocol.replica.state_machine import Origin
from tests.support.harness import RIGHTS, Harness

A = 60
B = 66
ONE, TWO, THREE = (Origin(False, client, client) for client in (1, 2, 3))
ONE_AGAIN = Origin(False, 1, 9)


class Site(Harness):
    """A cluster in which only replica 0 has waiters.  The methods return who is called, and with which answer."""

    def __init__(self):
        super().__init__(threshold(1), clients=(1, 2, 3))
        self.replica = self.replicas[0]
        self._asked = {}

    def calls(self, sends):
        replies = [(send.origin, send.payload) for send in sends if send.origin]
        return [(to, parse_reply_untrusted(data, (self._asked[to],), 6)[1].results[0].answer) for to, data in replies]

    def join(self, origin, ticket, objects=(A,), lot=1, hold_ms=60_000, tickets=()):
        self._asked[origin] = objects
        return self.calls(self.step(0, origin, JointEnqueue(Enqueue(objects, ticket, lot, hold_ms), tickets).pack(lot)))

    def leave(self, origin, objects=(A,), lot=1):
        return self.join(origin, 0, objects, lot, 0)

    def after(self, seconds):
        """Let time pass, with ticks as often as a server has them."""
        ticks = 1 + int(seconds / 0.05)
        calls = []
        for _ in range(ticks):
            self.now += seconds / ticks
            calls += self.calls(self.tick(0))
        return calls

    def update(self, origin, obj=A, to=range(6)):
        """Send an update, and return the last server's reply to it and the calls that follow."""
        request = self.showing(Kind.METHOD, [self.view(obj, range(1, 6))], origin.principal)
        for server in reversed(to):
            sends = self.step(server, origin, self.signed(request, server))
        return parse_reply_untrusted(sends[0].payload, ((obj,),), 6)[1], self.calls(sends[1:])


def test_the_lowest_ticket_is_first_even_if_another_was_called():
    site = Site()
    assert site.join(ONE, 5) == [(ONE, b"0")]
    assert site.join(TWO, 6) == []
    assert site.join(THREE, 4) == [(THREE, b"0")]


def test_a_client_that_wastes_its_time_at_the_front_gets_a_tenth():
    site = Site()
    held = 0
    for _ in range(1000):
        site.join(ONE, 0)
        held += A in site.replica._contention.queue.fronts
        site.after(0.01)
        site.leave(ONE)
        site.after(0.01)
    assert 200 <= held <= 200 + 51  # A tenth of 20 s, and 0.5 s at first.


def test_a_client_that_has_wasted_its_time_gets_enough_for_an_update_or_no_place():
    site = Site()
    site.join(ONE, 0)
    site.after(0.51)
    assert site.join(ONE, 0) == [(ONE, b"")]
    site.after(0.2)
    for _ in range(3):
        assert site.join(ONE, 0) == [(ONE, b"0")]
        site.after(0.1)
        assert A in site.replica._contention.queue.fronts
        site.update(ONE)


def test_time_at_the_front_that_ends_with_an_update_is_not_wasted():
    site = Site()
    for _ in range(3):
        assert site.join(ONE, 0) == [(ONE, b"0")]
        site.after(0.4)
        assert A in site.replica._contention.queue.fronts
        site.update(ONE)


def test_neither_is_time_that_ends_with_an_update_that_changes_nothing():
    """Such as a create of a name that exists."""
    site = Site()
    for _ in range(3):
        assert site.join(ONE, 0) == [(ONE, b"0")]
        site.after(0.4)
        assert A in site.replica._contention.queue.fronts
        site.replica._contention.queue.served(ONE, (A,), site.now)


def test_a_client_that_steps_back_does_so_where_its_update_has_run_too():
    site = Site()
    site.join(ONE, 1)
    site.join(ONE_AGAIN, 1, lot=2)
    site.join(TWO, 2, lot=3)
    assert site.update(ONE)[1] == [(ONE_AGAIN, b"1")]
    assert site.join(ONE, 3, hold_ms=0) == [(TWO, b"1")]


def test_the_lot_breaks_ties():
    site = Site()
    site.join(ONE, 5, lot=2)
    assert site.join(TWO, 5, lot=1) == [(TWO, b"0")]


def test_only_the_front_may_update_and_its_update_calls_the_next():
    site = Site()
    site.join(ONE, 1)
    site.join(TWO, 1, lot=2)
    for outsider in (TWO, THREE, ONE_AGAIN):
        reply, _ = site.update(outsider, to=[0])
        assert (reply.status, reply.answer) == (Status.BUSY, QUEUE_UP + b"1")
    reply, calls = site.update(ONE)
    assert (reply.status, calls) == (Status.ACCEPTED, [(TWO, b"1")])


def test_only_the_front_may_send_a_barrier():
    site = Site()
    site.update(THREE, to=[1, 2])
    site.join(TWO, 1)
    for origin, status in ((ONE, Status.BUSY), (TWO, Status.ACCEPTED)):
        request = site.showing(Kind.BARRIER, [site.view(A, range(1, 6))], origin.principal)
        [reply] = site.deliver(0, origin, site.signed(request, 0))
        assert parse_reply_untrusted(reply, ((A,),), 6)[1].status is status


def test_a_replica_that_is_behind_bars_nobody():
    site = Site()
    site.update(ONE, to=range(1, 6))
    site.join(TWO, 1)
    request = site.showing(Kind.METHOD, [site.view(A, range(1, 6))])
    [reply] = site.deliver(0, ONE, site.signed(request, 0))
    assert parse_reply_untrusted(reply, ((A,),), 6)[1].status is Status.ACCEPTED


def test_a_waiter_for_two_objects_holds_neither_until_it_can_have_both():
    site = Site()
    site.join(ONE, 1)
    assert site.join(TWO, 2, (A, B)) == []
    assert site.update(THREE, B)[0].status is Status.ACCEPTED
    assert site.join(THREE, 3, (B,)) == [(THREE, b"0")]
    assert site.leave(ONE) == [(TWO, b"0")]


@pytest.mark.parametrize(("rights", "hold_s"), [({}, 0.5), ({"read_write": False}, 0.15), ({"volume": B}, 0.15)])
def test_the_time_at_the_front_is_limited_however_often_a_client_asks(rights, hold_s):
    site = Site()
    site.rights[1] = replace(RIGHTS, **rights)
    site.join(ONE, 0)
    site.join(TWO, 1)
    assert site.after(hold_s - 0.01) == []
    site.join(ONE, 0)
    site.join(ONE_AGAIN, 9)
    site.leave(ONE_AGAIN)
    assert site.after(0.02) == [(TWO, b"0")]


def test_a_closed_connection_leaves_the_queue():
    site = Site()
    site.join(ONE, 1)
    site.join(TWO, 2)
    site.replica.disconnected(ONE, site.now)
    assert site.after(0.0) == [(TWO, b"0")]
    site.leave(TWO)
    assert not site.replica.busy()
    assert not site.replica._contention.queue._held_s


@pytest.mark.parametrize("updates", [False, True])
def test_a_client_that_was_at_the_front_goes_behind_whatever_tickets_it_shows(updates):
    site = Site()
    for _ in range(5):
        site.update(THREE)
    site.join(ONE, 0)
    site.join(ONE_AGAIN, 0, lot=2)
    site.join(TWO, 6)
    assert [to for to, _ in (site.update(ONE)[1] if updates else site.leave(ONE))] == [TWO]
    assert site.join(ONE, 0) == []


def test_only_updates_by_waiters_ahead_excuse_a_delay():
    site = Site()
    site.join(ONE, 0)
    site.join(TWO, 1, (A, B))
    site.join(THREE, 2, (B,))
    assert site.update(THREE, B)[0].status is Status.ACCEPTED
    assert site.leave(ONE) == [(TWO, b"0")]


def test_a_rival_cannot_flood_a_waiter_with_calls():
    site = Site()
    calls = site.join(TWO, 5)
    for ticket in (0, 9) * 50:
        calls += site.join(ONE, ticket)
    assert calls.count((TWO, b"0")) == CALLS_MAX


def test_a_client_has_a_limited_number_of_places():
    site = Site()
    site.join(TWO, 0)
    assert not any(site.join(ONE, 1, tuple(range(A, A + 8)), lot) for lot in range(PLACES_MAX // 8))
    assert site.join(ONE_AGAIN, 1) == [(ONE_AGAIN, b"")]
    assert site.join(THREE, 1) == []


def _with_turns():
    site = Site()
    site.step(0, THREE, AskTurns((A,), True).pack(0))
    site.after(0.2)
    return site


def test_in_turns_a_client_is_called_whatever_tickets_a_rival_shows():
    site = _with_turns()
    fronts = set()
    for _ in range(64):
        for origin, ticket in ((ONE, 0), (TWO, 1 << 40)):
            site.join(origin, ticket)
        fronts.add(site.replica._contention.queue.fronts[A].origin)
        site.after(0.04)
    assert fronts == {ONE, TWO}


def test_in_turns_a_client_s_connections_queue_and_run_up_no_debt():
    site = _with_turns()
    for lot in range(1, 5):
        assert site.join(ONE, lot, lot=lot) == [(ONE, IN_TURNS + b"0")]
        assert site.join(ONE_AGAIN, 99) == []
        assert site.after(0.51) == [(ONE_AGAIN, IN_TURNS + b"0")]
        site.leave(ONE_AGAIN)
    assert not site.replica._contention.queue._repaid_at


@pytest.mark.parametrize("has_turns", [False, True])
def test_a_client_that_leaves_the_front_gets_no_floor_in_turns(has_turns):
    site = _with_turns() if has_turns else Site()
    site.join(ONE, 9)
    site.leave(ONE)
    site.join(ONE, 1)
    assert site.replica._contention.queue.fronts[A].rank[0] == (1 if has_turns else 10)


def test_turns_on_one_object_do_not_excuse_a_wait_for_another():
    site = _with_turns()
    site.join(TWO, 1, (B,))
    assert site.join(ONE, 2, (A, B)) == []
    assert site.leave(TWO, (B,)) == [(ONE, b"0")]


def test_a_joint_waiter_is_ranked_on_each_object_and_cannot_stay_first():
    site = Site()
    site.join(TWO, 1000, (A,))
    site.join(THREE, 2, (B,))
    assert site.join(ONE, 999, (A, B), tickets=(999, 1)) == [(ONE, b"0")]
    site.leave(ONE, (A, B))
    assert site.join(ONE, 0, (A, B), tickets=(0, 0)) == []


def test_a_pause_of_the_replica_costs_no_time_at_the_front():
    site = Site()
    site.join(ONE, 0)
    site.join(TWO, 1)
    site.now += 60
    assert site.after(0.3) == []
    assert site.update(ONE)[1] == [(TWO, b"1")]


def _with_an_old_object():
    """Return a site where B has had many updates, the last by ONE from the front, and A has had none."""
    site = Site()
    for _ in range(20):
        site.join(ONE, 0, (B,))
        site.update(ONE, B)
    return site


@pytest.mark.parametrize("end", ["fails", "leaves", "times out"])
def test_a_place_does_not_depend_on_the_age_of_an_earlier_update_s_other_object(end):
    site = _with_an_old_object()
    assert site.join(ONE, 21, (A, B), tickets=(1, 21)) == [(ONE, b"0")]
    if end == "fails":
        site.replica._contention.queue.served(ONE, (A, B), site.now)
    elif end == "leaves":
        site.leave(ONE, (A, B))
    else:
        site.after(0.51)
        site.after(1)
    site.join(TWO, 5)
    assert site.join(ONE, 1) == [(ONE, b"0")]


def test_a_waiter_for_a_busy_and_an_old_object_is_ranked_on_the_busy_one():
    site = _with_an_old_object()
    site.join(TWO, 1)
    site.join(THREE, 3)
    assert site.join(ONE, 21, (A, B), tickets=(2, 21)) == []
    assert site.leave(TWO) == [(ONE, b"0")]


def test_waiters_that_are_first_on_one_object_each_do_not_let_all_others_pass():
    site = _with_an_old_object()
    site.join(TWO, 1)
    site.join(THREE, 21, (A, B), tickets=(2, 22))
    site.join(ONE, 22, (A, B), tickets=(3, 21))
    site.join(ONE_AGAIN, 4)
    assert site.leave(TWO) == [(THREE, b"0")]


def test_being_first_on_one_object_passes_only_those_who_need_it():
    site = _with_an_old_object()
    site.join(TWO, 1)
    site.join(THREE, 30, (A, B), tickets=(0, 22))
    site.join(ONE, 21, (A, B), tickets=(2, 21))
    assert site.replica._contention.queue.fronts[A].origin == THREE


def test_a_waiter_with_one_ticket_is_not_held_back_by_its_other_object():
    """Clients of protocol 15 show no ticket for each object."""
    site = _with_an_old_object()
    site.join(TWO, 5)
    assert site.join(ONE, 1, (A, B)) == [(ONE, b"0")]


@pytest.mark.parametrize("origin", [Origin(True, 1, 7), Origin(False, 77, 7)])
def test_servers_and_unknown_clients_get_no_place(origin):
    site = Site()
    assert site.join(origin, (1 << 64) - 1, hold_ms=(1 << 64) - 1) == [(origin, b"")]
    assert site.update(TWO)[0].status is Status.ACCEPTED
