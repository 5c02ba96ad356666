"""Running a method on object versions, exactly once (docs/protocol.md, "Exactly once"; paper section 3.5).

The home object's state remembers, per client, its last sessions with the last sequence and answer of each, so that an
operation which took effect is answered and not run again, whatever repaired it forward.  The first update of an object
also fixes its type.  All of it is object state: versioned, synced and copied like the rest.
"""

import struct
from collections.abc import Mapping
from typing import Final

import msgpack

from qunfs.protocol.model.errors import StorageError, VersionMissing
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.protocol.model.operation import (
    NO_ARGUMENT,
    SESSION_BYTES,
    TYPE_KEY,
    Code,
    Context,
    Method,
    MethodFailed,
    ObjectView,
    Operation,
)
from qunfs.protocol.store.interface import Overlay

_DUPLICATES: Final = b"\x00d"
_CLIENT: Final = struct.Struct(">I")
_ENTRY: Final = struct.Struct(">QQ")
"""Sequence number and logical time of a session's last update; its answer follows."""
_AFTER_ALL_SESSIONS: Final = b"\xff" * (SESSION_BYTES + 1)


class Execution:
    """The outcome of a method; ``effective`` is false when no version results and it is answered as a query."""

    __slots__ = ("answer", "code", "effective")

    def __init__(self, code: Code, answer: bytes, effective: bool) -> None:
        self.code: Final = code
        self.answer: Final = answer
        self.effective: Final = effective

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Execution):
            return NotImplemented
        return (self.code, self.answer, self.effective) == (other.code, other.answer, other.effective)


_OK: Final = Code.OK
_FAILED: Final = Code.FAILED
_WRONG_TYPE: Final = Execution(Code.WRONG_TYPE, b"", effective=False)
_ANSWER_MAX: Final = DEFAULT_LIMITS.answer_bytes_max
_unpack: Final = msgpack.unpackb


def run_query(method: Method, operation: Operation, views: dict[int, Overlay]) -> Execution:
    """Run a query; whatever it does to its overlays is forgotten."""
    if _untyped(operation, views) is None:
        return _WRONG_TYPE
    return _invoke(method, operation, views)


def run_update(
    method: Method, operation: Operation, client: int, time: int, views: dict[int, Overlay], limits: Limits
) -> Execution:
    """Run an update on overlays of its conditioned-on versions; when effective, their changes are the new versions.

    ``time`` is the logical time of the version to be made: it orders the sessions in the duplicate cache.
    """
    home = views[operation.home]
    key = _session_key(client, operation.session)
    entry = home.get(key)
    if entry is not None:
        remembered = _remembered(entry, operation.sequence)
        if remembered is not None:
            return remembered
    untyped = _untyped(operation, views)
    if untyped is None:
        return _WRONG_TYPE
    execution = _invoke(method, operation, views)
    if execution.code is not _OK:
        return execution
    for view, kind in untyped:
        if view.get(TYPE_KEY) is None:  # the method itself may have settled it
            view.put(TYPE_KEY, kind)
    if entry is None:
        _make_room(home, key[: -len(operation.session)], limits.sessions_per_client)
    home.put(key, _ENTRY.pack(operation.sequence, time) + execution.answer)
    return execution


def _session_key(client: int, session: bytes) -> bytes:
    """Each session of each client has its own entry in the duplicate cache."""
    return _DUPLICATES + _CLIENT.pack(client) + session


def _remembered(entry: bytes, sequence: int) -> Execution | None:
    """The outcome of an update that its session has already run or overtaken; None for a new one."""
    last = _ENTRY.unpack_from(entry)[0]
    if last == sequence:
        return Execution(Code.OK, entry[_ENTRY.size :], effective=False)
    if last > sequence:
        return Execution(Code.STALE, b"", effective=False)
    return None


def _untyped(operation: Operation, views: dict[int, Overlay]) -> list[tuple[Overlay, bytes]] | None:
    """The objects that have no type yet, and the one they are to get; None when another is of a wrong type."""
    untyped: list[tuple[Overlay, bytes]] = []
    for place, obj in enumerate(operation.objects):
        view, kind = views[obj], operation.types[place].encode()
        known = view.get(TYPE_KEY)
        if known is None:
            untyped.append((view, kind))
        elif known != kind:
            return None
    return untyped


def _invoke(method: Method, operation: Operation, views: Mapping[int, ObjectView]) -> Execution:
    try:
        packed = operation.argument
        argument = None if packed == NO_ARGUMENT else _unpack(packed, use_list=False)
        context = Context(operation.objects, argument, operation.credentials, operation.client_time)
        answer = method.body(views, context)
        if isinstance(answer, MethodFailed):
            return Execution(_FAILED, answer.answer, False)
        if len(answer) > _ANSWER_MAX:
            return Execution(Code.BAD_ARGUMENT, b"", effective=False)
        return Execution(_OK, answer, True)
    except (StorageError, VersionMissing, MemoryError):
        raise
    except Exception:  # a malformed argument can surface as anything; the outcome is the same at every replica
        return Execution(Code.BAD_ARGUMENT, b"", effective=False)


def _make_room(home: Overlay, prefix: bytes, sessions: int) -> None:
    """Drop the least recent sessions of one client so that one more fits; other clients are untouched."""
    entries = _oldest_first(home, prefix)
    for _, key in entries[: max(0, len(entries) - sessions + 1)]:
        home.delete(key)


def _oldest_first(home: Overlay, prefix: bytes) -> list[tuple[int, bytes]]:
    """The sessions under a prefix: when each was last used, and its key."""
    rows = home.scan(prefix, prefix + _AFTER_ALL_SESSIONS)
    return sorted([(_ENTRY.unpack_from(value)[1], key) for key, value in rows])
