"""Those who abuse offers: servers that lie about calls and rides, and malevolent fronts and waiters."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from qunfs.nfs.calls import changes_of
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import new_id
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.history import Kind, ObjectHistorySet
from qunfs.protocol.model.messages import Enqueue, FollowUpResult, JointEnqueue, QueryReply, Status, UpdateReply
from qunfs.protocol.model.operation import Code, Credentials, Operation
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted
from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.model.riders import BEFORE_NAMES, RIDERS_MAX, name_of, object_in
from qunfs.protocol.replica.state_machine import Send
from tests.simulation.files_rogue import FilesRogue, file_operation
from tests.simulation.liars import COLLUDED, Liar
from tests.simulation.network import Link
from tests.simulation.offers import Sent
from tests.simulation.rogues import Rogue
from tests.simulation.scripted import altered
from tests.support.ledgers import pack, unpack

if TYPE_CHECKING:
    from tests.simulation.crowd import Crowd

FRONTS: Final = ("fresh", "stale", "repeated", "foreign", "unknown", "with an extra object", "without an object")
"""What is wrong with the names or the objects of a malevolent front's record."""
WAITERS: Final = ("sound", "split", "withdrawn", "failing", "beyond its rights", "with a foreign id")
"""What is wrong with a malevolent waiter's offer."""
_HOLD_MS: Final = 20


class CallLiar(Liar):
    """A liar that also falsifies the names in its calls, and whether and how an offer has run."""

    world: Crowd

    def _spoil_call(self, send: Send) -> list[Send]:
        chance = self._queueing
        number = number_untrusted(send.payload)
        read = self._waiting.get((send.origin, number))
        if read is None or chance.random() < 0.5:
            return super()._spoil_call(send)
        objects = read.items[0].objects
        try:
            _, reply = parse_reply_untrusted(send.payload, (objects,), self.world.quorums.n)
        except QunfsError:  # A rogue has used the number twice.
            return [send]
        if not isinstance(reply, QueryReply) or chance.random() < 0.15:
            return self._lying("false refusals", send, UpdateReply(Status.REFUSED, answer=b"no").pack(number))
        (result,) = reply.results
        lie = "false rides"
        if result.followed is not None:
            result = result._replace(followed=chance.choice((None, result.followed._replace(answer=COLLUDED))))
        elif chance.random() < 0.5:
            (shown,) = self._shown_now(objects[:1])
            record = self.world.oracles.histories[self.world.mimicked()][objects[0]].latest
            result = result._replace(followed=FollowUpResult(objects[0], shown, record.lt, Code.OK, COLLUDED))
        else:
            lie = "false lists"
            names = [chance.randbytes(40), *[name_of(*sent) for sent in self.world.offers[-12:]]]
            result = result._replace(answer=b"0" + BEFORE_NAMES + b"".join(chance.choices(names, k=RIDERS_MAX)))
        return self._lying(lie, send, QueryReply((result,)).pack(number))


class QueueRogue(Rogue):
    """A rogue that knows the name of every offer.  Its messages about them arrive at once."""

    world: Crowd

    def __init__(self, world: Crowd, index: int) -> None:
        super().__init__(world, index)
        self._remembered = True
        self._queues /= 10  # More would soon bring turns, in which nobody rides.

    def _choose_deed(self) -> Callable[[], None]:
        if self.chance.random() < 0.1:
            return super()._choose_deed()
        return self.chance.choice((*[self._front] * 5, *[self._waiter] * 3, self._replay_front))

    def _deliver(self, link: Link, payload: bytes) -> None:
        if self._deed in ("front", "waiter", "ambush"):
            link.called.on_message(link, payload)
        else:
            super()._deliver(link, payload)

    def _update_of(self, home: int) -> Operation:
        """Return a new update that can share a record."""
        return self._operation((home,))

    def _failing(self, offer: Operation) -> Operation:
        return altered(offer, argument=pack((unpack(offer.argument)[0], (1_000,))))

    def _with_foreign_id(self, home: int) -> Operation:
        return altered(self._operation(tuple(self.world.ledgers)), home=home)

    # ---- at the front

    def _front(self) -> None:
        chance = self.chance
        world = self.world
        home = world.crowded
        how = chance.choice(("fresh", "fresh", *FRONTS))
        offering = world.servers[world.mimicked()].replica._contention.queue.offering(home, 1 << 62)
        if not offering:
            return
        names = chance.sample(sorted(offering), min(len(offering), chance.randint(1, 3)))
        if how in ("stale", "foreign"):
            offers = [sent for sent in world.offers if (sent.operation.home == home) == (how == "stale")]
            names += [name_of(*chance.choice(offers[-12:]))] if offers else []
        elif how == "repeated":
            names += names[-1:]
        elif how == "unknown":
            names.append(chance.randbytes(32) + home.to_bytes(8))
        objects = {object_in(name) for name in names}
        if how == "with an extra object":
            objects.add(chance.choice(world.objects))
        elif how == "without an object":
            objects.remove(object_in(names[0]))
        world.seen[f"malevolent fronts: {how}"] += 1
        quorums = world.quorums
        count = chance.choice((1, quorums.r - quorums.b, quorums.r, quorums.n, quorums.n, quorums.n))
        self._run(home, names, objects, chance.sample(range(quorums.n), count))

    def ambush(self, offer: Sent, late: Sequence[tuple[Link, bytes]]) -> None:
        """Name an offer whose client is done with it, just as the copies that the network has held back arrive."""
        self._deed = "ambush"
        self.world.seen["ambushes"] += 1
        name = name_of(*offer)
        self._run(offer.operation.home, [name], {object_in(name)}, list(range(self.world.quorums.n)), late)

    def _run(
        self, home: int, names: list[bytes], objects: set[int], to: list[int], late: Sequence[tuple[Link, bytes]] = ()
    ) -> None:
        """Take the front with the lowest ticket, send a record with these riders, and leave."""
        operation = altered(self._update_of(home), riders=b"".join(names))
        servers = self._some(self.world.quorums.q)
        shown = self._current(servers, sorted(objects.union(operation.objects)))
        views = tuple(ObjectHistorySet.of(obj, histories, mask_of(sorted(servers))) for obj, histories in shown.items())
        lot = self._number()
        self._tell(to, Enqueue((home,), 0, lot, _HOLD_MS))
        for link, payload in late:
            link.called.on_message(link, payload)
        self._send_request(Request(Kind.METHOD, self.address.index, operation.session, operation, views), to, {})
        self._tell(to, Enqueue((home,), 0, lot, 0))

    def _replay_front(self) -> None:
        """Send its last requests again, to servers that may have missed them."""
        for target, payload in self._sent[-self.world.quorums.n :]:
            self._send(target, payload)

    def _tell(self, servers: Sequence[int], message: Enqueue | JointEnqueue) -> None:
        for server in servers:
            self._send(server, message.pack(self._number()))

    # ---- in the queue

    def _waiter(self) -> None:
        chance = self.chance
        world = self.world
        home = world.crowded
        how = chance.choice(WAITERS)
        offer = self._with_foreign_id(home) if how == "with a foreign id" else self._update_of(home)
        if how == "failing":
            offer = self._failing(offer)
        elif how == "beyond its rights":
            offer = altered(offer, credentials=Credentials(0, world.rights[1].gids[0]))
        world.seen[f"malevolent waiters: {how}"] += 1
        world.offers.append(Sent(self.address.index, offer))
        ticket = world.oracles.established[home][-1].lt.time + 1
        request = Enqueue((home,), ticket, self._number(), _HOLD_MS)
        servers = chance.sample(range(world.quorums.n), world.quorums.n)
        cut = chance.randrange(1, len(servers)) if how == "split" else len(servers)
        self._tell(servers[:cut], JointEnqueue(request, (), offer))
        if how == "split":
            self._tell(servers[cut:], JointEnqueue(request, (), self._operation(offer.objects, offer)))
        stays_s = chance.random() * (0.03 if how == "withdrawn" else 0.15)
        leave = request._replace(ticket=chance.choice((0, ticket + 1, 1 << 63)), hold_ms=0)
        world.clock.after(stays_s, partial(self._tell, servers, leave))


class FilesQueueRogue(QueueRogue, FilesRogue):
    """The same on a file system, where its updates are creates."""

    def _create(self, home: int, name: str, new: int) -> Operation:
        argument = (home, name.encode(), new, changes_of(sattr3(mode=0o600)), None)
        numbered = (self._more.choice(self._sessions), 1 + len(self._operations))
        operation = file_operation("dir.create", (home, new), argument, self.world.clock.wall_ns(), home, *numbered)
        self._operations.append(operation)
        return operation

    def _update_of(self, home: int) -> Operation:
        world = self.world
        name = f"rogue{self.address.index}.{self._number()}"
        new = new_id(home, world.quorums.n, False, self.chance.getrandbits)
        world.meet([(new, "")])
        world.journal.attempt(name, "create", (home, name, 0o600, True), new, world.clock.now)
        return self._create(home, name, new)

    def _failing(self, offer: Operation) -> Operation:
        return altered(offer, argument=pack(None))

    def _with_foreign_id(self, home: int) -> Operation:
        """Return a create with the private id that a correct client has offered.  It must never take effect."""
        world = self.world
        taken = [object_in(name_of(*sent)) for sent in world.offers if sent.operation.nonce]
        return self._create(home, "stolen", taken[-1] if taken else world.tree.goes)
