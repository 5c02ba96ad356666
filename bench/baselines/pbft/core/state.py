"""The replicated state of a PBFT replica: its objects and each session's last reply, held in memory and on disk.

Objects and method execution are the same as in Q/U (:mod:`qunfs.protocol.replica.execution`).  So is the storage, a
write-ahead log in front of a key-value store.  The log holds the batches themselves, in one record per event-loop
iteration.  Their effects are written to the store when the log is full.  On startup, logged batches are executed again.

Keys in the store: "r" + object + key for an object's row, "c" + client + session for a last reply, and "s" for the
number of executed batches.

A *session* is a series of one client's operations with rising sequence numbers, of which one at a time is in flight.
Its last reply is kept so that a retransmitted operation is not executed twice.
"""

import struct
from collections import OrderedDict
from collections.abc import Sequence
from typing import Any, Final

import msgpack
from mypy_extensions import mypyc_attr

from qunfs.bench.baselines.pbft.core.macs import DIGEST_BYTES, digest_of
from qunfs.bench.baselines.pbft.core.messages import Entry, parse_batch_untrusted, parse_bundle_untrusted
from qunfs.protocol.model.errors import MalformedMessage, StorageError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import MethodClass, Registry
from qunfs.protocol.model.operation import Code, Operation, parse_operation_untrusted
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica.execution import run_query, run_update
from qunfs.protocol.store.interface import NO_ROWS, Overlay, Rows

SESSIONS_MAX: Final = 65_536
"""Maximum number of sessions per client whose last reply is cached.  The least recently executed is evicted first."""
_OBJECT: Final = struct.Struct(">cQ")
_SESSION: Final = struct.Struct(">cI")
_LENGTH: Final = struct.Struct(">I")
_EXECUTED: Final = b"s"
_MODULUS: Final = 1 << (8 * DIGEST_BYTES)
_BAD: Final = (int(Code.BAD_ARGUMENT), b"")

Result = tuple[int, bytes]
"""The status code and the answer of one operation."""
_Value = bytes | tuple[int, int, bytes] | None
"""A row's value: packed bytes, a cached reply that is not packed yet, or None for a deleted row."""


class _ObjectRows:
    """The in-memory rows of one object.  A deleted row has the value None."""

    __slots__ = ("keys", "prefix", "rows")

    def __init__(self, obj: int) -> None:
        self.prefix: Final = _OBJECT.pack(b"r", obj)
        self.rows: dict[bytes, bytes | None] = {}
        self.keys: list[bytes] = []

    def view(self) -> Overlay:
        return Overlay(NO_ROWS, self.prefix, self.rows, None, self.keys)


@mypyc_attr(allow_interpreted_subclasses=True)
class ServiceState:
    """The state that a PBFT replica executes batches on.  Raises StorageError if the store or log is unusable."""

    def __init__(self, registry: Registry, rows: Rows) -> None:
        self._registry = registry
        self._rows = rows
        self.executed = 0
        """Sequence number of the last executed batch."""
        self._objects: dict[int, _ObjectRows] = {}
        self._replies: dict[int, OrderedDict[bytes, tuple[int, int, bytes]]] = {}
        """The reply cache: (sequence number, code, answer) of the latest operation, by client and session."""
        self._changed: dict[bytes, _Value] = {}
        """Changed rows that are not yet included in the state digest."""
        self._unapplied: dict[bytes, bytes | None] = {}
        """Changed rows that are included in the state digest but not yet written to the store."""
        self._unlogged: list[tuple[int, bytes]] = []
        self._row_hashes: dict[bytes, int] = {}
        self._sum = 0
        self._load()

    # ---- executing

    def execute(self, sequence: int, batch: bytes, entries: Sequence[Entry]) -> list[tuple[int, list[Result]] | None]:
        """Execute the next batch, and return each client request's number and results, or None if it gets no reply.

        ``batch`` is the encoded form of ``entries``, and must include every request in full.
        """
        assert sequence == self.executed + 1, "batches are executed in order"
        self._unlogged.append((sequence, batch))
        self.executed = sequence
        return [self._execute_bundle(entry.client, entry.bundle) for entry in entries]

    def _execute_bundle(self, client: int, bundle: bytes) -> tuple[int, list[Result]] | None:
        try:
            number, packed = parse_bundle_untrusted(bundle)
            operations = [parse_operation_untrusted(operation) for operation in packed]
        except MalformedMessage:  # The client sent a bad bundle.  Every replica skips it, so their states stay equal.
            return None
        results: list[Result] = []
        for operation in operations:
            result = self._execute_once(client, operation)
            if result is None:
                return None
            results.append(result)
        return number, results

    def _execute_once(self, client: int, operation: Operation) -> Result | None:
        """Execute an operation at most once, and return its result.

        For a duplicate, return the cached result.  Return None if the session has since executed a newer operation.
        """
        replies = self._replies.get(client)
        if replies is None:
            replies = self._replies[client] = OrderedDict()
        session = operation.session
        last = replies.get(session)
        if last is not None:
            if last[0] >= operation.sequence:
                return last[1:] if last[0] == operation.sequence else None
            replies.move_to_end(session)
        code, answer = result = self._run(client, operation)
        reply = replies[session] = (operation.sequence, code, answer)
        self._changed[_SESSION.pack(b"c", client) + session] = reply
        if len(replies) > SESSIONS_MAX:
            oldest, _ = replies.popitem(last=False)
            self._changed[_SESSION.pack(b"c", client) + oldest] = None
        return result

    def _run(self, client: int, operation: Operation) -> Result:
        method = self._registry.find(operation.method, operation.version)
        if method is None:
            return _BAD
        views = {obj: self._object(obj).view() for obj in operation.objects}
        if method.kind is MethodClass.QUERY:
            execution = run_query(method, operation, views)
        elif operation.home in views:
            execution = run_update(method, operation, client, views, DEFAULT_LIMITS)
            if execution.effective:
                for obj, view in views.items():
                    self._change(self._objects[obj], view)
        else:
            return _BAD
        return int(execution.code), execution.answer

    def _change(self, held: _ObjectRows, view: Overlay) -> None:
        changes = view.changes()
        held.rows.update(changes)
        changed = self._changed
        prefix = held.prefix
        for key, value in changes.items():
            changed[prefix + key] = value

    def repeat(self, client: int, bundle: bytes) -> tuple[int, list[Result]] | None:
        """Return a retransmitted request's number and cached results, or None if the reply cache lacks any of them."""
        number, packed = parse_bundle_untrusted(bundle)
        replies = self._replies.get(client) or OrderedDict()
        results: list[Result] = []
        for operation in map(parse_operation_untrusted, packed):
            last = replies.get(operation.session)
            if last is None or last[0] != operation.sequence:
                return None
            results.append(last[1:])
        return number, results

    def read(self, bundle: bytes) -> list[Result]:
        """Execute a bundle of queries on the current state, and return their results.  Raises MalformedMessage."""
        _, packed = parse_bundle_untrusted(bundle)
        results: list[Result] = []
        for operation in map(parse_operation_untrusted, packed):
            method = self._registry.find(operation.method, operation.version)
            if method is None or method.kind is not MethodClass.QUERY:
                results.append(_BAD)
            else:
                views = {obj: self._object(obj).view() for obj in operation.objects}
                execution = run_query(method, operation, views)
                results.append((int(execution.code), execution.answer))
        return results

    def _object(self, obj: int) -> _ObjectRows:
        held = self._objects.get(obj)
        if held is None:
            held = self._objects[obj] = _ObjectRows(obj)
        return held

    # ---- checkpoints

    def digest(self) -> bytes:
        """Return the state's digest, computed from the sum of all row hashes as in the PBFT papers (AdHash)."""
        self._fold()
        return digest_of(self.executed.to_bytes(8, "big") + self._sum.to_bytes(DIGEST_BYTES, "big"))

    def _fold(self) -> None:
        """Fold the changed rows into the sum of row hashes behind the state digest, at a constant cost per row."""
        hashes = self._row_hashes
        total = self._sum
        for key, held in self._changed.items():
            value = pack(held) if type(held) is tuple else held
            assert not isinstance(value, tuple)
            self._unapplied[key] = value
            total -= hashes.pop(key, 0)
            if value is not None:
                new = hashes[key] = int.from_bytes(digest_of(_LENGTH.pack(len(key)) + key + value), "big")
                total += new
        self._changed.clear()
        self._sum = total % _MODULUS

    # ---- persistence

    def commit(self) -> None:
        """Make everything executed so far durable.  Raises StorageError."""
        if self._unlogged:
            if self._rows.append(pack(self._unlogged), len(self._unapplied) + len(self._changed)):
                self._unlogged = []
            else:
                self.apply()

    def apply(self) -> None:
        """Write all changed rows to the store, which makes them durable and lets the log start over."""
        self._fold()
        self._rows.apply(sorted([*self._unapplied.items(), (_EXECUTED, pack(self.executed))]))
        self._unapplied.clear()
        self._unlogged = []

    def _load(self) -> None:
        """Load the stored rows, and then replay the batches in the write-ahead log."""
        for key, value in self._rows.scan(b""):
            self._load_row(key, value)
        try:
            for record in self._rows.recovered():
                for sequence, batch in msgpack.unpackb(record, use_list=False):
                    self.execute(sequence, batch, parse_batch_untrusted(batch))
        except (MalformedMessage, ValueError, TypeError, AssertionError) as error:
            raise StorageError(f"the log does not match the stored data ({error}): make a new cluster") from error
        self._unlogged = []

    def _load_row(self, key: bytes, value: bytes) -> None:
        kind = key[:1]
        if kind == _EXECUTED:
            self.executed = msgpack.unpackb(value)
        elif kind == b"c":
            reply: Any = msgpack.unpackb(value, use_list=False)
            _, client = _SESSION.unpack_from(key)
            self._replies.setdefault(client, OrderedDict())[key[_SESSION.size :]] = reply
            self._changed[key] = reply
        else:
            self._object(_OBJECT.unpack_from(key)[1]).rows[key[_OBJECT.size :]] = value
            self._changed[key] = value
