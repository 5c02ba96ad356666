"""Clients that make and remove ledgers, and go on naming the dead ones; and malevolent ones that disturb them."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.errors import OutcomeUnknown, Removed
from qunfs.protocol.model.history import ZERO_HISTORY, Kind, ObjectHistorySet
from qunfs.protocol.model.operation import GROUP, NO_SESSION, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from tests.simulation.clients import CREDENTIALS, ClientNode
from tests.simulation.journal import Done
from tests.simulation.oracles import Violation
from tests.simulation.rogues import Rogue
from tests.support.ledgers import LEDGER, pack, unpack
from tests.support.reference_model import DEAD

REMOVING: Final = 0.3
"""The share of updates that remove one of their objects, if one of them is mortal."""
HEEDLESS: Final = 0.2
"""The share of updates whose method does not look whether its objects are removed."""


class Mourner(ClientNode):
    """A correct client."""

    def __init__(self, world, index, incarnation, loops, read_only=False):
        super().__init__(world, index, incarnation, loops, read_only)
        self.skew_s *= world.skews
        self._homes: dict[bytes, int] = {}

    def submit_random(self) -> None:
        chance = self.chance
        world = self.world
        made = [obj for obj in world.ledgers if len(world.oracles.established[obj]) > 1]
        unmade = [obj for obj in world.ledgers if obj not in made]
        living = [obj for obj in made if not world.oracles.is_dead(obj)]
        likely = [*world.immortals, *made, *living, *sorted(world.oracles.graves), *unmade[:2]]
        objects = {chance.choice(likely) for _ in range(chance.choice((1, 1, 2, 2, 3)))}
        if chance.random() < 0.4:
            objects.add(world.immortals[0])
        self.submit("fetch" if self.read_only or chance.random() < 0.25 else "append", tuple(sorted(objects)))

    def _call(self, what: str, name: bytes, objects: tuple[int, ...]) -> Call:
        call = super()._call(what, name, objects)
        chance = self.chance
        world = self.world
        if what != "append":
            return call
        if world.immortals[0] in objects and chance.random() < 0.7:  # updates of one home form groups
            call = replace(call, home=world.immortals[0])
        self._homes[name] = call.home
        if chance.random() < HEEDLESS:
            return replace(call, argument=pack((name, None)))
        mortals = [place for place, obj in enumerate(objects) if obj not in world.immortals]
        removed = chance.choice(mortals) if mortals and world.more_work() and chance.random() < REMOVING else None
        return replace(call, method="ledger.remove", argument=pack((*unpack(call.argument), removed)))

    def _refused(self, done: Done, error: Exception) -> None:
        world = self.world
        if isinstance(error, Removed):
            self._told(done, pack(DEAD))
        elif isinstance(error, OutcomeUnknown):
            lose_answer(self, done.name.decode(), self._homes[done.name])
            world.seen["lost answers of updates that ran"] += done.name in world.oracles.entries(done.objects[0])
        else:
            super()._refused(done, error)


def lose_answer(client: ClientNode, name: str, home: int) -> None:
    """An update ends in OutcomeUnknown."""
    if not client.world.oracles.is_dead(home):
        raise Violation(f"answers: that of {name} is lost, although its home is alive")
    client.world.trace(f"{client.address} does not learn what came of {name}")
    client.world.seen["lost answers"] += 1


class GraveRobber(Rogue):
    """A malevolent client.  Some of its usual half-done updates are removals."""

    def __init__(self, world, index):
        super().__init__(world, index)
        self._kept: list[Request] = []
        """Requests that were good once, and that nobody has seen."""
        self._used: list[Request] = []

    def _choose_deed(self) -> Callable[[], None]:
        if self._more.random() < 0.4:
            return super()._choose_deed()
        return self._more.choice((self._keep, self._exhume, self._remake, self._leave_out, self._renew, self._kill))

    def rob(self) -> None:
        """Try to bring a dead object back."""
        self._deed, deed = self._more.choice((("exhume", self._exhume), ("remake", self._remake)))
        deed()

    def exhume_all(self) -> None:
        """Send every server its last requests for reaped objects.  Few runs reap anything while the faults last."""
        self._deed = "exhume"
        for request in self._of_the_reaped(self._used + self._kept)[-4:]:
            self._send_request(request, self._everybody(), {})

    def _of_the_reaped(self, requests: list[Request]) -> list[Request]:
        return [one for one in requests if any(view.obj in self.world.oracles.graves for view in one.views)]

    def _send_request(self, request, targets, spoofs) -> None:
        if not spoofs:
            self._used.append(request)
        super()._send_request(request, targets, spoofs)

    def _operation(self, objects: tuple[int, ...], like: Operation | None = None) -> Operation:
        operation = super()._operation(objects, like)
        return self._removing(operation) if self._deed == "kill" or self._more.random() < 0.1 else operation

    def _removing(self, operation: Operation) -> Operation:
        """The same append, but that it removes one of its objects."""
        mortals = [place for place, obj in enumerate(operation.objects) if obj not in self.world.immortals]
        if not mortals:
            return operation
        name = unpack(operation.argument)[0]
        place = self._more.choice(mortals)
        self.world.journal._attempts[-1].argument = (name, None, place)
        self._operations[-1] = _like(operation, "ledger.remove", pack((name, None, place)))
        return self._operations[-1]

    def _some_objects(self) -> tuple[int, ...]:
        return tuple(sorted(self._more.sample(self.world.ledgers, self._more.choice((1, 2, 2)))))

    def _method_on(self, objects: tuple[int, ...], operation: Operation | None = None) -> Request | None:
        shown = self._current(self._some(self.world.quorums.q), objects)
        request = self._build(shown, Kind.METHOD, again=operation or self._operation(objects), insist=Kind.METHOD)
        return request if request and all(view.mask for view in request.views) else None

    def _few(self) -> list[int]:
        quorums = self.world.quorums
        benign = self.world.oracles.benign
        count = self._more.choice((1, quorums.r - quorums.b, quorums.r, quorums.q - quorums.b, quorums.q - quorums.b))
        return self._more.sample(benign, min(count, len(benign)))

    def _everybody(self) -> list[int]:
        return list(range(self.world.quorums.n))

    # ---- deeds

    def _kill(self) -> None:
        """A removal for some servers only."""
        request = self._method_on(self._some_objects()) if self._more.random() < 0.5 else None
        if request is not None:
            self._send_request(request, self._few(), {})

    def _keep(self) -> None:
        request = self._method_on(self._some_objects())
        if request is not None:
            self._kept.append(request)

    def _exhume(self) -> None:
        """What it has kept of an object that is reaped by now."""
        if old := self._of_the_reaped(self._kept):
            self._send_request(self._more.choice(old), self._everybody(), {})

    def _remake(self) -> None:
        """The first update of a reaped id."""
        graves = sorted(self.world.oracles.graves)
        if graves:
            operation = self._operation((self._more.choice(graves),))
            views = (ObjectHistorySet.of(operation.home, {}, 0),)
            request = Request(Kind.METHOD, self.address.index, operation.session, operation, views, ())
            self._send_request(request, self._everybody(), {})

    def _leave_out(self) -> None:
        """An update that shows its home only, be the others dead or not; alone, or in a group with one that may run."""
        objects = tuple(sorted(self._more.sample(self.world.ledgers, 2)))
        operation = self._operation(objects)
        if self._more.random() < 0.5:
            pair = (operation, self._operation((operation.home,)))
            self._operations[-1] = operation  # sent again alone, under its own number, the second would run twice
            members = tuple(_like(one, one.method, one.argument, operation.client_time) for one in pair)
            operation = _like(operation, GROUP, pack([member.wire for member in members]), members=members)
        shown = self._current(self._some(self.world.quorums.q), (operation.home,))[operation.home]
        views = (ObjectHistorySet.of(operation.home, shown, sum(1 << server for server in shown)),)
        request = Request(Kind.METHOD, self.address.index, operation.session, operation, views, ())
        self._send_request(request, self._more.choice((self._few(), self._everybody())), {})

    def _renew(self) -> None:
        """A barrier on all objects of a removal, by a view that does not prove it; and soon a copy for few."""
        oracles = self.world.oracles
        heads = [(obj, history.head) for obj, history in oracles.histories[self.world.mimicked()].items()]
        removals = [head for obj, head in heads if oracles.is_final(obj, head.src)]
        if not removals:
            return
        removal = self._more.choice(removals)
        order = sorted(self._everybody(), key=lambda s: self._shows(s, removal.whole[0]).holds(removal.src))
        shown = {obj: {s: self._shows(s, obj) for s in self._view(order)} for obj in removal.whole}
        request = self._build(shown, Kind.BARRIER, insist=Kind.BARRIER)
        assert request is not None
        self._send_request(request, self._everybody(), {})
        if self._more.random() < 0.7:
            self.world.clock.after(4 * self.world.network.weather.delay_s, lambda: self._copy(removal.whole))

    def _shows(self, server: int, obj: int):
        return self.world.oracles.histories.get(server, {}).get(obj, ZERO_HISTORY)

    def _copy(self, objects: tuple[int, ...]) -> None:
        request = self._build(self._current(self._some(self.world.quorums.q), objects), Kind.COPY, insist=Kind.COPY)
        if request is not None and self.world.more_work():
            self._deed = "renew"
            self._send_request(request, self._few(), {})


def _like(
    operation: Operation, method: str, argument: bytes, member_at: int = 0, members: tuple[Operation, ...] = ()
) -> Operation:
    """Another operation on the same objects; as a member of a group, if the time of that is given."""
    fields = (operation.objects, (LEDGER,) * len(operation.objects), method, PROTOCOL, argument, CREDENTIALS)
    if member_at:
        return Operation(*fields, member_at, operation.home, NO_SESSION, 0)
    numbered = (operation.client_time, operation.home, operation.session, operation.sequence)
    return Operation(*fields, *numbered, members=members)
