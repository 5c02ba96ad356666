"""Running a user's method in a replica: whatever it does ends in an answer."""

import signal
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from types import FrameType
from typing import Any, Final, NamedTuple

from qunfs.own_types.ids import full_name, id_of
from qunfs.own_types.object_type import OwnMethod
from qunfs.own_types.state import RowState
from qunfs.own_types.values import encoded, packed, unpacked
from qunfs.protocol.model.operation import Context, Method, MethodClass, MethodFailed, ObjectView, Registry
from qunfs.protocol.model.packing import pack

SECONDS_MAX: Final = 1.0
"""A replica serves nobody else while a method runs."""
_AGAIN_S: Final = 0.001
_STORE: Final = ("qunfs.protocol.", "qunfs.server.")
_HEADER_ROW: Final = b"H"
"""The object's full name, and how many updates it has had."""
_ERROR_CHARACTERS_MAX: Final = 1000


class Outcome(NamedTuple):
    """What comes of a call; every answer is one."""

    updates: int
    """How many the object had had before."""
    error: str = ""
    result: bytes = b""
    pending: bytes = b""
    """The digest of the result and the changes, if there are changes and they have not been made."""


def register(registry: Registry, method: OwnMethod[..., Any]) -> None:
    """Enter its trial and, of an update, its commit.  The argument of both is (object's name, arguments, digest)."""
    version = method.of._version
    registry.register(Method(method.trial, version, MethodClass.QUERY, partial(_trial, method)))
    if method.is_update:
        body = partial(_commit, method)
        registry.register(Method(method.commit, version, MethodClass.UPDATE, body, grows=True, alone=True))


def _trial(method: OwnMethod[..., Any], views: Mapping[int, ObjectView], context: Context) -> bytes:
    return pack(_run(method, views, context)[0])


def _commit(method: OwnMethod[..., Any], views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Make the changes if they are those that the client expects; else this is another trial."""
    outcome, changes = _run(method, views, context)
    name, _, expected = context.argument
    if not changes or outcome.pending != expected:
        return MethodFailed(pack(outcome))
    (view,) = views.values()
    for row, value in changes:
        if value is None:
            view.delete(row)
        else:
            view.put(row, value)
    view.put(_HEADER_ROW, pack((full_name(method.of.name, name), outcome.updates + 1)))
    return pack(outcome._replace(pending=b""))


def _run(
    method: OwnMethod[..., Any], views: Mapping[int, ObjectView], context: Context
) -> tuple[Outcome, list[tuple[bytes, bytes | None]]]:
    """Changes nothing.  Raises what the store raises, and anything for a call that no correct client sends."""
    name, arguments, _ = context.argument
    encoded(name, "the name of an object")
    if context.objects != (id_of(method.of.name, name),):
        raise ValueError("not the object of that name")
    (view,) = views.values()
    own_name, header = full_name(method.of.name, name), view.get(_HEADER_ROW)
    holder, updates = (own_name, 0) if header is None else unpacked(header)
    if holder != own_name:
        return Outcome(updates, "another object has the same id: choose another name"), []
    args, kwargs = unpacked(arguments)
    state = RowState(view)
    try:
        with _time_limit():
            result = packed(method(state, *args, **kwargs), "the result")
            changes = state.changes()
    except BaseException as error:  # SystemExit too
        return Outcome(updates, _in_words(error, method.of._file)), []
    finally:
        if state.failure is not None:
            raise state.failure
    if not changes:
        return Outcome(updates, result=result), []
    if not method.is_update:
        return Outcome(updates, "a query must not change the state: make it an update"), []
    return Outcome(updates, "", result, blake2b(pack((result, changes)), digest_size=32).digest()), changes


class TooSlow(BaseException):
    """Not an Exception, which the method might catch."""


def _interrupt(_number: int, frame: FrameType | None) -> None:
    if frame is not None and frame.f_globals.get("__name__", "").startswith(_STORE):  # its caches must stay whole
        signal.setitimer(signal.ITIMER_REAL, _AGAIN_S)
        return
    raise TooSlow(f"it ran for more than {SECONDS_MAX:g} s")


@contextmanager
def _time_limit() -> Iterator[None]:
    """Replicas may differ on whether it is reached.  That is safe, like all else that is not deterministic."""
    if signal.getsignal(signal.SIGALRM) is not _interrupt:
        signal.signal(signal.SIGALRM, _interrupt)
    signal.setitimer(signal.ITIMER_REAL, SECONDS_MAX)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _in_words(error: BaseException, file: str) -> str:
    """The same at each replica: so no path, and no line where time happened to run out."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:_ERROR_CHARACTERS_MAX]
    lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == file]
    if lines and not isinstance(error, TooSlow):
        text += f" (line {lines[-1]})"
    return text.encode(errors="backslashreplace").decode()
