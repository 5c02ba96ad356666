"""Look up host names in threads, and remember the latest results for the whole process.

A dead name server delays every lookup by seconds.  That is this machine's trouble, and must not use up the time that a
server has to answer.
"""

import socket
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from qunfs.net.addresses import Address, look_up
from qunfs.net.causes import NO_NAME_SERVICE, UNKNOWN_HOST

Target = tuple[str, int]
"""A host and a port."""

SLOW_S: Final = 0.4
"""Duration above which a lookup counts as slow.  The next connection then uses the old addresses without waiting."""
WAIT_S_MAX: Final = 16.0
"""How long :func:`look_up_ahead` waits.  The C library allows each of three name servers five seconds."""
PENDING: Final = f"{UNKNOWN_HOST} ({NO_NAME_SERVICE})"
"""The reason for a failed connection if no name server has said anything about the name."""


class Lookup(NamedTuple):
    """The state of the name lookups for one target."""

    addresses: Sequence[Address] = ()
    """The addresses from the last successful lookup."""
    failure: str = PENDING
    """Why the last lookup has failed, or "" if it has not."""
    is_slow: bool = True


_known: dict[Target, Lookup] = {}
_begun: set[Target] = set()


def known(target: Target) -> Lookup | None:
    """Return what is known about a target, or None if no lookup has ended or been waited for."""
    return _known.get(target)


def is_awaited(target: Target) -> bool:
    """Return whether this process needs a target's addresses, and no name server has replied yet."""
    last = _known.get(target, Lookup())
    return target in _begun and not last.addresses and last.failure == PENDING


def numeric(target: Target) -> Sequence[Address]:
    """Return a target's addresses if it needs no lookup."""
    try:
        return look_up(*target, socket.AI_NUMERICHOST)
    except OSError:
        return ()


def start(target: Target, on_result: Callable[[Lookup], None] | None = None) -> threading.Thread:
    """Begin a lookup in a new thread, which also calls ``on_result``."""
    _begun.add(target)
    thread = threading.Thread(target=_run, args=(target, on_result), daemon=True)
    thread.start()
    return thread


def look_up_ahead(targets: Iterable[Target]) -> None:
    """Look up new targets concurrently and wait, so that connections to them need not wait for a slow name server."""
    threads = {target: start(target) for target in set(targets) if target not in _known and not numeric(target)}
    end = time.monotonic() + WAIT_S_MAX
    for target, thread in threads.items():
        thread.join(max(0.0, end - time.monotonic()))
        _known.setdefault(target, Lookup())


def _run(target: Target, on_result: Callable[[Lookup], None] | None) -> None:
    began = time.monotonic()
    try:
        result = Lookup(look_up(*target, 0), "")
    except OSError as error:
        failure = PENDING if error.errno == socket.EAI_AGAIN else f"{UNKNOWN_HOST} ({error.strerror})"
        result = Lookup(_known.get(target, Lookup()).addresses, failure)
    _known[target] = result = result._replace(is_slow=time.monotonic() - began > SLOW_S)
    if on_result is not None:
        on_result(result)
