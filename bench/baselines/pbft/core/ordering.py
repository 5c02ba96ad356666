"""The PBFT replica's state machine, without I/O or a clock.

``step`` handles one message.  ``finish`` ends an event-loop iteration: it orders the queued requests, and returns the
messages to send once the state is durable.  Section numbers refer to Castro and Liskov, OSDI 1999.
"""

from collections import deque
from typing import Any, Final, NamedTuple

from qunfs.bench.baselines.pbft.core.agreement import Agreement
from qunfs.bench.baselines.pbft.core.macs import ReplicaMacs, digest_of, request_digest
from qunfs.bench.baselines.pbft.core.messages import (
    ALL_REPLY,
    DIGEST,
    TENTATIVE,
    TYPE_CHECKPOINT,
    TYPE_FORWARD,
    TYPE_PRE_PREPARE,
    TYPE_READ,
    TYPE_REQUEST,
    TYPE_STATUS,
    TYPE_VOTES,
    Entry,
    Request,
    pack_batch,
    pack_forward,
    pack_reply,
    parse_checkpoint_untrusted,
    parse_forward_untrusted,
    parse_pre_prepare_untrusted,
    parse_read_untrusted,
    parse_request_untrusted,
    parse_status_untrusted,
    short_body_bytes,
)
from qunfs.bench.baselines.pbft.core.slots import Slot
from qunfs.bench.baselines.pbft.core.state import Result, ServiceState
from qunfs.bench.baselines.pbft.core.tuning import DEFAULT_TUNING, PRIMARY, Tuning, replicas_for
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.packing import pack

BUNDLES_MAX: Final = 4096
"""Maximum number of client requests that a backup stores.  Beyond it, the oldest are dropped and must be resent."""


class Origin(NamedTuple):
    """The sender of a message.

    ``principal`` is a replica index (from 0) or a client index (from 1).  ``link`` is the connection's ID.
    """

    is_replica: bool
    principal: int
    link: int


class Outgoing(NamedTuple):
    """Messages to send, in order: to replicas by replica index, and to clients by connection ID."""

    to_replicas: list[tuple[int, bytes]]
    to_links: list[tuple[int, bytes]]


class Replica:
    """The state machine of one PBFT replica.  ``faults`` is f, the number of Byzantine replicas tolerated."""

    def __init__(
        self, replica: int, faults: int, macs: ReplicaMacs, state: ServiceState, tuning: Tuning = DEFAULT_TUNING
    ) -> None:
        self._me = replica
        self._n = replicas_for(faults)
        self._macs = macs
        self._state = state
        self._tuning = tuning
        self._links: dict[int, int] = {}
        """Map from client index to the ID of that client's newest connection."""
        self._bundles: dict[bytes, bytes] = {}
        """Request bundles received directly from clients, by digest."""
        self.agreement: Final = Agreement(
            replica, faults, macs, tuning, state.executed, self._execute, state.digest, self._forget, self._bundles
        )
        self.counters: Final = self.agreement.counters
        self._queue: deque[tuple[Request, bytes]] = deque()
        """Requests that are waiting to be ordered, with their digests.  Used only by the primary."""
        self._known: set[bytes] = set()
        """Digests of all client requests that are queued or logged, to detect duplicates.  Used only by the primary."""
        self._ordered = state.executed
        """The last sequence number assigned.  Used only by the primary."""
        self._reads: deque[tuple[int, int, bytes]] = deque()
        """Replies to reads that are held until a batch commits, as (sequence number, connection ID, payload)."""
        self._to_links: list[tuple[int, bytes]] = []

    # ---- interface for the event loop

    def connected(self, origin: Origin) -> None:
        """Register a new connection.  Replies to a client go to its newest connection."""
        if not origin.is_replica:
            self._links[origin.principal] = origin.link

    def disconnected(self, origin: Origin) -> None:
        """Forget a closed client connection."""
        if not origin.is_replica and self._links.get(origin.principal) == origin.link:
            del self._links[origin.principal]

    def step(self, origin: Origin, payload: bytes, now: float) -> None:
        """Handle one message.  Raises MalformedMessage if the sender has violated the protocol."""
        agreement = self.agreement
        agreement.begin(now)
        kind = payload[0] if payload else 0
        if not origin.is_replica:
            if kind == TYPE_REQUEST:
                self._on_request(parse_request_untrusted(payload, origin.principal, self._n))
            elif kind == TYPE_READ:
                self._on_read(origin.link, *parse_read_untrusted(payload))
            else:
                raise MalformedMessage(f"unexpected client message of type {kind}")
        elif kind == TYPE_VOTES:
            agreement.on_votes(origin.principal, payload)
        elif kind == TYPE_PRE_PREPARE:
            agreement.on_pre_prepare(origin.principal, parse_pre_prepare_untrusted(payload))
        elif kind == TYPE_CHECKPOINT:
            agreement.on_checkpoint(origin.principal, parse_checkpoint_untrusted(payload))
        elif kind == TYPE_FORWARD:
            self._on_forward(parse_forward_untrusted(payload, self._n))
        elif kind == TYPE_STATUS:
            agreement.on_status(origin.principal, parse_status_untrusted(payload))
        else:
            raise MalformedMessage(f"unexpected replica message of type {kind}")

    def finish(self, now: float) -> Outgoing:
        """End an event-loop iteration, and return the messages to send once the state is durable."""
        agreement = self.agreement
        if self._queue:
            self._order()
        agreement.finish(now)
        while self._reads and self._reads[0][0] <= agreement.committed:
            self._to_links.append(self._reads.popleft()[1:])
        outgoing = Outgoing(agreement.outgoing, self._to_links)
        agreement.outgoing = []
        self._to_links = []
        return outgoing

    def due(self) -> float | None:
        """Return the time by which :meth:`tick` and then :meth:`finish` must be called, or None."""
        return self.agreement.due()

    def tick(self, now: float) -> None:
        """Run the retransmission timer."""
        self.agreement.begin(now)
        self.agreement.tick(now)

    def describe(self) -> dict[str, Any]:
        """Return the replica's progress (sequence numbers and log size) and its counters."""
        agreement = self.agreement
        reached = {"executed": agreement.executed, "committed": agreement.committed, "stable": agreement.log.low}
        return {**reached, "log": len(agreement.log), **self.counters}

    # ---- requests (section 4.1)

    def _on_request(self, request: Request) -> None:
        """Handle a request that came directly from a client."""
        digest = request_digest(request.client, request.bundle)
        if self._me == PRIMARY:
            if self._enqueue(request, digest):
                return
        else:
            self._bundles[digest] = request.bundle
            if len(self._bundles) > BUNDLES_MAX:
                del self._bundles[next(iter(self._bundles))]
            self.agreement.bundle_came(digest)
            if request.replier == ALL_REPLY:
                self.agreement.outgoing.append((PRIMARY, pack_forward(request)))
        if request.replier == ALL_REPLY:
            self._reply_again(request)

    def _on_forward(self, request: Request) -> None:
        """Handle a request that a backup has forwarded, after verifying the client's MAC for this replica."""
        digest = request_digest(request.client, request.bundle)
        mine = request.vector[self._me * MAC_BYTES : (self._me + 1) * MAC_BYTES]
        self._macs.check_request_untrusted(request.client, digest, mine)
        if self._me == PRIMARY:
            self._enqueue(request, digest)

    def _enqueue(self, request: Request, digest: bytes) -> bool:
        """Queue a request for ordering and return True, or return False if it is already queued or in the log."""
        if digest in self._known:
            self.counters["repeated_requests"] += 1
            return False
        self._known.add(digest)
        self._queue.append((request, digest))
        return True

    def _reply_again(self, request: Request) -> None:
        """Resend the stored results for a retransmitted request, if it has already been executed."""
        repeated = self._state.repeat(request.client, request.bundle)
        if repeated is not None:
            self._reply(request.client, repeated[0], repeated[1], ALL_REPLY)

    def _reply(self, client: int, number: int, results: list[Result], replier: int) -> None:
        link = self._links.get(client)
        if link is not None:
            agreement = self.agreement
            flags = TENTATIVE if agreement.committed < agreement.executed else 0
            self._to_links.append((link, self._pack_reply(flags, number, results, replier)))

    def _pack_reply(self, flags: int, number: int, results: list[Result], replier: int) -> bytes:
        """Encode a reply.  Send long results as a digest, unless the client chose this replica (section 5.1)."""
        body = pack(results)
        if replier in (self._me, ALL_REPLY) or len(body) <= short_body_bytes(self._tuning, len(results)):
            return pack_reply(flags, number, body)
        return pack_reply(flags | DIGEST, number, digest_of(body))

    def _on_read(self, link: int, replier: int, number: int, bundle: bytes) -> None:
        """Execute read-only queries at once, but hold the reply until the state they read commits (section 5.1)."""
        agreement = self.agreement
        agreement.hurry = True
        results = self._state.read(bundle)
        self.counters["reads"] += len(results)
        reply = self._pack_reply(0, number, results, replier)
        if agreement.committed == agreement.executed:
            self._to_links.append((link, reply))
        else:
            self._reads.append((agreement.executed, link, reply))

    # ---- batches

    def _order(self) -> None:
        """Propose batches of queued requests, while few enough batches are in flight and the log has free slots."""
        agreement = self.agreement
        tuning = self._tuning
        queue = self._queue
        starts = range(0, self._n * MAC_BYTES, MAC_BYTES)
        while queue and self._ordered - agreement.executed < tuning.window and self._ordered < agreement.log.high:
            entries: list[Entry] = []
            vectors: list[tuple[bytes, ...]] = []
            size = 0
            while queue and len(entries) < tuning.batch_entries_max:
                request, digest = queue[0]
                size += len(request.bundle)
                if entries and size > tuning.batch_bytes_max:
                    break
                queue.popleft()
                entries.append(Entry(request.client, request.replier, request.bundle, digest))
                vectors.append(tuple([request.vector[at : at + MAC_BYTES] for at in starts]))
            self._ordered += 1
            agreement.propose(self._ordered, entries, vectors)

    def _execute(self, slot: Slot) -> None:
        """Execute a batch and reply to its clients."""
        counters = self.counters
        counters["bundles"] += len(slot.entries)
        whole = slot.batch
        if any(len(entry.bundle) > self._tuning.inline_bytes_max for entry in slot.entries):
            whole = pack_batch(slot.entries)
        results = self._state.execute(slot.sequence, whole, slot.entries)
        for entry, result in zip(slot.entries, results, strict=True):
            if result is not None:
                counters["requests"] += len(result[1])
                self._reply(entry.client, result[0], result[1], entry.replier)

    def _forget(self, slot: Slot) -> None:
        """Discard the stored client requests and digests of a batch that was dropped from the log."""
        for entry in slot.entries:
            self._known.discard(entry.digest)
            self._bundles.pop(entry.digest, None)
