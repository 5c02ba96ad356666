"""The Query/Update client over the network, for programs that run trio.

``QuClient`` turns the protocol's state machine into ``await client.query(...)`` and ``await client.update(...)``.  It
also chooses the protocol version that a quorum accepts, asks single servers for their status, and explains to the
operator why an operation is waiting.
"""

import os
import random
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from typing import Any, Final, cast, override

import trio

from qunfs.base.formatting import named
from qunfs.client.driver.base import ClientNetworkDriver, log
from qunfs.client.driver.observing import CompletedOperation, Observer, notify_observers
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.client.driver.wall_clock import WALL
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.net.connection import Connection
from qunfs.nfs.query_update import QueryUpdate
from qunfs.protocol.client.context import Question
from qunfs.protocol.client.history_cache import OBJECTS_KEPT
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.client.phase import Phase
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.server_incarnations import find_last_empty
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.client.update_round import credible, lacking_method
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import KeysRefused, LocalError, Moved, NoSpace, QunfsError
from qunfs.protocol.model.evidence import Finding
from qunfs.protocol.model.messages import MaintenanceTask, Reply, StatusQuery, StatusReply, Watch
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import SESSION_BYTES, Credentials
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL
from qunfs.protocol.model.quorum import QuorumSystem, ThresholdQuorums, mask_of
from qunfs.registers.variants import u_dissemination

REASONS_SHOWN: Final = 5
"""Maximum number of unreachable servers whose reasons are listed in one line.  ``qunfs status`` shows the rest."""

_NEAR_S: Final = 0.001
"""Query time above which busy-polling is turned off, since no reply would arrive during it."""
_FASTEST_KEPT_S: Final = 600.0
"""How long the fastest query time is remembered.  It outlasts most load bursts, but a client may change networks."""
_WARN_EVERY_S: Final = 60.0
_FILE_BYTES: Final = 500
"""Approximate number of bytes of a volume's growth allowance that a file with a short name uses."""
_FILES_KEPT_S: Final = 1.0
"""How long the result of ``file_allowance`` is cached, and ``_FILES_RETRY_S`` if no quorum replied."""
_FILES_RETRY_S: Final = 10.0


class QuClient(ClientNetworkDriver[Client], QueryUpdate):
    """A client that sends queries and updates to the replicas.

    Create one with :func:`open_client` under trio.
    """

    _machine: type[Client] = Client
    follows = True
    can_watch = True

    def __init__(
        self, cluster: Cluster, name: str | None, registry: Registry, objects_kept: int = OBJECTS_KEPT
    ) -> None:
        principal = cluster.client(name)
        identity = Identity(principal.index, os.urandom(SESSION_BYTES))
        uniform = random.SystemRandom().random
        client = self._machine(identity, cluster.quorums, registry, uniform, cluster.limits, objects_kept=objects_kept)
        super().__init__(cluster, principal, client, cluster.n)
        self.observers: Final[list[Observer]] = []
        self._round_observers: Final[list[Callable[[Phase], None]]] = []
        self._rounds: Final[dict[int, list[Phase]]] = {}
        """Map from the ticket of an observed operation to its round trips so far, while they are recorded."""
        self.on_waited: Callable[[str, float], None] | None = None
        """Called with the kind and duration of each operation sent to the replicas.  It costs less than an observer."""
        self._fastest_s = 0.0
        self._fastest_until = 0.0
        self._next_warning = self._files_until = 0.0
        self._files: tuple[int, int] | None = None
        self._files_updates: int | None = None
        self._greeted = [OLDEST] * cluster.n
        """The protocol version that each server announced when it last connected.  Our cluster.toml may be newer."""
        self._to_ask = set[int]()
        """The accused servers that must be asked when they last started empty (see :meth:`still_valid`)."""
        self._must_ask = trio.Event()
        self.protocol = OLDEST
        """The protocol in which this client sends its operations."""
        self._registers: Registers | None = None
        self._use_limits()
        client.report_overtaking_to(self._log_overtaking)

    def _log_overtaking(self, holder: int, why: str) -> None:
        name = next((client.name for client in self._cluster.clients if client.index == holder), f"number {holder}")
        log.warning("a mount of client %s %s; going ahead without any changes that it has queued", name, why)

    def registers(self) -> Registers:
        """Return this client's one client for the registers.  Raises LocalError.

        It connects at the first call, and lasts as long as this client, even in a cancelled task.  A resize replaces
        it, and its operations then raise QunfsError.  So call this again for each use.
        """
        if self._registers is None:
            registers = Registers(self._cluster, u_dissemination(self._cluster.t), self._principal.name)
            self._start_pump(registers, outlasts_cancellation=True)
            self._registers = registers
        return self._registers

    def _update_registers(self) -> None:
        """Pass the cluster's new configuration to the client for the registers, or close that if it cannot follow."""
        if (registers := self._registers) is None:
            return
        if registers.cluster.server_set == self._cluster.server_set:
            with suppress(LocalError):
                registers.take_over(self._cluster)
                return
        self._pumps.pop(registers).cancel()
        self._registers = None

    def follow_clocks(self) -> None:
        """Give this whole process the replicas' time once they refuse its own, instead of raising WrongClock."""
        self._client.follow_clocks(WALL.follow)

    def stay_out_of_queue(self) -> None:
        """Back off after a lost race, as in the paper, instead of waiting in the replicas' queue."""
        self._client.stay_out_of_queue()

    @property
    @override
    def volume(self) -> int:
        """Id of the top directory of the volume to which the client is confined, or 0."""
        return self._principal.volume

    @property
    @override
    def index(self) -> int:
        """The client's number in the cluster."""
        return self._principal.index

    @override
    def server_count(self) -> int:
        """Return the current number of servers in the cluster."""
        return self._cluster.n

    def waits_for_lost_data(self, task: trio.lowlevel.Task) -> bool:
        """Return whether a task waits for an object that the only replica has lost."""
        tickets = [ticket for ticket, waiter in self._waiters.items() if waiter.task is task]
        return any(self._client.waits_for_lost_data(ticket) for ticket in tickets)

    async def query(self, *calls: Call) -> list[Answer]:
        """Run queries and return their answers in the order of the calls.  Waits until a quorum is available.

        Raises OperationRefused, and OperationGivenUp after :meth:`give_up` or :meth:`close`.
        """
        self._client.wall_ns = WALL.now()
        began = time.monotonic()
        before = self._answered_locally()
        if (self.observers or self.on_waited) and calls:
            answers: list[Answer] = await self._observed("query", calls)
        else:
            answers = await self._finish(self._client.submit_query(calls, began))
        now = time.monotonic()
        is_fastest = now - began < self._fastest_s or now > self._fastest_until
        if is_fastest and calls and self._answered_locally() == before:
            self._fastest_s = now - began
            self._fastest_until = now + _FASTEST_KEPT_S
        return answers

    @override
    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        """Revalidate cached answers.  Return the current answers, and the objects that need an ordinary query.

        Raises the same exceptions as :meth:`query`.
        """
        self._client.wall_ns = WALL.now()
        present, doubtful = await self._finish(self._client.submit_recheck(kept, time.monotonic()))
        return present, doubtful

    async def flush_lease(self, credentials: Credentials, lease: bytes) -> bool:
        """Wait until the replicas have the updates queued under a lease.  Return whether the lease is over."""
        self._client.wall_ns = WALL.now()
        return bool(await self._finish(self._client.submit_lease_flush(credentials, lease, time.monotonic())))

    @override
    async def watch(self, obj: int, name: bytes) -> None:
        """Wait until a lock claim has probably stopped waiting, or 20 s."""
        await self._finish(self._client.submit_watch(Watch(obj, name), time.monotonic()), is_short=False)

    @override
    def fastest_query_s(self) -> float:
        """Return the duration of the fastest recent query to the replicas, or 0 before the first.

        The fastest one measures distance, while slower ones reflect load.
        """
        return self._fastest_s

    async def update(self, call: Call) -> bytes:
        """Run an update exactly once and return its answer.  Waits until a quorum is available.

        Raises OperationRefused, and OperationGivenUp after :meth:`give_up` or :meth:`close`.

        A cancelled update may or may not take effect.
        """
        self._client.wall_ns = WALL.now()
        try:
            if self.observers or self.on_waited:
                return cast(bytes, await self._observed("update", [call]))
            answer: bytes = await self._finish(self._client.submit_update(call, time.monotonic()))
        except NoSpace as error:
            if self.volume and time.monotonic() >= self._next_warning:  # Programs see ENOSPC, while df shows space.
                self._next_warning = time.monotonic() + _WARN_EVERY_S
                log.warning("%s", error)
            raise
        return answer

    def use_view(self, view: View) -> None:
        """Choose whether queries first wait for the updates in other clients' write-back queues."""
        self._client.use_view(view)

    def is_waiting_for_holder(self) -> bool:
        """Return whether an operation is waiting for another mount's write-back queue, and not for the replicas."""
        return self._client.is_waiting_for_holder(time.monotonic())

    @override
    def removed(self, obj: int) -> None:
        """Record that an object was removed, so that its version histories can be evicted from the cache."""
        self._client.removed(obj)

    @override
    def can_update(self, obj: int) -> bool:
        """Return whether an object's cached version histories allow an update without a read first."""
        return self._client.can_update(obj)

    @override
    def is_crowded(self, obj: int) -> bool:
        """Return whether other clients changed an object while this one last waited in the queue for it."""
        return self._client.is_crowded(obj)

    @contextmanager
    def recording_rounds(self, on_other: Callable[[Phase], None]) -> Iterator[None]:
        """Give the observers each operation's round trips.  Pass the others, such as for leases, to ``on_other``."""
        self._round_observers.append(on_other)
        self._client.on_round = self._record_round
        try:
            yield
        finally:
            self._round_observers.remove(on_other)
            if not self._round_observers:
                self._client.on_round = None

    def _record_round(self, phase: Phase, tickets: list[int]) -> None:
        observed = [ticket for ticket in tickets if ticket in self._rounds]
        for ticket in observed:
            self._rounds[ticket].append(phase)
        if not observed:
            notify_observers(self._round_observers, phase)

    async def _observed(self, kind: str, calls: Sequence[Call]) -> Any:
        """Run an operation, and report its outcome and duration to the observers."""
        client = self._client
        began = time.monotonic()
        before = self._answered_locally()
        ticket = client.submit_query(calls, began) if kind == "query" else client.submit_update(calls[0], began)
        is_local = self._answered_locally() > before
        if self._round_observers:
            self._rounds[ticket] = []
        try:
            outcome = await self._finish(ticket)
        except BaseException as error:
            outcome = error
            raise
        finally:
            seconds = time.monotonic() - began
            rounds = self._rounds.pop(ticket, ())
            if self.on_waited and not is_local:
                self.on_waited(kind, seconds)
            if self.observers:
                notify_observers(self.observers, CompletedOperation(kind, calls, outcome, seconds, is_local, rounds))
        return outcome

    def _may_stay_awake(self) -> bool:
        return self._fastest_s < _NEAR_S and super()._may_stay_awake()

    def _answered_locally(self) -> int:
        counters = self._client.counters
        return counters.get("queries answered here", 0) + counters.get("updates gathered", 0)

    async def server_status(
        self, server: int, timeout_s: float = 2.0, task: MaintenanceTask = MaintenanceTask.NONE
    ) -> dict[str, Any] | None:
        """Return a server's own status report, or None if it does not reply in time.

        ``clock_ahead_s`` in the result is how far its clock is ahead of this client's.  ``task`` is a maintenance task
        to request of the server first.
        """
        asked = WALL.now()
        reply = await self.ask(server, StatusQuery(task), timeout_s)
        if not isinstance(reply, StatusReply):
            return None
        wall_ns = reply.values.pop("wall_ns", None)
        if not isinstance(wall_ns, int):
            return reply.values
        return {**reply.values, "clock_ahead_s": (wall_ns - (asked + WALL.now()) / 2) / 1e9}

    @override
    async def file_allowance(self) -> tuple[int, int] | None:
        """Return about how many files the volume's allowance permits, in all and from now on, or None if unknown.

        The answer is cached briefly, until this client's next update.  Without a quorum, the last one is returned.
        """
        updates = self._client.counters.get("updates", 0)
        if not self.volume:
            return self._files
        is_cached = trio.current_time() < self._files_until and self._files_updates in (updates, None)
        if is_cached:
            return self._files
        levels: list[tuple[int, int]] = []
        allowances: list[tuple[int, int]] = []
        replied: list[int] = []

        async def ask(server: int) -> None:
            if (status := await self.server_status(server)) is None:
                return
            rows = status.get("growth")
            # A row begins with a client's number, what it has used, and its allowance.  A liar may send anything.
            for row in rows if isinstance(rows, tuple | list) else ():
                is_well_formed = isinstance(row, tuple | list) and [*map(type, row)] == [int] * 4
                if is_well_formed and row[0] == self.index:
                    levels.append((max(0, row[1]), 1 << server))
                    allowances.append((row[2], 1 << server))
            replied.append(server)
            if self._cluster.quorums.contains_quorum(mask_of(replied)):
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for server in range(self._cluster.n):
                nursery.start_soon(ask, server)
        level = credible(self._cluster.quorums, levels)
        allowance = credible(self._cluster.quorums, allowances)
        if allowance > 0:
            self._files = allowance // _FILE_BYTES, max(0, allowance - level) // _FILE_BYTES
        has_quorum = nursery.cancel_scope.cancel_called
        self._files_until = trio.current_time() + (_FILES_KEPT_S if has_quorum else _FILES_RETRY_S)
        self._files_updates = updates if has_quorum else None
        return self._files

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        """Send a request to one server and return its reply, which may be a lie, or None after the timeout.

        The timeout is longer while the other servers, or the links to them, are slow too.
        """
        asked = time.monotonic()
        with move_on_if_stalled(timeout_s, server), suppress(Moved, KeysRefused):
            reply: Reply = await self._finish(self._client.submit_question(server, question, asked))
            self._links.replied(server, max(asked, self._reached.get(server, asked)), time.monotonic())
            return reply
        return None

    def statistics(self) -> dict[str, int]:
        """Return the counters since the client started: operations, round trips, repairs and so on."""
        return {**self._client.counters, **self._client.rpc.counters, "wire_bytes": self._wire_bytes()}

    def findings(self) -> list[Finding]:
        """Return the evidence of misbehaviour that this client has collected against each server."""
        return self.still_valid(self._client.findings())

    def still_valid(self, findings: Iterable[Finding]) -> list[Finding]:
        """Return the findings, except those against a server that has been rebuilt since.

        A server can begin a new incarnation without having started empty.  So a finding stays until the server has
        reported that it started empty after the misbehaviour.
        """
        valid = []
        for finding in findings:
            # These are incarnations: of the misbehaviour, of the last empty start, and of the report of that start.
            found_in = self.incarnation_of(finding)
            empty_in, reported_in = self._client.empty_in.get(finding.server, (0, 0))
            if found_in >= empty_in:
                valid.append(finding)
                if max(found_in, reported_in) < self.incarnations()[finding.server]:
                    self._to_ask.add(finding.server)
                    self._must_ask.set()
        return valid

    def incarnation_of(self, finding: Finding) -> int:
        """Return the incarnation in which a server last did what a finding says."""
        seen = reversed(self._client.seen_incarnations.get(finding.server, []))
        return next((number for number, at_ns in seen if at_ns <= finding.last_ns), 0)

    async def _watch_servers(self) -> None:
        """Ask accused servers that have begun a new incarnation when they were last empty."""
        while True:
            await self._must_ask.wait()
            servers = self._to_ask
            self._to_ask = set()
            self._must_ask = trio.Event()
            for server in servers:
                if seen := self._client.incarnations.get(server):
                    with suppress(QunfsError):
                        status = await self.server_status(server)
                        empty_in = None if status is None else find_last_empty(status, seen[0])
                        if empty_in is not None and seen == self._client.incarnations.get(server):
                            self._client.empty_in[server] = empty_in, seen[0]

    def incarnations(self) -> list[int]:
        """Return the number of each server's incarnation, as far as this client knows."""
        return [self._client.incarnations.get(server, (0, 0))[0] for server in self._servers]

    def contradicted(self, server: int, detail: str = "") -> None:
        """Record as evidence that a server's reply to :meth:`ask` has differed from that of b+1 others."""
        self._client.contradicted(server, detail)

    def reconciled(self, server: int) -> None:
        """Stop suspecting a server for MACs that failed to verify, because it only had a different cluster.toml."""
        self._client.reconciled(server)

    def take_over(self, new: Cluster) -> None:
        """Apply a new cluster configuration, including its time settings.

        Raises LocalError, and changes nothing, if it cannot.
        """
        before = self._principal
        super().take_over(new)
        if self._principal != before:
            self._client.rights_changed()
        if self.volume != before.volume:
            log.error("client %s has another volume now, so its requests fail: mount again", self._principal.name)
        self._update_registers()
        self._use_limits()

    def on_connected(self, connection: Connection) -> None:
        """Handle a new connection to a server, and record the protocol that it announces."""
        self._greeted[connection.peer.index] = connection.protocol
        self._use_limits()
        super().on_connected(connection)

    def _use_limits(self) -> None:
        """Use the latest protocol that a quorum accepts, so that machines may get a new cluster.toml in any order."""
        limits = self._cluster.limits
        protocol = PROTOCOL
        while protocol > OLDEST:
            accepting = [server for server, greeted in enumerate(self._greeted) if greeted >= protocol]
            if self._cluster.quorums.contains_quorum(mask_of(accepting)):
                break
            protocol -= 1
        self.protocol = protocol
        self._client.use_limits(limits if protocol == limits.protocol else replace(limits, protocol=protocol))

    def silent_servers(self) -> list[int]:
        """Return the servers that are unreachable or currently marked as slow."""
        return self._client.rpc.silent(time.monotonic())

    def forget_histories(self, obj: int) -> None:
        """Drop the cached histories of an object that no running operation uses."""
        self._client.forget_histories(obj)

    def why_waiting(self, now: float, /) -> str:
        silent = self._client.rpc.silent(now)
        missing = {s: self._down.get(s, "no answer") for s in silent}
        why = no_quorum(self._cluster.quorums, missing)
        if why and not self._connections and self._cluster.resize is None:
            why += f"; if the cluster was resized, bring its newest {FILE_NAME} to {self._cluster.directory}"
        if why:
            return why
        unanswered = f"; no answer from {named('server', silent)}" if silent else ""
        if lacking := self._client.without_method():
            return lacking_method(lacking) + unanswered
        if servers := self._client.wrong_clocks:
            return f"the time on {named('server', servers)} is far from that of the others: set it"
        if self.is_waiting_for_holder():
            return "another mount is slow to send its queued changes; this takes a minute at most"
        if self._client.is_overtaken():
            return "enough servers answer; other clients keep changing the same objects"
        return "enough servers answer, but no quorum of them has accepted the request yet" + unanswered

    def _moved(self, now: float) -> None:
        self._greeted = [self._cluster.protocol] * self._cluster.n
        self._client.wall_ns = WALL.now()
        self._client.move(self._cluster.quorums, now)

    def _renewed(self, server: int, now: float) -> None:
        self._client.renewed(server, now)

    def _malformed(self, server: int, why: str) -> None:
        self._client.malformed(server, why)


def no_quorum(quorums: QuorumSystem, missing: Mapping[int, str]) -> str | None:
    """Describe why there is no quorum, or return None if there is one.

    ``missing`` maps each server that does not answer to the reason.
    """
    answering = mask_of([s for s in range(quorums.n) if s not in missing])
    lacking = quorums.lacking(answering)
    if not lacking:
        return None
    have = quorums.n - len(missing)
    needed = f"{have + lacking} are needed"
    if not isinstance(quorums, ThresholdQuorums):
        needed = f"{lacking} more are needed, such as {', '.join(map(str, quorums.completion(answering)))}"
    shown = list(missing.items())[:REASONS_SHOWN]
    reasons = "; ".join(f"{server}: {reason.removeprefix(f'server {server} at ')}" for server, reason in shown)
    if len(missing) > len(shown):
        reasons += f"; and {len(missing) - len(shown)} more"
    return f"{have} of {quorums.n} servers answer and {needed}; missing {reasons}"


@asynccontextmanager
async def open_client(
    cluster: Cluster,
    name: str | None,
    registry: Registry,
    objects_kept: int = OBJECTS_KEPT,
    view: View = View.PRESENT,
    follows: bool = True,
) -> AsyncIterator[QuClient]:
    """Connect to a cluster as client ``name`` (None for the first), and yield the ``QuClient``.

    It caches the histories of ``objects_kept`` objects.  With ``follows`` it continues at the new servers after a
    resize; otherwise the block then raises LocalError.

    Raises LocalError if the cluster has no such client or its keys are missing.
    """
    client = QuClient(cluster, name, registry, objects_kept)
    client.follows = follows
    client.use_view(view)
    async with client.running():
        yield client
