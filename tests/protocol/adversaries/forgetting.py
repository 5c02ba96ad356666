"""A stage on which servers lose their disks, and the schedule says when what they ask about their past arrives."""

from collections.abc import Callable, Sequence

from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.history import Candidate, Kind, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import StartupQuery, Type
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP, incarnation_after
from qunfs.protocol.replica.startup import Stage as Begun
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.stage import ScriptedWithLiar
from tests.simulation.scripted import ISOLATED
from tests.simulation.watched import WatchedStore
from tests.support.harness import Harness, fetching, peer_of
from tests.support.ledgers import unpack

Mail = Callable[[int, int, bytes], bytes | None]
"""What arrives of what one server sends another; None when it is lost."""
_PAST = (Type.STARTUP_QUERY, Type.HISTORY_QUERY, Type.STARTUP_REPLY, Type.HISTORY_REPLY)


def _as_sent(_sender: int, _receiver: int, payload: bytes) -> bytes:
    return payload


def cut(*pair: int) -> Mail:
    """Nothing gets from one of these servers to another."""
    return lambda sender, receiver, payload: None if sender in pair and receiver in pair else payload


def announces(payload: bytes) -> bool:
    """Whether a message tells others which life a server lives."""
    if payload[0] != Type.STARTUP_QUERY:
        return payload[0] == Type.INCARNATIONS_REPLY
    _, question = parse_to_server_untrusted(payload, 0)
    return isinstance(question, StartupQuery) and question.settled


def heard_by_one(server: int, one: int) -> Mail:
    """Nobody but one other server hears which life a server begins, and that one cannot reach the rest."""

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        if one in (sender, receiver):
            return payload if server in (sender, receiver) else None
        return None if sender == server and announces(payload) else payload

    return mail


def without(*servers: int) -> Mail:
    """These can reach no other server."""
    return lambda sender, receiver, payload: None if sender in servers or receiver in servers else payload


class Forgetting(ScriptedWithLiar):
    """Benign servers only.  What they ask each other about their past waits for :meth:`go`."""

    def __init__(self, objects: Sequence[int], b: int, t: int) -> None:
        self.ahead_s = 0.0
        """How far clocks have been set since; monotonic ones go on."""
        self.rows = [MemoryRows() for _ in range(threshold(b, t).n)]
        self._waiting: list[tuple[int, int, bytes]] = []
        self._counts: set[int] = set()
        """Those that have lost their disk, while what they said before may still count."""
        super().__init__(objects, t, b, liar=False)
        self.go(1.0)

    @property
    def wall_ns(self) -> int:
        return super().wall_ns + int(self.ahead_s * 1e9)

    def incarnation(self, later: int = 0) -> int:
        """The number of a life that begins now, or one of the next that a liar may begin."""
        return incarnation_after(0, self.wall_ns) + later * INCARNATION_STEP

    # ---- servers that start

    def start(self, server: int, ahead_s: float = 0.0) -> Replica:
        """A server starts with what is on its disk; what was on its way to it or from it is lost.

        Its clock is so much ahead of all others.
        """
        self._waiting = [item for item in self._waiting if server not in item[:2]]
        self.skews[server] = ahead_s
        replica = self.start_on(server, WatchedStore(self.rows[server], DEFAULT_LIMITS))
        replica.begin()
        return replica

    def put_back(self, server: int, rows: MemoryRows) -> None:
        """A server starts with a copy of its disk."""
        self.rows[server] = rows
        self.start(server)

    def lose(self, server: int) -> None:
        """A server's disk is gone; it starts with an empty one."""
        self.rows[server] = MemoryRows()
        self._counts.add(server)
        self.oracles.lost(server)
        self.start(server)

    def announce_start(self, server: int) -> None:
        """What a server does every few seconds."""
        self._post(server, self.replicas[server].announce_start(self.now))
        self.commit(server)

    def is_whole(self, server: int) -> bool:
        """Whether it knows all that it should."""
        return self.replicas[server]._unfinished_startup is None

    def knows(self, server: int, obj: int) -> bool:
        """Whether it knows its past with an object."""
        startup = self.replicas[server]._unfinished_startup
        return startup is None or startup.knows(obj)

    # ---- messages between servers

    def go(self, seconds: float, mail: Mail = _as_sent) -> None:
        """Let time pass, and what servers ask about their past arrive."""
        until = self.now + seconds
        while self.now < until:
            for server in self.replicas:
                self._post(server, self.tick(server))
            for _ in range(50):
                waiting = self._waiting
                self._waiting = []
                for sender, receiver, payload in waiting:
                    arrived = mail(sender, receiver, payload)
                    if arrived is not None:
                        self._post(receiver, self.step(receiver, Origin(True, sender, 0), arrived))
                if not self._waiting:
                    break
            self.now += 0.1

    def _post(self, sender: int, sends: Sequence[Send]) -> None:
        self._waiting += [(sender, peer, send.payload) for send in sends if (peer := peer_of(send)) is not None]

    def post(self, sender: int, receiver: int, payload: bytes) -> None:
        """One server sends another something that it would not send by itself."""
        self._waiting.append((sender, receiver, payload))

    def deliver(self, server: int, origin: Origin, payload: bytes) -> list[bytes]:
        """No time passes."""
        return Harness.deliver(self, server, origin, payload)

    def passes(self, sender: int, receiver: int, payload: bytes) -> bool:
        if payload[0] in _PAST:
            self.post(sender, receiver, payload)
        return payload[0] not in _PAST

    def commit(self, server: int) -> None:
        super().commit(server)
        self.replicas[server].changes()
        startup = self.replicas[server]._unfinished_startup
        oracles = self.oracles
        if server in self._counts and (startup is None or startup.stage is Begun.REBUILDING):
            self._counts.discard(server)
            oracles.void(server)
        if server in oracles.forgotten:
            oracles.forgotten[server] = {obj for obj in oracles.objects if not self.knows(server, obj)}
            if not oracles.forgotten[server]:
                del oracles.forgotten[server]

    # ---- requests

    def do(
        self, kind: Kind, objects: Sequence[int], shown: Sequence[int], to: Sequence[int], client: int = 1
    ) -> Candidate:
        """Have servers accept a request that shows what some of them have now; its record."""
        return self.take(self.showing(kind, [self.shown(obj, shown) for obj in objects], client), to)

    def held(self, obj: int) -> dict[int, ReplicaHistory]:
        """What each server has of an object."""
        return {server: self.stores[server].history(obj) for server in self.benign}

    def reader(self, servers: Sequence[int], obj: int) -> Client:
        """A correct client that reaches only these servers and has begun to read a ledger."""
        client = self.client()
        for server in servers:
            self.connect(client, [server])
            self.greet(client, [server])
        client.submit_query([fetching([obj])], self.now)
        return client

    def serve(self, client: Client, to: Sequence[int]) -> None:
        """Have some servers answer what a client asks them, as long as it asks."""
        while self.exchange(client, lambda s, payload: self._answer(s, ISOLATED, payload) if s in to else ()):
            pass

    def greet(self, client: Client, servers: Sequence[int]) -> None:
        """Have servers tell a client which lives they know of."""
        for server in servers:
            greeting = self.replicas[server].greeting()
            if greeting:
                client.receive(server, greeting, self.now)

    def entries(self, servers: Sequence[int], obj: int) -> list[tuple[bytes, ...]]:
        """What a correct client reads that reaches these servers only."""
        client = self.reader(servers, obj)
        (answer,) = self.result(client, lambda s, payload: self._answer(s, ISOLATED, payload) if s in servers else ())
        return list(unpack(answer.value))
