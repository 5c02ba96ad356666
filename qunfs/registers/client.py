"""The register client for all variants: a state machine that turns operations into requests and replies into results.

A read runs a round of READ requests, and returns the newest value that enough servers report.  If there is none, it
retries.  A write runs a round of TIMESTAMP requests and picks a greater timestamp.  It then runs a round of STORE
requests (in the U- variants, for unreliable networks), or hands the record to channels that resend it in the
background.

A write also comes after this client's own earlier writes, even unfinished ones.  A request goes to a quorum, soon to
the other servers too, and is resent until a quorum has replied.  An operation fails when f+1 servers refuse it.

Every operation starts with the step FIRST of *Small Byzantine Quorum Systems*, which waits for n of the client's β
message buffers and locks them.  It ends with LAST, which unlocks them.  So silent servers cannot exhaust the client's
memory (Theorems 5 and 6).

A *record* is a value with its timestamp (:mod:`.records`).  A *ticket* is the number by which the caller matches a
completion to the operation that it has submitted.
"""

import math
from collections import OrderedDict, defaultdict
from typing import Final
from zlib import crc32

from qunfs.bounded_dict import BoundedDict
from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.errors import LocalError, OperationRefused, QunfsError
from qunfs.protocol.model.messages import Type
from qunfs.registers.channels import ReliableChannels
from qunfs.registers.limits import (
    BACKLOG_BYTES_MAX,
    OPERATIONS_AT_ONCE,
    OPERATIONS_AT_ONCE_MAX,
    READ_TRIES,
    REREAD_FIRST_S,
    UNFINISHED_KEPT,
    VALUE_BYTES_MAX,
)
from qunfs.registers.messages import OK, READ, TIMESTAMP, pack_question, pack_store, parse_reply_untrusted
from qunfs.registers.records import Signer, head_bytes, key_of, new_record, time_of
from qunfs.registers.rounds import Round
from qunfs.registers.value_selection import record_read, time_to_exceed
from qunfs.registers.variants import Variant

_STATUS_NOTICE: Final = int(Type.INCARNATIONS_REPLY)
"""Type of the Query/Update status notice that replicas send to every client unrequested.  This client ignores it."""
_NO_WITNESSES: Final = "writes are in progress or were left unfinished: read again, or write the register anew"
_NO_SIGNATURE: Final = "its writer's key is not in this cluster.toml: get the newest one, or write the register anew"


class Unsettled(QunfsError):
    """A read found no value that enough servers report or that is validly signed (⊥ in the literature)."""


class _Operation:
    """The state of one read or write.  ``value`` is None for a read."""

    def __init__(self, ticket: int, key: bytes, value: bytes | None, own: bytes, began: float) -> None:
        self.ticket: Final = ticket
        self.key: Final = key
        self.value: Final = value
        self.own: Final = own
        """The client's last write to the register, if still being delivered.  The operation is ordered after it."""
        self.began: Final = began
        self.round: Round | None = None
        self.tries = 0
        self.time = 0
        """The logical time of a write once it has been chosen, and 0 until then."""
        self.retry_at = math.inf


class RegisterClient:
    """One process's client for registers, which are named values that servers replicate for reading and writing.

    ``buffers`` (β) limits concurrency: each running operation uses one buffer for each of the n servers.  The network
    driver must keep ``wall_ns`` set to the wall clock.
    """

    def __init__(
        self,
        variant: Variant,
        client: int,
        signer: Signer,
        buffers: int | None = None,
        backlog_bytes_max: int = BACKLOG_BYTES_MAX,
    ) -> None:
        self._buffers = OPERATIONS_AT_ONCE * variant.n if buffers is None else buffers
        most = OPERATIONS_AT_ONCE_MAX * variant.n
        if not variant.n <= self._buffers <= most:
            raise LocalError(f"buffers={buffers}: choose from {variant.n}, which one operation needs, to {most}")
        self._variant = variant
        self._client = client
        self._signer = signer
        self.wall_ns = 0
        self.counters: Final[defaultdict[str, int]] = defaultdict(int)
        self._outgoing: Final[list[tuple[int, bytes]]] = []
        self._completions: list[Completion] = []
        self.channels: Final = ReliableChannels(variant.n, self._outgoing, backlog_bytes_max)
        self._queued: Final[OrderedDict[int, _Operation]] = OrderedDict()
        self._running: Final[dict[int, _Operation]] = {}
        self._by_number: Final[dict[int, _Operation]] = {}
        """Map from the request number of each running round to its operation."""
        self._unfinished: Final[BoundedDict[bytes, int]] = BoundedDict(UNFINISHED_KEPT)
        """Map from a register's key to the logical time of this client's latest cancelled or refused write."""
        self._last_number = 0
        self._slow = (1 << variant.n) - 1
        """Bitmap of the servers that are disconnected or did not answer a round in time.  They are queried last."""

    # ---- Interface for the driver

    def submit_read(self, name: bytes, now: float) -> int:
        """Start a read and return its ticket.  The completion's result is the value, or None if never written."""
        return self._submit(name, None, now)

    def submit_write(self, name: bytes, value: bytes, now: float) -> int:
        """Start a write and return its ticket.  Raises LocalError if the name or the value is too long."""
        if len(value) > VALUE_BYTES_MAX:
            raise LocalError(f"a register holds at most {VALUE_BYTES_MAX:,} bytes, and this value has {len(value):,}")
        return self._submit(name, value, now)

    def take_output(self) -> Output:
        """Return and clear the messages to send and the completed operations."""
        output = self._outgoing.copy(), self._completions
        self._outgoing.clear()
        self._completions = []
        return output

    def cancel(self, ticket: int, now: float) -> None:
        """Stop waiting for an operation.  A cancelled write may still take effect."""
        self._queued.pop(ticket, None)
        if ticket in self._running:
            self._last(self._running[ticket], now)

    def connected(self, server: int, now: float) -> None:
        """Handle a new connection to a server by resending requests, which the old connection may have lost."""
        self._slow &= ~(1 << server)
        self.channels.resend(server, now)
        for round_ in self.rounds():
            if server not in round_.answers:
                self._send(round_, [server])

    def disconnected(self, server: int, _now: float) -> None:
        """Handle the loss of the connection to a server."""
        self._slow |= 1 << server

    def receive(self, server: int, payload: bytes, now: float) -> None:
        """Handle a message from a server.  Raises MalformedMessage, on which the driver closes the connection."""
        if payload and payload[0] == _STATUS_NOTICE:
            return
        number, status, record = parse_reply_untrusted(payload)
        operation = self._by_number.get(number)
        if operation is not None and operation.round is not None:
            operation.round.note(server, status, record)
            self._advance(operation, operation.round, now)
        elif status == OK:
            self.channels.acknowledged(server, number, now)

    def tick(self, now: float) -> None:
        """Process the timers that are due: resend requests, finish rounds, and retry reads."""
        self.channels.tick(now)
        for operation in list(self._running.values()):
            round_ = operation.round
            if round_ is not None:
                self._send(round_, round_.tick(now))
                self._advance(operation, round_, now)
            elif now >= operation.retry_at:
                self._query_servers(operation, now)

    def next_tick(self) -> float | None:
        """Return the time at which :meth:`tick` next has work to do, or None."""
        soonest = self.channels.next_tick()
        for operation in self._running.values():
            soonest = min(soonest, operation.retry_at if operation.round is None else operation.round.next_tick())
        return None if soonest == math.inf else soonest

    def overdue(self, since: float) -> list[float]:
        """Return the submission times of the running operations that were submitted at or before ``since``."""
        return [operation.began for operation in self._running.values() if operation.began <= since]

    def rounds(self) -> list[Round]:
        """Return the request rounds that are waiting for a quorum of replies, oldest first."""
        return [operation.round for operation in self._by_number.values() if operation.round is not None]

    # ---- Finite buffers

    def _submit(self, name: bytes, value: bytes | None, now: float) -> int:
        key = key_of(self._variant, name)
        ticket = self._number()
        self._queued[ticket] = _Operation(ticket, key, value, self.channels.under_way(key), now)
        self.counters["operations"] += 1
        self._first(now)
        return ticket

    def _has_buffers(self) -> bool:
        return (len(self._running) + 1) * self._variant.n <= self._buffers

    def _first(self, now: float) -> None:
        """Start queued operations while the concurrency limit (``buffers``) allows.  This is the protocol's FIRST."""
        while self._queued and self._has_buffers():
            operation = self._queued.popitem(last=False)[1]
            self._running[operation.ticket] = operation
            self._query_servers(operation, now)

    def _last(self, operation: _Operation, now: float) -> None:
        """End an operation, and start queued operations in its place.  This is the protocol's LAST."""
        if operation.time and operation.round is not None:
            self._remember_unfinished(operation.key, operation.time)
        self._end_round(operation)
        del self._running[operation.ticket]
        self._first(now)

    # ---- Reading and writing

    def _query_servers(self, operation: _Operation, now: float) -> None:
        """Start an operation's first round: READ for a read, and TIMESTAMP for a write."""
        number = self._number()
        key = operation.key
        if operation.value is None:
            payload = pack_question(READ, number, key)
        else:
            payload = pack_question(TIMESTAMP, number, key, head_bytes(key) + len(operation.value))
        self._begin_round(operation, number, payload, now)

    def _advance(self, operation: _Operation, round_: Round, now: float) -> None:
        """Advance an operation to its next step if its round is complete, or fail it if the round was refused."""
        if round_.is_refused():
            self._complete(operation, None, OperationRefused(round_.reasons()), now)
        elif round_.is_complete():
            self._end_round(operation)
            if operation.value is None:
                self._choose_value(operation, list(round_.answers.values()), now)
            elif round_.kind == TIMESTAMP:
                self._store(operation, operation.value, list(round_.answers.values()), now)
            else:
                self._complete(operation, None, None, now)

    def _choose_value(self, operation: _Operation, records: list[bytes], now: float) -> None:
        """Complete a read with the value chosen from the replies, or schedule a retry, or fail with Unsettled."""
        record = record_read(self._variant, operation.key, records, self._signer, self.wall_ns)
        operation.tries += 1
        if record is not None:
            record = max(record, operation.own)
            self._complete(operation, record[head_bytes(operation.key) :] if record else None, None, now)
        elif _asks_again(operation.tries):
            self.counters["retries"] += 1
            operation.retry_at = now + REREAD_FIRST_S * (1 << (operation.tries - 1))
        else:
            why = _NO_SIGNATURE if self._variant.self_verifying else _NO_WITNESSES
            self._complete(operation, None, Unsettled(f"the register has no value that can be verified; {why}"), now)

    def _store(self, operation: _Operation, value: bytes, heads: list[bytes], now: float) -> None:
        """Choose a write's timestamp from the replies, and send its record to the servers."""
        number = self._number()
        key = operation.key
        latest = time_to_exceed(self._variant, key, heads, self._signer, self.wall_ns)
        operation.time = 1 + max(latest, time_of(operation.own), self._unfinished.get(key, 0))
        record = new_record(key, operation.time, self._client, value, self._signer)
        if self._variant.write_quorum():  # It is 0 in the variants that deliver writes in the background.
            self._begin_round(operation, number, pack_store(number, key, record), now)
            return
        try:
            self.channels.send(number, key, record, now)
        except OperationRefused as error:
            self._complete(operation, None, error, now)
        else:
            self.counters["requests"] += self._variant.n
            self._complete(operation, None, None, now)

    def _remember_unfinished(self, key: bytes, time: int) -> None:
        """Remember the time of a cancelled or refused write, so that the next write gets a later one.

        Servers that the next write does not hear from may have stored this one.
        """
        self._unfinished.put(key, max(time, self._unfinished.get(key, 0)))

    def _complete(self, operation: _Operation, value: bytes | None, error: QunfsError | None, now: float) -> None:
        self._completions.append(Completion(operation.ticket, value, error))
        self._last(operation, now)

    # ---- Rounds

    def _number(self) -> int:
        """Return a new request number.  Numbers are never reused, so a late reply cannot count for another round."""
        self._last_number += 1
        return self._last_number

    def _begin_round(self, operation: _Operation, number: int, payload: bytes, now: float) -> None:
        round_ = Round(self._variant, number, payload, now)
        operation.round = round_
        self._by_number[number] = operation
        self.counters["round_trips"] += 1
        # Send to the most reliable server last, because the driver sleeps until the last server queried has replied.
        self._send(round_, round_.first_to_ask(self._preferred(operation.key))[::-1])

    def _end_round(self, operation: _Operation) -> None:
        """End an operation's round, and mark the servers that were queried but did not answer as slow."""
        round_ = operation.round
        operation.round = None
        if round_ is not None:
            del self._by_number[round_.number]
            self._slow |= round_.asked
            for server in round_.answers:
                self._slow &= ~(1 << server)

    def _preferred(self, key: bytes) -> list[int]:
        """Return all servers in order of preference, slow ones last.  The order depends on the key, to spread load."""
        n = self._variant.n
        first = crc32(key)
        ring = [(first + step) % n for step in range(n)]
        if not self._slow:
            return ring
        fast = [server for server in ring if not self._slow >> server & 1]
        slow = [server for server in ring if self._slow >> server & 1]
        return fast + slow

    def _send(self, round_: Round, servers: list[int]) -> None:
        self.counters["requests"] += len(servers)
        for server in servers:
            round_.asked |= 1 << server
            self._outgoing.append((server, round_.payload))


def _asks_again(tries: int) -> bool:
    return tries < READ_TRIES
