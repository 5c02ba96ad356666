"""What bounds malevolent clients does not hold up correct ones that are busy, or alone with liars."""

from collections.abc import Callable, Generator, Iterator
from typing import Any

import pytest

from qunfs.protocol.client import repair as repairing
from qunfs.protocol.client.context import Pause
from qunfs.protocol.client.phase import Phase
from qunfs.protocol.client.repair_plan import NeedObjects, Ready, Stuck
from qunfs.protocol.client.update_round import Outcome
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import ZERO, Kind
from qunfs.protocol.model.messages import HEADER, Adopt, AskTurns, Query, QueryItem, Status, Type, UpdateReply
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.admission import RepairRate
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.protocol.contention import _NOBODY, _NOTHING, FOUGHT_FOR, RIVAL, ContentionHarness, Visitor, Worker
from tests.simulation.scripted import ISOLATED, A, Scripted

FIRST = 10_000


class BusyClient(Visitor):
    """A correct client with many operations under way, each on another object."""

    def __init__(self, site: ContentionHarness, number: int) -> None:
        super().__init__(site, number)
        self.done = 0
        self.under_way = 0
        self.most = 0
        self._due: float | None = None
        self._calls: Iterator[tuple[str, int]] = iter(())

    def do(self, method: str, objects: list[int], most: int, seconds: float) -> int:
        """So many at a time, for so long or until all is done; how many are."""
        self.done = 0
        self.most = most
        end = self.site.clock.now + seconds
        self._calls = iter([(method, obj) for obj in objects])
        self.go_on()
        while self.done < len(objects) and self.site.clock.now < end:
            self.site.clock.step()
        return self.done

    def go_on(self) -> None:
        now = self.now()
        while True:
            while self.client.completions:
                assert self.client.completions.pop().error is None
                self.done = self.done + 1
                self.under_way = self.under_way - 1
            following = next(self._calls, None) if self.under_way < self.most else None
            if following is None:
                break
            method, obj = following
            call = Call(method, ((obj, "counter"),), _NOTHING, _NOBODY, home=obj)
            self.under_way += 1
            if method == "counter.fetch":
                self.client.submit_query([call], now)
            else:
                self.client.submit_update(call, now)
        super().go_on()

    def set_timer(self, due: float) -> None:
        if self._due is None or due < self._due:
            self._due = due
            self.site.clock.after(due - self.site.now, self._tick)

    def _tick(self) -> None:
        self._due = None
        self.client.tick(self.now())
        self.go_on()


# ---- ids that nobody has used


def test_who_has_had_its_share_of_unused_ids_does_not_ask_without_a_pause() -> None:
    """It would be asking again at once if it were told that the reply was full."""
    world = Scripted(objects=(A,), liar=False)
    items = tuple(QueryItem((obj,), (b"",), want_auth=True) for obj in range(1_000, 1_200))
    for replica in world.replicas.values():
        replica.step(Origin(False, ISOLATED, 2), Query(items).pack(1), world.now, world.wall_ns)
    assert world.isolated("fetch", (A,), lying=False) < 20


@pytest.mark.full
def test_a_replica_that_was_rebuilt_does_not_stop_a_busy_client() -> None:
    """It has no history of anything, nor has the sixth server of what it was not asked for.

    With 50 a second instead of 200 and fewer operations at once, to keep the test short.
    """
    site = ContentionHarness(round_trip=0.01)
    objects = list(range(FIRST, FIRST + 300))
    for replica in site.replicas.values():
        replica._reader._unused_rate = RepairRate(1e9)
    assert BusyClient(site, 1).do("counter.increment", objects, 200, 10.0) == 300
    site.start(0)
    for replica in site.replicas.values():
        replica._reader._unused_rate = RepairRate(50.0)
    assert BusyClient(site, 2).do("counter.fetch", objects, 16, 8.0) == 300  # 450 tokens for 250 objects
    assert not any(replica.wasted_work.lost for replica in site.replicas.values())


# ---- adoptions


def test_an_adoption_that_is_vouched_for_costs_little_whoever_asked_first() -> None:
    """A rival asks for the same adoptions a moment earlier: what the other client is charged is never given back."""
    objects = tuple(range(60, 72))
    world = Scripted(objects=objects, liar=False)
    for obj in objects:
        assert world.send(world.request(Kind.METHOD, (obj,), range(5)), range(4)) == [Status.ACCEPTED] * 4
    rival = Origin(False, 2, 1)
    correct = Origin(False, 3, 1)
    assert [_adopt(world, obj, [rival, correct]) for obj in objects] == [Status.ACCEPTED] * len(objects)


def test_an_adoption_that_is_vouched_for_is_not_put_off_for_others_in_vain() -> None:
    """While the replica asks its peers about one record, it hears that another one of the same client is unknown."""
    world = Scripted(objects=(60,), liar=False)
    client = Origin(False, 3, 1)
    assert world.send(world.request(Kind.METHOD, (60,), range(5)), range(4)) == [Status.ACCEPTED] * 4
    rate = world.replicas[4]._adoption_rate
    assert _adopt(world, 60, [client], lambda: rate.charge(3, 0, 1_000.0, world.now)) is Status.ACCEPTED


def _adopt(world: Scripted, obj: int, origins: list[Origin], meanwhile: Callable[[], None] = lambda: None) -> Status:
    """What the last of these is told after all have asked the fifth server to adopt what the others have."""
    payload = Adopt(world.history(0, obj).latest, 0b1111).pack(8)
    waiting = [(4, send) for origin in origins for send in world.step(4, origin, payload)]
    meanwhile()
    status = None
    while waiting:
        at, send = waiting.pop(0)
        if send.origin == origins[-1]:
            reply = parse_reply_untrusted(send.payload, ((obj,),), 6)[1]
            assert isinstance(reply, UpdateReply)
            status = reply.status
        elif send.origin is None or send.origin.is_server:
            to = send.server if send.origin is None else send.origin.principal
            waiting += [(to, more) for more in world.step(to, Origin(True, at, 0), send.payload)]
    assert status is not None
    return status


# ---- turns


class _PutOff:
    """A phase in which a client was told to wait."""

    too_late = False
    contended = True

    def turn(self) -> float:
        return 0.9

    def meets_tombstone(self) -> bool:
        return False

    def update_replies(self) -> list[Any]:
        return []


@pytest.mark.pure
@pytest.mark.parametrize("then", [NeedObjects(frozenset((A, 61)), (A, 61)), Stuck()], ids=["siblings", "stuck"])
def test_a_client_waits_once_for_its_turn(then: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """When the first read of its turn leads to no step, it must not sleep through the turn."""

    def put_off(*_: object) -> Generator[Phase, Any, Any]:
        yield from ()
        return Outcome(False), _PutOff()

    class Planner:
        plans = iter([repairing.Inline(ZERO, 0), then, Ready()])

        def repair(self, *_: object) -> Any:
            return next(self.plans)

        def method_views(self, *_: object) -> None:
            return None

    context = Worker(ContentionHarness(), 1).client._context
    context.planner = Planner()  # type: ignore[assignment]
    monkeypatch.setattr(repairing, "adopt", put_off)
    pauses = [step.seconds for step in repairing.repair(context, (A,), A) if isinstance(step, Pause)]
    assert pauses.count(0.9) == 1


@pytest.mark.full
def test_a_busy_client_that_waits_for_its_turns_is_answered() -> None:
    """Forty updates on forty objects are put off once each: that is not one client that does not wait."""
    site = ContentionHarness(round_trip=0.02)
    objects = list(range(FIRST, FIRST + 40))
    mount = BusyClient(site, 1)
    assert mount.do("counter.increment", objects, 40, 5.0) == 40

    def hold(begin: bool = False) -> None:
        for start in range(0, 40, 8):
            message = AskTurns(tuple(objects[start : start + 8]), begin).pack(0)
            for server in range(6):
                site.carry(server, Origin(False, RIVAL, 1), message, haste=10)
        site.clock.after(0.06, hold)

    hold(begin=True)
    site.run(0.2)
    mount.do("counter.increment", objects * 1_000, 40, 4.0)
    assert mount.client.counters["turns awaited"] > 0
    assert mount.client.rpc.counters["resends"] == 0


# ---- suspicions


class DamagedAndLying(ContentionHarness):
    """Server 4 does without the object, as after a damaged row; 0 refuses updates, and 1 finds its MACs bad."""

    def arrive(self, server: int, origin: Origin, payload: bytes) -> None:
        kind, number = HEADER.unpack_from(payload)
        reply = None
        if server == 4 and kind in (Type.QUERY, Type.UPDATE, Type.ADOPT):
            reply = UpdateReply(Status.BUSY)
        elif server == 0 and kind in (Type.UPDATE, Type.ADOPT):
            reply = UpdateReply(Status.FAIL, histories=self.replicas[0]._current((FOUGHT_FOR,)))
        if reply is None:
            super().arrive(server, origin, payload)
        else:
            self.dispatch(server, [Send(origin, -1, reply.pack(number))])


def test_a_damaged_object_is_no_contender() -> None:
    """One correct client, t = 2 and b = 1: what a liar and a damaged replica refuse says something about the liar."""
    site = DamagedAndLying(round_trip=0.01, quorums=threshold(1, 2, 9))
    bad = Authenticator(0, site.keys[0] | {1: bytes(32)})
    site.replicas[0]._authenticator = site.replicas[0]._reader._authenticator = bad
    worker = Worker(site, 1)
    site.run(2.0)
    assert worker.done > 50
