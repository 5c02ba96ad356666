"""Run user-defined methods in a replica, and turn whatever they return or raise into an answer.

Each call first runs as a *trial*, a query that stores nothing.  If the trial would change the state, the client then
sends a *commit*, an update that runs the method again and applies the changes if they are the same.
"""

import time
import traceback
from collections.abc import Mapping
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from qunfs.api.own_types.object_type import ObjectType, UserDefinedMethod
from qunfs.api.own_types.time_limit import TooSlow, limited
from qunfs.api.own_types.user_object_state import RowState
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


class CallArgument(NamedTuple):
    """The argument with which a user-defined method is sent: first as a dry run (trial), then to apply it (commit)."""

    name: str
    arguments: bytes
    token: bytes
    """Random id of the call, which is the same in all of its requests."""
    expected: bytes = b""
    """In a commit: the digest of the result and changes that the dry run returned as ``pending``."""
    since: int = 0
    """In a commit: the object's update count that the dry run returned as ``updates``."""


class CallOutcome(NamedTuple):
    """The answer of a trial (dry run) or a commit.  A commit that has taken effect sets only ``updates``."""

    updates: int
    """Number of updates that the object had before this call."""
    error: str = ""
    result: bytes = b""
    pending: bytes = b""
    """Digest of the result and the changes, if the method has changes that are not applied yet."""
    is_open: bool = False
    """True if, despite this error, another copy of the request may take effect or may have done so."""


class _ObjectHeader(NamedTuple):
    full_name: bytes
    """The type's and the object's name.  It is stored to detect two names that yield the same id."""
    updates: int = 0
    digest: bytes = b""
    """Running hash of all changes so far, which therefore identifies the state."""


type _Changes = list[tuple[bytes, bytes | None]]
_slow_runs: Final[BoundedDict[object, tuple[CallOutcome, _Changes]]] = BoundedDict(8)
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
    return pack(_run(method, *_parse_call(method, views, context))[0])


def _commit(
    method: UserDefinedMethod[..., Any], views: Mapping[int, ObjectView], context: Context
) -> bytes | MethodFailed:
    """Run a user-defined method, and apply its changes if they match the dry run's.  Otherwise only report them."""
    call, view, header = _parse_call(method, views, context)
    if header.updates - call.since > TOKENS_KEPT:
        error = f"the object has had more than {TOKENS_KEPT:,} other updates during this call"
        return MethodFailed(pack(CallOutcome(header.updates, error, is_open=True)))
    for update in range(call.since, header.updates):
        if view.get(_token_row(update)) == call.token:  # An earlier copy of this request has taken effect.
            return MethodFailed(pack(CallOutcome(update)))
    outcome, changes = _run(method, call, view, header)
    if not changes or outcome.pending != call.expected:
        return MethodFailed(pack(outcome))
    for row, value in changes:
        if value is None:
            view.delete(row)
        else:
            view.put(row, value)
    view.put(_token_row(header.updates), call.token)
    view.put(_HEADER_ROW, pack((header.full_name, header.updates + 1, _digest(header.digest + outcome.pending))))
    return pack(CallOutcome(header.updates))


def _token_row(update: int) -> bytes:
    return _TOKEN_ROWS + (update % TOKENS_KEPT).to_bytes(2)


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=32).digest()


def _parse_call(
    method: UserDefinedMethod[..., Any], views: Mapping[int, ObjectView], context: Context
) -> tuple[CallArgument, ObjectView, _ObjectHeader]:
    """Validate a call, and return its argument, the object's view and the object's header.

    Storage errors propagate.  A call that no correct client would send may raise any exception.
    """
    call = CallArgument(*context.argument)
    encoded(call.name, "the name of an object")
    if context.objects != (id_of(method.of.name, call.name),):
        raise ValueError("not the object of that name")
    if not isinstance(call.token, bytes) or len(call.token) != TOKEN_BYTES:
        raise ValueError("not a token")
    (view,) = views.values()
    stored = view.get(_HEADER_ROW)
    if stored is None:
        return call, view, _ObjectHeader(full_name(method.of.name, call.name))
    return call, view, _ObjectHeader(*unpacked(stored))


def _run(
    method: UserDefinedMethod[..., Any], call: CallArgument, view: ObjectView, header: _ObjectHeader
) -> tuple[CallOutcome, _Changes]:
    """Return a method's outcome and its changes without applying them.  Slow runs are cached."""
    if is_partly_loaded(view):
        return CallOutcome(header.updates, "the object is partly loaded from a dump: let qunfs load finish"), []
    if header.full_name != full_name(method.of.name, call.name):
        return CallOutcome(header.updates, "another object has the same id: choose another name"), []
    key = (method, call.token, call.arguments, header)
    began = time.monotonic()
    run = _slow_runs.get(key)
    if run is None:
        run = _run_uncached(method, call.arguments, RowState(view), header.updates)
        if time.monotonic() - began >= _SLOW_S:
            _slow_runs.put(key, run)
    return run


def _run_uncached(
    method: UserDefinedMethod[..., Any], arguments: bytes, state: RowState, updates: int
) -> tuple[CallOutcome, _Changes]:
    args, kwargs = unpacked(arguments)
    try:
        result, changes = limited(lambda: (packed(method(state, *args, **kwargs), "the result"), state.changes()))
    except BaseException as error:  # This includes SystemExit.
        return CallOutcome(updates, _describe_error(error, method.of), is_open=isinstance(error, TooSlow)), []
    finally:
        if state.failure is not None:
            raise state.failure
    if not changes:
        return CallOutcome(updates, result=result), []
    if not method.is_update:
        return CallOutcome(updates, "a query must not change the state: make it an update"), []
    return CallOutcome(updates, "", result, _digest(pack((result, changes)))), changes


def _describe_error(error: BaseException, kind: ObjectType) -> str:
    """Describe an exception in a text that is the same at every replica, and so has no path.

    It has a line number only if the version is the file's hash.  Files of one declared version may differ.
    """
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:_ERROR_CHARACTERS_MAX]
    lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == kind.file]
    if lines and kind.version == kind.file_hash:
        text += f" (line {lines[-1]})"
    return text.encode(errors="backslashreplace").decode()
