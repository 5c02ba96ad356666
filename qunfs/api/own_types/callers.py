"""Tell a running user-defined method who has called it, and when."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import LocalError


class Caller(NamedTuple):
    """The sender of a call.  Every replica sees the same values."""

    client: int
    """The client's index in cluster.toml, which its key proves.  Unlike a name, an index is never reused."""
    uid: int
    gid: int
    """The user and group that the client claims, within the ranges that cluster.toml gives it."""
    time_ns: int
    """The client's clock.  Replicas refuse an update whose time is more than ten minutes from theirs."""


@dataclass(slots=True)
class Visit:
    """One run of a method for a caller."""

    caller: Caller
    has_asked: bool = False
    """True once the method has called :func:`caller`."""


_visit: Final[ContextVar[Visit | None]] = ContextVar("visit", default=None)


def caller() -> Caller:
    """Return who has called the running method.  Raise LocalError outside of a method."""
    visit = _visit.get()
    if visit is None:
        raise LocalError("only a method that a replica runs has a caller: in a test, use `with qunfs.calling(...)`")
    visit.has_asked = True
    return visit.caller


@contextmanager
def calling(client: int = 1, uid: int = 0, gid: int = 0, time_ns: int = 0) -> Iterator[Visit]:
    """Set what :func:`caller` returns to methods that run in this process.  It has no effect on ``Client.call``."""
    visit = Visit(Caller(client, uid, gid, time_ns))
    with _visit.set(visit):
        yield visit
