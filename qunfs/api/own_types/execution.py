"""Run user-defined methods in a replica, and turn whatever they return or raise into an answer.

Each call first runs as a *trial*, a query that stores nothing.  If the trial would change the state, the client then
sends a *commit*, an update that runs the method again and applies the changes if they are the same.

A transaction is such a call with several objects.  The first one that it names detects its retries.  Fields that only
transactions and ``caller()`` need are left out of other calls, whose bytes are part of protocol 18.
"""

import time
import traceback
from collections.abc import Mapping, Sequence
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from qunfs.api.own_types.callers import Caller, calling
from qunfs.api.own_types.object_type import ObjectType, UserDefinedMethod
from qunfs.api.own_types.time_limit import TooSlow, limited
from qunfs.api.own_types.user_object_state import Changes, RowState, changes_of
from qunfs.api.own_types.values import encoded, packed, unpacked
from qunfs.bounded_dict import BoundedDict
from qunfs.objects.own_object_loading import is_partly_loaded
from qunfs.objects.own_type_ids import full_name, id_of
from qunfs.protocol.model.methods import Method, MethodClass, MethodFailed, ObjectView, Registry
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.packing import pack

TOKEN_BYTES: Final = 12
TOKENS_KEPT: Final = 4096
"""Number of recent updates whose tokens (random call ids) an object keeps, in order to detect retries.

The protocol's duplicate-request cache is not enough: it holds a limited number of sessions, and each ``connect`` starts
one.
"""
_TOKEN_ROWS: Final = b"C"
"""Key prefix of the rows that hold the tokens, which form a ring indexed by the update's number."""
_HEADER_ROW: Final = b"H"
_SLOW_S: Final = 0.1
"""Run time from which a method's outcome is cached in ``_slow_runs``."""
_ERROR_CHARACTERS_MAX: Final = 1000
_OBJECTS_MAX: Final = 8


class CallArgument(NamedTuple):
    """The argument with which a user-defined method is sent: first as a dry run (trial), then to apply it (commit)."""

    name: str | tuple[str, ...]
    """The object's name, or those of a transaction in the caller's order."""
    arguments: bytes
    token: bytes
    """Random id of the call, which is the same in all of its requests."""
    expected: bytes = b""
    """In a commit: the digest of the result and changes that the dry run returned as ``pending``."""
    since: int = 0
    """In a commit: the object's update count that the dry run returned as ``updates``."""
    is_private: bool = False
    """In a commit: True to store the token together with its sender.

    Otherwise a client that learns it from a lying replica can use it first, so that this call passes for a retry.
    """

    def packed(self) -> bytes:
        """Serialize the argument."""
        return pack(self if self.is_private else self[:-1])


class CallOutcome(NamedTuple):
    """The answer of a trial (dry run) or a commit.  A commit that has taken effect sets only ``updates``."""

    updates: int
    """Number of updates that the first object had before this call."""
    error: str = ""
    result: bytes = b""
    pending: bytes = b""
    """Digest of the result and the changes, if the method has changes that are not applied yet."""
    is_open: bool = False
    """True if, despite this error, another copy of the request may take effect or may have done so."""
    other_updates: int = 0
    """Total number of updates that a transaction's other objects had."""
    time_ns: int = 0
    """The time that the method saw, if it asked for its caller."""

    @property
    def inputs(self) -> tuple[int, int, int]:
        """All that can make a deterministic method give another outcome in the same call."""
        return self.updates, self.other_updates, self.time_ns

    def packed(self) -> bytes:
        """Serialize the outcome."""
        return pack(self if self.other_updates or self.time_ns else self[:-2])


class _ObjectHeader(NamedTuple):
    full_name: bytes
    """The type's and the object's name.  It is stored to detect two names that yield the same id."""
    updates: int = 0
    digest: bytes = b""
    """Running hash of all changes so far, which therefore identifies the state."""


class _Object(NamedTuple):
    full_name: bytes
    """The name under which it is called."""
    view: ObjectView
    header: _ObjectHeader


type _Run = tuple[CallOutcome, list[Changes]]
_slow_runs: Final[BoundedDict[object, _Run]] = BoundedDict(8)
"""Cache of the outcomes of recent slow runs.

A client resends a request that gets no quick reply, and running every copy would keep the replica busy forever.
"""


def register(registry: Registry, method: UserDefinedMethod[..., Any]) -> None:
    """Register a user-defined method as a dry-run query and, if it changes state, as the update that applies it."""
    for version in method.of.served.values():
        if registry.find(method.trial, version) is not None:  # A client may call through several versions of a file.
            continue
        registry.register(Method(method.trial, version, MethodClass.QUERY, partial(_trial, method)))
        if method.is_update:
            body = partial(_commit, method)
            registry.register(Method(method.commit, version, MethodClass.UPDATE, body, grows=True, alone=True))


def _trial(method: UserDefinedMethod[..., Any], views: Mapping[int, ObjectView], context: Context) -> bytes:
    return _run(method, *_parse_call(method, views, context))[0].packed()


def _commit(
    method: UserDefinedMethod[..., Any], views: Mapping[int, ObjectView], context: Context
) -> bytes | MethodFailed:
    """Run a user-defined method, and apply its changes if they match the dry run's.  Otherwise only report them."""
    call, who, objects = _parse_call(method, views, context)
    _, home, header = objects[0]
    if header.updates - call.since > TOKENS_KEPT:
        error = f"the object has had more than {TOKENS_KEPT:,} other updates during this call"
        return MethodFailed(CallOutcome(header.updates, error, is_open=True).packed())
    token = _stored_token(call, who)
    for update in range(call.since, header.updates):
        if home.get(_token_row(update)) == token:  # An earlier copy of this request has taken effect.
            return MethodFailed(CallOutcome(update).packed())
    outcome, changes = _run(method, call, who, objects)
    if not changes or outcome.pending != call.expected:
        return MethodFailed(outcome.packed())
    for place, ((_, view, old), rows) in enumerate(zip(objects, changes, strict=True)):
        for row, value in rows:
            if value is None:
                view.delete(row)
            else:
                view.put(row, value)
        view.put(_token_row(old.updates), token)
        view.put(_HEADER_ROW, pack(_next_header(old, outcome.pending, place)))
    return CallOutcome(header.updates).packed()


def _next_header(old: _ObjectHeader, pending: bytes, place: int) -> _ObjectHeader:
    """Return an object's header after a commit.  Its place in the call says which of the changes are its own."""
    return _ObjectHeader(old.full_name, old.updates + 1, _digest(old.digest + pending + bytes(place)))


def _stored_token(call: CallArgument, who: Caller) -> bytes:
    """Return what an object keeps of a token.  A private one is longer than any that another client can choose."""
    return call.token + who.client.to_bytes(8) if call.is_private else call.token


def _token_row(update: int) -> bytes:
    return _TOKEN_ROWS + (update % TOKENS_KEPT).to_bytes(2)


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=32).digest()


def _parse_call(
    method: UserDefinedMethod[..., Any], views: Mapping[int, ObjectView], context: Context
) -> tuple[CallArgument, Caller, list[_Object]]:
    """Validate a call, and return its argument, its caller, and its objects in the caller's order.

    Storage errors propagate.  A call that no correct client would send may raise any exception.
    """
    call = CallArgument(*context.argument)
    ids = ids_of(method, call.name)
    if context.objects != tuple(sorted(ids)):
        raise ValueError("not the objects of these names")
    if not isinstance(call.token, bytes) or len(call.token) != TOKEN_BYTES:
        raise ValueError("not a token")
    objects = []
    for obj, each in zip(ids, [call.name] if isinstance(call.name, str) else call.name, strict=True):
        name = full_name(method.of.name, each)
        stored = views[obj].get(_HEADER_ROW)
        header = _ObjectHeader(name) if stored is None else _ObjectHeader(*unpacked(stored))
        objects.append(_Object(name, views[obj], header))
    return call, Caller(context.client, context.credentials.uid, context.credentials.gid, context.client_time), objects


def ids_of(method: UserDefinedMethod[..., Any], name: str | Sequence[str]) -> list[int]:
    """Return the ids of the objects that a call names.  Raise TypeError or ValueError if they do not suit it."""
    if method.is_transaction and not isinstance(name, list | tuple):
        raise TypeError(f"{method} is a transaction: give it a list of names")
    names: Sequence[Any] = name if method.is_transaction else [name]
    ids = [id_of(method.of.name, encoded(each, "the name of an object").decode()) for each in names]
    # An object that is named twice would have two states, so that a transfer to oneself could create money.
    if not 0 < len(set(ids)) == len(ids) <= _OBJECTS_MAX:
        raise ValueError(f"{method} takes 1 to {_OBJECTS_MAX} different objects, not {name!r}")
    return ids


def _run(method: UserDefinedMethod[..., Any], call: CallArgument, who: Caller, objects: list[_Object]) -> _Run:
    """Return a method's outcome and the changes of each object, without applying them.  Slow runs are cached."""
    updates, *others = [each.header.updates for each in objects]
    blank = CallOutcome(updates, other_updates=sum(others))
    for name, view, header in objects:
        if is_partly_loaded(view):
            return blank._replace(error="the object is partly loaded from a dump: let qunfs load finish"), []
        if header.full_name != name:
            return blank._replace(error="another object has the same id: choose another name"), []
    key = (method, call.token, call.arguments, who, *[each.header for each in objects])
    began = time.monotonic()
    run = _slow_runs.get(key)
    if run is None:
        with calling(*who) as visit:
            outcome, changes = _run_uncached(method, call.arguments, [RowState(each.view) for each in objects], blank)
        run = (outcome._replace(time_ns=who.time_ns) if visit.has_asked else outcome, changes)
        if time.monotonic() - began >= _SLOW_S:
            _slow_runs.put(key, run)
    return run


def _run_uncached(
    method: UserDefinedMethod[..., Any], arguments: bytes, states: list[RowState], blank: CallOutcome
) -> _Run:
    args, kwargs = unpacked(arguments)
    first = tuple(states) if method.is_transaction else states[0]
    try:
        result, changes = limited(lambda: (packed(method(first, *args, **kwargs), "the result"), changes_of(states)))
    except BaseException as error:  # This includes SystemExit.
        return blank._replace(error=_describe_error(error, method.of), is_open=isinstance(error, TooSlow)), []
    finally:
        for state in states:
            if state.failure is not None:
                raise state.failure
    if not any(changes):
        return blank._replace(result=result), []
    if not method.is_update:
        return blank._replace(error="a query must not change the state: make it an update"), []
    return blank._replace(result=result, pending=_digest(pack((result, *changes)))), changes


def _describe_error(error: BaseException, kind: ObjectType) -> str:
    """Describe an exception in a text that is the same at every replica, and so has no path.

    It has a line number only if the version is the file's hash.  Files of one declared version may differ.
    """
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:_ERROR_CHARACTERS_MAX]
    lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == kind.file]
    if lines and kind.version == kind.file_hash:
        text += f" (line {lines[-1]})"
    return text.encode(errors="backslashreplace").decode()
