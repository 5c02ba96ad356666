"""The end of ``qunfs trace``'s output: where the program's time went, and what may help."""

from collections.abc import Iterator
from typing import Any, Final

from qunfs.cli.text_layout import columns, wrapped

_CAUSES: Final = {
    "replicas": ("waiting for replicas", "nearer or faster servers"),
    "blocks": ("waiting for block servers", "a faster network or faster servers"),
    "contention": ("waiting for other clients", "separate directories and files for each mount"),
    "locks": ("waiting for locks", "holding locks more briefly"),
    "processor": ("the mount's work on the processor", "a faster or less busy processor"),
    "kernel": ("passing requests through the kernel", "fewer calls or a less busy processor"),
    "other": ("the local disk and other waits", "a faster disk for the mount's contents folder"),
}
"""Map from each cause that the mount reports to its description, and to what may help."""
_CHANGES: Final = frozenset({"create", "mkdir", "symlink", "link", "unlink", "rmdir", "rename", "setattr", "flush"})
"""The requests that write-back answers without waiting for the replicas."""
_SMALL_WRITE_BYTES: Final = 16_384


def time_summary(times: dict[str, Any], elapsed_ns: int) -> Iterator[str]:
    """Yield the tables of requests and of causes, and a sentence about the largest part.

    ``times`` comes from :mod:`qunfs.daemons.time_account`.  Its ``requests`` maps each kind of kernel request to a
    number of calls and their nanoseconds, and its ``causes`` maps each key of ``_CAUSES`` to nanoseconds.
    """
    requests = sorted(times["requests"].items(), key=lambda item: -item[1][1])
    causes = sorted(times["causes"].items(), key=lambda item: -item[1])
    waited = sum(ns for _, ns in causes)
    whole = max(elapsed_ns, waited)  # Children may use the mount after the program has ended.
    if requests:
        rows = [(kind, calls, f"{ns / 1e6:.2f}") for kind, (calls, ns) in requests]
        yield from ("", *columns(("the kernel's request", "calls", "ms"), rows, texts=1, needed=3))
        rows = [(_CAUSES[cause][0], f"{ns / whole:.0%}", f"{ns / 1e6:.2f}") for cause, ns in causes]
        yield from ("", *columns(("time on the mount", "share", "ms"), rows, texts=1, needed=3))
    yield from ("", f"elapsed: {elapsed_ns / 1e9:.3f} s, of which {waited / 1e9:.3f} s on the mount")
    if waited < whole / 2:
        yield from wrapped(
            f"The program spent most of its time ({1 - waited / whole:.0%}) outside the mount, so look for the cause "
            "in its own work or in its other waits."
        )
        return
    cause, ns = causes[0]
    yield from wrapped(
        f"The largest part ({ns / whole:.0%}) was {_CAUSES[cause][0]}; {_remedy(cause, times)} may help."
    )


def _remedy(cause: str, times: dict[str, Any]) -> str:
    if cause in ("kernel", "processor") and _has_small_writes(times):
        return "fewer, larger writes"
    changing = sum(ns for kind, (_, ns) in times["requests"].items() if kind in _CHANGES)
    if cause == "replicas" and not times["writes_back"] and changing > times["causes"][cause] / 2:
        return f"-o writeback or {_CAUSES[cause][1]}"
    return _CAUSES[cause][1]


def _has_small_writes(times: dict[str, Any]) -> bool:
    """Return whether small writes caused most requests.  The kernel sends a GETXATTR before each buffered write."""
    calls = {kind: count for kind, (count, _) in times["requests"].items()}
    writes = calls.get("write", 0)
    is_most = writes + min(writes, calls.get("getxattr", 0)) > sum(calls.values()) / 2
    return bool(is_most and times["written"] < writes * _SMALL_WRITE_BYTES)
