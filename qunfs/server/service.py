"""The service loop of one replica: a batch of frames, one storage transaction, one commit, then the replies."""

import logging
import math
import os
import shlex
import signal
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from types import MappingProxyType
from typing import Any, Final

from qunfs import native
from qunfs.base import garbage_collection
from qunfs.base.system_errors import explained
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.cluster.gate import Gate
from qunfs.cluster.history import link_of
from qunfs.cluster.successor import renewed_servers
from qunfs.cluster.watcher import Watcher
from qunfs.host.reloading import Word, give_word
from qunfs.net.connection import Connection
from qunfs.net.introductions import RELEASE
from qunfs.net.reactor import Reactor
from qunfs.net.stopping import Stopping, finish_requests_first
from qunfs.net.tls import Peer
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.errors import DataLost, LocalError, MalformedMessage, NotThoughtOf, QunfsError, StorageError
from qunfs.protocol.model.messages import Chore
from qunfs.protocol.model.protocols import PROTOCOL
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.registers.messages import is_about_registers
from qunfs.server.checkpoints import Checkpoints
from qunfs.server.compaction import Compaction
from qunfs.server.links import QUEUED_FOR_PEER_MAX as QUEUED_FOR_PEER_MAX
from qunfs.server.links import Links
from qunfs.server.lmdb_rows import Durability
from qunfs.server.registers import RegisterService
from qunfs.server.store import ACCEPTED_LOSS, ReplicaStore, open_store, set_aside
from qunfs.server.sweep import Sweep
from qunfs.server.turns import Turns

log = logging.getLogger("qunfs.server")

IDLE_WAIT_S: Final = 0.5
"""The reactor notices a cut, and repeats a call, only when it is polled."""
SYNC_TICK_S: Final = 0.05
LOOK_S: Final = 1.0
"""How often to look whether the disk has room, who is out of reach, and what the time is."""
_ROOM_WAIT_S: Final = 0.2
MARK_EVERY_S: Final = 10.0
"""How old a copy of the data may be that nobody can tell from the data itself."""
COMPLAINT_EVERY_S: Final = 10.0
"""How often the log says what a peer does wrong: it can call again at once, and the log is on a disk."""
REPLY_BYTES_AT_ONCE: Final = 8 << 20
"""Replies beyond this leave before the rest of a wake-up is looked at: short questions can have long answers."""
_DAMAGED_NAMED: Final = 5
"""How many damaged objects the log names."""
_RELEASES_NAMED: Final = 256

_STILL_TAKEN: Final = {
    Room.SHORT: "asks clients to make nothing new",
    Room.LOW: "takes removals and changes, and nothing new",
    Room.NONE: "takes no changes",
}

SHUNNED_S: Final = 60.0
"""How long a peer is refused after its message crashed the replica: it could otherwise keep all servers restarting."""

ReplicaFactory = Callable[..., Replica]


class Stumbled(QunfsError):
    """A peer's message caused an unexpected exception in the replica, which is a bug."""

    def __init__(self, peer: Peer) -> None:
        super().__init__(f"something that {peer} has sent was not thought of")
        self.peer = peer


class Service:
    """One replica on its sockets and its disk."""

    def __init__(
        self,
        cluster: Cluster,
        server: int,
        store: ReplicaStore,
        durability: Durability,
        factory: ReplicaFactory,
        shunned: Mapping[Peer, float] = MappingProxyType({}),
        reads: int = 0,
    ) -> None:
        """``shunned``: until when, by the monotonic clock, certain peers are refused."""
        self._cluster, self._server, self._store, self._durability = cluster, server, store, durability
        self._file_hash = link_of(cluster)[1]
        self._shunned = shunned
        self._types = " ".join(sorted([path.stem for path in cluster.types_directory(server).glob("*.py")]))
        self.on_reload: Callable[[Cluster], None] | None = None
        self.sweep = Sweep(store, cluster.limits)
        self._checkpoints = Checkpoints(store)
        self._turns = Turns(self)
        self._reactor = Reactor(self._turns, cluster.server_tls(server), cluster.peers)
        self._rights: dict[int, Rights] = {}
        self._links: dict[int, Connection] = {}
        self._gate = Gate(cluster, server)
        self._use_gate()
        self._authenticator = Authenticator(server, cluster.pair_keys(server))
        self._replica = factory(
            server,
            cluster.quorums,
            self._authenticator,
            REGISTRY,
            store,
            self._rights,
            limits=cluster.limits,
            describe=self._describe,
        )
        self.registers = RegisterService(cluster, server, durability)
        self.compaction = Compaction(store, server, cluster.n)
        self._replica.on_chore = self._take_chore
        self._lost = self._replica.patience.lost
        """Clients that ask for too much: the replica adds them."""
        self._watcher = Watcher(f"server {server}", log, self._take_over)
        self.reads = reads
        """How often this process has read cluster.toml again."""
        self._origins: dict[Connection, Origin] = {}
        self._next_link = 1
        self._others = Links([other for other in range(cluster.n) if other != server], self._dial)
        self._started = time.monotonic()
        self._stopping = Stopping()
        self._complained: dict[Peer, float] = {}
        """When the log was last told of what a peer sends."""
        self._damaged_told = 0
        """Of how many damaged objects the log knows."""
        self._last_tick = 0.0
        self._next_look = 0.0
        self._marked = self._started
        self._checkpoints_seen = -1
        self._waits_for_room = False
        self._told_unnoted = False
        self._batches = 0
        self._frames = 0
        self._bytes_closed = 0

    # ---- life

    @property
    def cluster(self) -> Cluster:
        """What this replica goes by now."""
        return self._cluster

    def begin(self) -> None:
        """Have the replica ask the others first what they know of it.  Raises Outdated."""
        self._take_place()
        self._replica.begin()

    def _take_place(self) -> None:
        """Raises Outdated if the data is that of a server which this one replaces."""
        self._store.take_place(self._cluster.servers[self._server].replacement)

    def status(self) -> dict[str, Any]:
        """What the replica says about itself."""
        return self._replica.status()

    def add_reader(self, fd: int, callback: Callable[[], None]) -> None:
        """Call back between two batches when a descriptor is readable."""
        self._reactor.add_reader(fd, callback)

    def close(self) -> None:
        """Let go of all connections and addresses."""
        self._reactor.close()

    def listen(self) -> None:
        """Take calls, and orders to stop, from now on.  Raises LocalError for an address that cannot be had."""
        self._stopping.listen()
        self._stopping.listen_for_hangups()
        finish_requests_first()
        host, port = self._cluster.listen_host(self._server), self._cluster.servers[self._server].port
        self._reactor.listen(host, port, self._cluster.local_directory(self._server))
        log.info("server %d listens on %s:%d, durability %s", self._server, host, port, self._durability)
        self._give_word()

    def run(self) -> None:
        """Serve until SIGTERM or SIGINT.  Raises StorageError."""
        self._store.wait_for_room(self._wait_for_room)
        busy = self._replica.busy()
        collector = garbage_collection.Collector(time.monotonic())
        with self._stopping.waking(self._reactor):
            while self._stopping.signal is None:
                now = time.monotonic()
                if now >= collector.due:
                    collector.step(now)
                wait_s = self._checkpoints.step()  # before the look: a checkpoint takes room
                if now >= self._next_look or self._store.checkpoints != self._checkpoints_seen:
                    self._look_around()
                if self._stopping.hung_up:
                    self._stopping.hung_up = False
                    self._reload()
                wait_s = min(wait_s, self._sweep_on())
                if self.compaction.is_wanted:
                    self.compaction.work()
                    wait_s = min(wait_s, self.compaction.wait_s())
                self._turns.poll(self._reactor, min(SYNC_TICK_S if busy else IDLE_WAIT_S, wait_s))
                busy = self._replica.busy()
                if busy and time.monotonic() - self._last_tick >= SYNC_TICK_S:
                    self._tick()
                    busy = self._replica.busy()
            log.info("server %d stops on %s", self._server, self._stopping.signal.name)
            self._turns.finish(self._reactor)

    def _sweep_on(self) -> float:
        """Let the sweep do a slice if one is due; how long it is until the next."""
        wait_s = self.sweep.due - time.monotonic()
        if wait_s > 0:
            return wait_s
        self.sweep.step(self._replica.room is Room.ENOUGH)
        return max(0.0, self.sweep.due - time.monotonic())

    def _look_around(self) -> None:
        """See to what need not be looked at with each wake-up."""
        self._checkpoints_seen = self._store.checkpoints
        self._look_at_room()
        self.compaction.look(time.time(), self._cluster.times.rest_after_s)
        self._mark_time()
        self._answer(self._replica.sweep(time.monotonic(), time.time_ns()))
        self._others.keep_up()
        self._tell_if_unnoted()
        if self._cluster.resize is not None and self._watcher.is_due(self._cluster):  # The next file ends the resize.
            self._give_word(self._watcher.reload(self._cluster))
        self._next_look = time.monotonic() + LOOK_S

    # ---- room on the disk

    def _look_at_room(self) -> None:
        """Have the replica go by what the disk has room for, and tell clients and the log when that changes."""
        before, room = self._replica.room, self._store.room()
        if room is before:
            return
        self._replica.room = room
        where = self._cluster.data_directory(self._server)
        if room is Room.ENOUGH:
            self._waits_for_room = False
            log.info("there is room again in %s: server %d takes everything", where, self._server)
        else:
            log.warning("no room in %s: server %d %s; free space there", where, self._server, _STILL_TAKEN[room])
        self._answer([])

    def _wait_for_room(self) -> bool:
        """Called where not even the reserve was enough; whether to try again."""
        self.compaction.make_way()
        if not self._waits_for_room:
            self._waits_for_room = True
            log.error("no room at all in %s: server %d waits", self._cluster.data_directory(self._server), self._server)
        time.sleep(_ROOM_WAIT_S)
        return self._stopping.signal is None

    def _take_chore(self, chore: Chore) -> None:
        """Called in the middle of a batch, so the work comes later."""
        if chore is Chore.REWRITE:
            self.compaction.ask()
        elif chore is Chore.REST:
            self.sweep.hurry()
        elif chore is Chore.BURY:
            self._replica.hurry()

    # ---- another cluster.toml

    def _reload(self) -> None:
        self.reads += 1
        self._give_word(self._watcher.reload(self._cluster, ordered=True))
        self._take_place()

    def _take_over(self, new: Cluster) -> None:
        """Raises LocalError, and then nothing has changed."""
        if new.server_set != self._cluster.server_set:
            log.info("a resize has ended, and server %d is not among the servers that go on", self._server)
            os.kill(os.getpid(), signal.SIGTERM)
            raise LocalError("it is not needed any more, and stops")
        before, now = self._cluster.servers[self._server], new.servers[self._server]
        if (before.host, before.port) != (now.host, now.port):
            raise LocalError(f"server {self._server} is to listen on {now.host}:{now.port}: restart it")
        pair_keys, renewed = new.pair_keys(self._server), renewed_servers(self._cluster, new)
        # If they are its own, all have called it by the old ones, and show it MACs that it cannot check any more.
        self._reactor.renew(new.server_tls(self._server), new.peers, everyone=self._server in renewed)
        self._gate = Gate(new, self._server)
        self._use_gate()
        if renewed:
            self._authenticator.use(pair_keys)
        for server in renewed:
            self._replica.renewed(server)
        self._replica.limits = self.sweep.limits = new.limits
        self.registers.take_over(new)
        if new.resize is None and self._cluster.resize is not None:
            self._store.change_log().stop()
        self._cluster, self._file_hash = new, link_of(new)[1]
        if self.on_reload is not None:
            self.on_reload(new)

    def _use_gate(self) -> None:
        """Give the admitted clients their rights, and hang up on all others."""
        self._reactor.gate = self._gate.refusal
        self._rights.clear()
        self._rights.update({index: client.granted for index, client in self._gate.admitted.items()})
        for connection in list(self._links.values()):
            if connection.peer.kind == "client" and connection.peer.index not in self._rights:
                connection.close("it is not admitted any more")

    def _let_in(self, connection: Connection) -> None:
        """Heed a call during a resize.  A key may seal or open this server, and a client may have come too late."""
        try:
            if self._gate.let_in(connection.peer):
                log.info("server %d is %s", self._server, "open" if self._cluster.is_new_set else "sealed")
        except OSError as error:
            log.error("server %d cannot note a step of the resize: %s", self._server, error)
            connection.close("the step is not noted")
        self._use_gate()

    def _give_word(self, refused: str | None = None) -> None:
        """Report the outcome of a reload to whoever sent SIGHUP."""
        try:
            give_word(self._cluster, self._server, Word(os.getpid(), self.reads, self._cluster.version, refused))
        except OSError as error:
            log.warning("%s: cannot write there: %s", self._cluster.run_directory, error.strerror)

    # ---- time

    def _mark_time(self) -> None:
        """Let the others recognise a restored backup as outdated, and write what was noted about their data."""
        now = time.monotonic()
        if self._durability == "sync" and now - self._marked >= MARK_EVERY_S:
            self._marked = now
            self._answer(self._replica.mark_time(now))

    def _tell_if_unnoted(self) -> None:
        """One line when the others stop noting that, and one when they do again."""
        if self._replica.is_unnoted == self._told_unnoted:
            return
        self._told_unnoted = not self._told_unnoted
        if not self._told_unnoted:
            log.info("enough servers have noted again how recent the data of server %d is", self._server)
            return
        unreached = ", ".join([f"server {other}" for other in self._others.unreached()])
        log.warning(
            "too few servers have noted how recent the data of server %d is: it serves on, but if its data were "
            "replaced by an older copy now, nobody would notice; %s: see qunfs status",
            self._server,
            f"it cannot reach {unreached}" if unreached else "it is connected to all, but some do not answer",
        )

    def _tick(self) -> None:
        self._last_tick = time.monotonic()
        self._answer(self._replica.tick(self._last_tick, time.time_ns()))

    # ---- what the reactor tells, frames in turn

    def on_connected(self, connection: Connection) -> None:
        """A client or another server has called, or has been reached."""
        link, self._next_link = self._next_link, self._next_link + 1
        self._links[link] = connection
        self._origins[connection] = Origin(connection.peer.kind == "server", connection.peer.index, link)
        if (connection.file_version or 0) > self._cluster.version and self._may_complain(connection.peer):
            log.warning(
                "%s uses version %d of %s, and this server version %d: bring the newest here, then qunfs reload",
                connection.peer,
                connection.file_version,
                FILE_NAME,
                self._cluster.version,
            )
        if connection.peer.kind == "client":
            if self._cluster.resize is not None:
                self._let_in(connection)
            greeting = self._replica.greeting()
            if greeting:
                connection.send(greeting)
        else:
            self._others.connected(connection)

    def on_frames(self, batch: Iterable[tuple[Connection, bytes]]) -> None:
        """Step through the frames of a wake-up, make it durable, then answer."""
        now, wall_ns = time.monotonic(), time.time_ns()
        self._batches += 1
        sends: list[Send] = []
        frames = size = 0
        done_with: set[Connection] = set()
        step, origins = self._replica.step, self._origins
        for connection, payload in batch:
            frames += 1
            if connection not in origins or connection in done_with:  # it has ended
                continue
            if self._shunned and now < self._shunned.get(connection.peer, 0.0):
                done_with.add(connection)
                connection.close("this server has stumbled over what was sent, and takes nothing for a while")
                continue
            try:
                if is_about_registers(payload):
                    self.registers.take(connection, payload, now, wall_ns)
                    continue
                replies = step(origins[connection], payload, now, wall_ns)
            except MalformedMessage as error:
                done_with.add(connection)
                self._refuse(connection, error, wall_ns)
                continue
            except StorageError:
                raise
            except NotThoughtOf as unforeseen:
                peer = Peer("server" if unforeseen.is_server else "client", unforeseen.principal)
                raise Stumbled(peer) from unforeseen.__cause__
            except Exception as bug:  # what it has begun must not be kept, so this is as if it had been killed
                raise Stumbled(connection.peer) from bug
            sends += replies
            for reply in replies:
                size += len(reply.payload)
            if size > REPLY_BYTES_AT_ONCE:
                self._answer(sends)
                sends, size = [], 0
                done_with.update([other for other in origins if other.closed])
        self._frames += frames
        self.registers.answer(now)
        self._answer(sends)
        if self._lost:
            self._put_off(self._lost)

    def _answer(self, sends: list[Send]) -> None:
        """Make everything so far durable, then send."""
        self._store.commit()
        self._dispatch(sends)
        news = self._replica.news()
        if news:
            for connection in self._origins:
                if connection.peer.kind == "client":
                    connection.send(news)
        if len(self._store.damaged) > self._damaged_told:
            self._tell_damage()
        self._damaged_told = len(self._store.damaged)  # fewer when one is buried

    def _tell_damage(self) -> None:
        damaged = sorted(self._store.damaged)
        log.error(
            "the stored data of %d object(s) is damaged, the others do without this server there: check the disk, "
            "then rebuild it from them: %s (objects %s%s)",
            len(damaged),
            _rebuild(self._cluster, self._server),
            ", ".join([f"{obj:016x}" for obj in damaged[:_DAMAGED_NAMED]]),
            " and more" if len(damaged) > _DAMAGED_NAMED else "",
        )

    def _put_off(self, clients: set[int]) -> None:
        """Leave what these send in their sockets for a while."""
        for client in clients:
            peer = Peer("client", client)
            self._turns.put_off(peer)
            if self._may_complain(peer):
                log.warning("%s asks for too much that comes to nothing: it is served now and then", peer)
        clients.clear()

    def _may_complain(self, peer: Peer) -> bool:
        """Whether the log has not told of this one lately."""
        now = time.monotonic()
        if now - self._complained.get(peer, -math.inf) <= COMPLAINT_EVERY_S:
            return False
        self._complained[peer] = now
        return True

    def _refuse(self, connection: Connection, error: MalformedMessage, wall_ns: int) -> None:
        if self._may_complain(connection.peer):
            log.warning("%s sent a malformed message: %s", connection.peer, error)
        if connection.peer.kind == "server":
            self._replica.malformed(connection.peer.index, str(error), wall_ns)
        connection.close(f"malformed message: {error}")

    def on_closed(self, connection: Connection, reason: str) -> None:
        """A connection is over; what was to go out on it is moot."""
        log.debug("connection to %s ended: %s", connection.peer, reason)
        self._bytes_closed += connection.bytes_in + connection.bytes_out
        del self._links[self._origins.pop(connection).link]
        if connection.peer.kind == "server" and self._others.closed(connection, reason):
            self._dispatch(self._replica.unreachable(connection.peer.index, time.monotonic()))

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Another server cannot be reached; object syncs ask others."""
        if self._others.failed(peer.index, reason):
            self._dispatch(self._replica.unreachable(peer.index, time.monotonic()))

    # ---- sending

    def _dispatch(self, sends: list[Send]) -> None:
        links = self._links
        for origin, server, payload in sends:
            if origin is None:
                self._others.send(server, payload)
            elif origin.link in links:
                connection = links[origin.link]
                try:
                    connection.send(payload)
                except LocalError as error:  # larger than a frame: its asker goes without, the others do not
                    log.warning("no reply to %s: %s", connection.peer, error)
                    connection.close(str(error))
        self._reactor.flush()

    def _dial(self, server: int) -> None:
        peer = self._cluster.servers[server]
        self._reactor.dial(Peer("server", server), peer.host, peer.port, self._cluster.local_directory(server))

    def _client_releases(self) -> list[tuple[int, str, int]]:
        """Return the newest protocol, the release and the number of each connected client, the oldest first."""
        told = set()
        for connection in self._origins:
            if connection.peer.kind == "client" and connection.caller is not None:
                told.add((connection.caller.newest_protocol, connection.caller.release, connection.peer.index))
        return sorted(told)[:_RELEASES_NAMED]

    def _older_clients(self) -> list[int]:
        """Return the clients with a connection that was made under an older cluster.toml."""
        clients = [connection for connection in self._origins if connection.peer.kind == "client"]
        return sorted({one.peer.index for one in clients if (one.file_version or 0) < self._cluster.version})

    def _describe(self) -> dict[str, Any]:
        times = os.times()
        return {
            "server": self._server,
            "pid": os.getpid(),
            "file_version": self._cluster.version,
            "file_hash": self._file_hash,
            "release": RELEASE,
            "protocol": self._cluster.protocol,
            "newest_protocol": PROTOCOL,
            "client_releases": self._client_releases(),
            "older_clients": self._older_clients(),
            "users_registers": self.registers.has_users(time.monotonic()),
            "types": self._types,
            "uptime_s": time.monotonic() - self._started,
            "durability": self._durability,
            "compiled": native.active(),
            "cpu_s": times.user + times.system,
            "connections": len(self._links),
            "clients": sorted({c.peer.index for c in self._origins if c.peer.kind == "client"}),
            "local_connections": sum(c.local for c in self._origins),
            "unreached": list(self._others.unreached().items()),
            "strangers_refused": self._reactor.strangers_refused,
            "batches": self._batches,
            "frames": self._frames,
            "fsyncs": self._store.fsyncs + self.registers.fsyncs(),
            "damaged_objects": len(self._store.damaged),
            "accepted_loss": self._store.note(ACCEPTED_LOSS) != b"",
            **self.compaction.status(),
            **self._store.census(),
            **self._store.sizes(),
            **self.sweep.status(),
            "room": self._replica.room.name.lower(),
            "wire_bytes": self._bytes_closed + sum(c.bytes_in + c.bytes_out for c in self._origins),
        }


def _rebuild(cluster: Cluster, server: int) -> str:
    """The command that has a server learn everything anew."""
    return f"qunfs rebuild {shlex.quote(str(cluster.directory))} --server {server} --from-nothing"


class _CarriedOver:
    """What a replica keeps when it starts again within its process."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        """The last version that it took over: the first one may have keys that were revoked since."""
        self.shunned: dict[Peer, float] = {}
        self.reads = 0
        """Whoever has asked for a reload waits for a word with more of them than before."""
        self.on_service: Callable[[Service], None] | None = None
        self.on_reload: Callable[[Cluster], None] | None = None


def run(
    cluster: Cluster,
    server: int,
    *,
    durability: Durability = "sync",
    accept_loss: bool = False,
    replica_factory: ReplicaFactory = Replica,
    on_reload: Callable[[Cluster], None] | None = None,
    on_service: Callable[[Service], None] | None = None,
) -> int:
    """Run a replica until it is told to stop; the exit code (0 after SIGTERM or SIGINT, 1 when it had to stop).

    ``replica_factory`` takes what :class:`Replica` takes; ``on_reload`` hears of each cluster.toml that is taken over.
    ``on_service`` gets the service before it runs, and again whenever the replica starts anew in this process.
    Raises QunfsError when it could not even start.
    """
    carried = _CarriedOver(cluster)
    carried.on_reload = on_reload
    carried.on_service = on_service
    while True:
        try:
            return _run_once(carried, server, durability, accept_loss, replica_factory)
        except Stumbled as error:
            bug = error.__cause__ or error.__context__  # mypyc drops the "from" of a raise
            log.error("%s: server %d starts again without it; this is a bug", error, server, exc_info=bug)
            carried.shunned[error.peer] = time.monotonic() + SHUNNED_S
        except Outdated as why:
            kept = set_aside(cluster.data_directory(server))
            log.error("%s; server %d fetches it from the others, and the old data is kept in %s", why, server, kept)
        except DataLost as lost:
            raise DataLost(f"{lost}; that is: {_rebuild(cluster, server)}") from lost


def _run_once(
    carried: _CarriedOver,
    server: int,
    durability: Durability,
    accept_loss: bool,
    replica_factory: ReplicaFactory,
) -> int:
    cluster = carried.cluster
    genesis = cluster.genesis
    rows = genesis_rows(genesis.uid, genesis.gid, genesis.mode, genesis.time_ns)
    store = open_store(cluster.data_directory(server), rows, durability, accept_loss)
    clean = True
    service = None
    closing = ExitStack()  # in "finally", mypyc would take it for granted that there is a service
    try:
        service = Service(cluster, server, store, durability, replica_factory, carried.shunned, carried.reads)
        closing.callback(service.registers.close)
        closing.callback(service.compaction.close)
        service.on_reload = carried.on_reload
        if carried.on_service is not None:
            carried.on_service(service)
        service.begin()
        service.listen()
        garbage_collection.collect_rarely()
        clean = False
        service.run()
        clean = True
    except (Outdated, Stumbled):
        assert service is not None
        carried.cluster, carried.reads = service.cluster, service.reads
        service.close()
        raise
    except DataLost:
        raise
    except StorageError as error:
        log.error("server %d stops: %s", server, explained(error) or error)
        return 1
    finally:
        closing.close()
        store.close(clean=clean)
    return 0
