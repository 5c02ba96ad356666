"""The client of all variants: operations in, requests out; replies in, values out.

    read    FIRST; a round of READ; the newest value with enough witnesses, or ask again; LAST
    write   FIRST; a round of TIMESTAMP; a greater one; a round of STORE (U-), or into the reliable channels; LAST

FIRST waits for n of the client's β buffers and locks them, and LAST unlocks them.
"""

import math
from collections import OrderedDict, defaultdict
from typing import Final
from zlib import crc32

from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.errors import LocalError, OperationRefused, QunfsError
from qunfs.protocol.model.messages import Type
from qunfs.registers.channels import ReliableChannels
from qunfs.registers.choosing import record_read, time_to_exceed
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
from qunfs.registers.variants import Variant

_NEWS_OF_QU: Final = int(Type.LIVES_REPLY)
"""What a replica tells every client unasked."""
_NO_WITNESSES: Final = "writes are under way or were left unfinished: read again, or write the register anew"
_NO_SIGNATURE: Final = "its writer's key is not in this cluster.toml: get the newest one, or write the register anew"


class Unsettled(QunfsError):
    """A read has found no value that it can believe: the paper's ⊥."""


class _Operation:
    """A read, or with a value a write."""

    def __init__(self, ticket: int, key: bytes, value: bytes | None, own: bytes, began: float) -> None:
        self.ticket: Final = ticket
        self.key: Final = key
        self.value: Final = value
        self.own: Final = own
        """This client's last write of the register, if that may not be complete: the operation comes after it."""
        self.began: Final = began
        self.round: Round | None = None
        self.tries = 0
        self.time = 0
        """Of a write that has got its timestamp."""
        self.again_at = math.inf


class RegisterClient:
    """One client process.  ``buffers`` is β; ``wall_ns`` is set by the driver."""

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
        self._variant, self._client, self._signer = variant, client, signer
        self.wall_ns = 0
        self.counters: Final[defaultdict[str, int]] = defaultdict(int)
        self._outgoing: Final[list[tuple[int, bytes]]] = []
        self._completions: list[Completion] = []
        self.channels: Final = ReliableChannels(variant.n, self._outgoing, backlog_bytes_max)
        self._queued: Final[OrderedDict[int, _Operation]] = OrderedDict()
        self._running: Final[dict[int, _Operation]] = {}
        self._by_number: Final[dict[int, _Operation]] = {}
        self._unfinished: Final[dict[bytes, int]] = {}
        self._last_number = 0
        self._slow = (1 << variant.n) - 1
        """The servers that are not connected, or that a round has ended without: they are asked last."""

    # ---- the driver's side

    def submit_read(self, name: bytes, now: float) -> int:
        """Begin a read; the ticket of its completion, whose result is the value, or None if there never was one."""
        return self._submit(name, None, now)

    def submit_write(self, name: bytes, value: bytes, now: float) -> int:
        """Begin a write; the ticket of its completion.  Raises LocalError for what is too long."""
        if len(value) > VALUE_BYTES_MAX:
            raise LocalError(f"a register holds at most {VALUE_BYTES_MAX:,} bytes, and this value has {len(value):,}")
        return self._submit(name, value, now)

    def take_output(self) -> Output:
        """What is to be sent and what is complete, since the last call."""
        output = self._outgoing.copy(), self._completions
        self._outgoing.clear()
        self._completions = []
        return output

    def cancel(self, ticket: int, now: float) -> None:
        """Stop waiting for an operation; a write may still take effect."""
        self._queued.pop(ticket, None)
        if ticket in self._running:
            self._last(self._running[ticket], now)

    def connected(self, server: int, now: float) -> None:
        """A connection to a server is up; what was sent on the one before may be lost."""
        self._slow &= ~(1 << server)
        self.channels.resend(server, now)
        for round_ in self.rounds():
            if server not in round_.answers:
                self._send(round_, [server])

    def disconnected(self, server: int, _now: float) -> None:
        """The connection to a server is gone."""
        self._slow |= 1 << server

    def receive(self, server: int, payload: bytes, now: float) -> None:
        """Take in what a server sent.  Raises MalformedMessage; the driver then closes the connection."""
        if payload and payload[0] == _NEWS_OF_QU:
            return
        number, status, record = parse_reply_untrusted(payload)
        operation = self._by_number.get(number)
        if operation is not None and operation.round is not None:
            operation.round.note(server, status, record)
            self._go_on(operation, operation.round, now)
        elif status == OK:
            self.channels.acknowledged(server, number, now)

    def tick(self, now: float) -> None:
        """Let time pass."""
        self.channels.tick(now)
        for operation in list(self._running.values()):
            round_ = operation.round
            if round_ is not None:
                self._send(round_, round_.tick(now))
                self._go_on(operation, round_, now)
            elif now >= operation.again_at:
                self._ask(operation, now)

    def next_tick(self) -> float | None:
        """When :meth:`tick` has something to do next."""
        soonest = self.channels.next_tick()
        for operation in self._running.values():
            soonest = min(soonest, operation.again_at if operation.round is None else operation.round.next_tick())
        return None if soonest == math.inf else soonest

    def overdue(self, since: float) -> list[float]:
        """When the operations were begun that hold buffers and are older than a time."""
        return [operation.began for operation in self._running.values() if operation.began <= since]

    def rounds(self) -> list[Round]:
        """The rounds under way, the oldest first."""
        return [operation.round for operation in self._by_number.values() if operation.round is not None]

    # ---- finite buffers

    def _submit(self, name: bytes, value: bytes | None, now: float) -> int:
        key, ticket = key_of(self._variant, name), self._number()
        self._queued[ticket] = _Operation(ticket, key, value, self.channels.under_way(key), now)
        self.counters["operations"] += 1
        self._first(now)
        return ticket

    def _has_buffers(self) -> bool:
        return (len(self._running) + 1) * self._variant.n <= self._buffers

    def _first(self, now: float) -> None:
        while self._queued and self._has_buffers():
            operation = self._queued.popitem(last=False)[1]
            self._running[operation.ticket] = operation
            self._ask(operation, now)

    def _last(self, operation: _Operation, now: float) -> None:
        if operation.time and operation.round is not None:
            self._remember_unfinished(operation.key, operation.time)
        self._end_round(operation)
        del self._running[operation.ticket]
        self._first(now)

    # ---- reading and writing

    def _ask(self, operation: _Operation, now: float) -> None:
        number, key = self._number(), operation.key
        if operation.value is None:
            payload = pack_question(READ, number, key)
        else:
            payload = pack_question(TIMESTAMP, number, key, head_bytes(key) + len(operation.value))
        self._begin_round(operation, number, payload, now)

    def _go_on(self, operation: _Operation, round_: Round, now: float) -> None:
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
        record = record_read(self._variant, operation.key, records, self._signer, self.wall_ns)
        operation.tries += 1
        if record is not None:
            record = max(record, operation.own)
            self._complete(operation, record[head_bytes(operation.key) :] if record else None, None, now)
        elif _asks_again(operation.tries):
            self.counters["retries"] += 1
            operation.again_at = now + REREAD_FIRST_S * (1 << (operation.tries - 1))
        else:
            why = _NO_SIGNATURE if self._variant.self_verifying else _NO_WITNESSES
            self._complete(operation, None, Unsettled(f"the register has no value that can be believed; {why}"), now)

    def _store(self, operation: _Operation, value: bytes, heads: list[bytes], now: float) -> None:
        number, key = self._number(), operation.key
        latest = time_to_exceed(self._variant, key, heads, self._signer, self.wall_ns)
        operation.time = 1 + max(latest, time_of(operation.own), self._unfinished.get(key, 0))
        record = new_record(key, operation.time, self._client, value, self._signer)
        if self._variant.write_quorum():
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
        """Servers that the next write does not hear may have this one, which must not win over it."""
        self._unfinished[key] = max(time, self._unfinished.pop(key, 0))
        if len(self._unfinished) > UNFINISHED_KEPT:
            del self._unfinished[next(iter(self._unfinished))]

    def _complete(self, operation: _Operation, value: bytes | None, error: QunfsError | None, now: float) -> None:
        self._completions.append(Completion(operation.ticket, value, error))
        self._last(operation, now)

    # ---- rounds

    def _number(self) -> int:
        """Never the same twice: a late reply must not count for another round."""
        self._last_number += 1
        return self._last_number

    def _begin_round(self, operation: _Operation, number: int, payload: bytes, now: float) -> None:
        round_ = Round(self._variant, number, payload, now)
        operation.round, self._by_number[number] = round_, operation
        self.counters["round_trips"] += 1
        # the most reliable one last: a driver sleeps until the server that was asked last has replied
        self._send(round_, round_.first_to_ask(self._preferred(operation.key))[::-1])

    def _end_round(self, operation: _Operation) -> None:
        round_, operation.round = operation.round, None
        if round_ is not None:
            del self._by_number[round_.number]
            self._slow |= round_.asked
            for server in round_.answers:
                self._slow &= ~(1 << server)

    def _preferred(self, key: bytes) -> list[int]:
        """All servers, beginning at one that follows from the name, so that registers share them evenly."""
        n, first = self._variant.n, crc32(key)
        ring = [(first + step) % n for step in range(n)]
        if not self._slow:
            return ring
        return [s for s in ring if not self._slow >> s & 1] + [s for s in ring if self._slow >> s & 1]

    def _send(self, round_: Round, servers: list[int]) -> None:
        self.counters["requests"] += len(servers)
        for server in servers:
            round_.asked |= 1 << server
            self._outgoing.append((server, round_.payload))


def _asks_again(tries: int) -> bool:
    return tries < READ_TRIES
