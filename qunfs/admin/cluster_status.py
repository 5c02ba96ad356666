"""How the replicas are, a row for each, and what follows from that for operations."""

import errno
import math
import os
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from qunfs.admin.causes import CLOCK, cause_of
from qunfs.admin.links import unreached_untrusted

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

Row = dict[str, Any]


NOT_RUNNING: Final = "not running"
"""The state of a replica of this machine that has no process; one elsewhere that does not answer is silent."""


_NOBODY: Final = os.strerror(errno.ECONNREFUSED)


FIGURES: Final = {
    "updates": ("method", "answered"),
    "queries": ("queries",),
    "repairs": ("barrier", "copy", "adopted"),
    "object syncs": ("syncs",),
}
"""What a replica's counters add up to, since it started."""


ROOM: Final = {
    "live objects": "live_objects",
    "removed": "dead_objects",
    "tombstones": "tombstones",
    "in use": "bytes_used",
    "on disk": "bytes_on_disk",
}
"""What a replica holds: the heading, and the key in its status."""


def replica_rows(
    loaded: "Cluster", answers: Sequence[dict[str, Any] | None], why: Mapping[int, str] = MappingProxyType({})
) -> list[dict[str, Any]]:
    """One row per replica: its place, process and state, and whatever it says about itself, or ``why`` it does not."""
    from qunfs.admin.clocks import refusing
    from qunfs.host.processes import replica_pid

    rows = []
    for server, answer in zip(loaded.servers, answers, strict=True):
        pid = replica_pid(loaded, server.index)
        is_nobody_there = why.get(server.index, _NOBODY).endswith(_NOBODY)
        silent = NOT_RUNNING if pid is None and is_nobody_there and loaded.is_here(server.index) else "silent"
        row: dict[str, Any] = {"server": server.index, "address": f"{server.host}:{server.port}", "pid": pid}
        if answer is None and server.index in why:
            row["reason"] = why[server.index]
        row["cause"] = cause_of(why.get(server.index)) if answer is None else None
        row["unreached"] = unreached_untrusted((answer or {}).get("unreached"), server.index, loaded.n)
        rows.append({**_sound(answer or {}), **row, "state": silent if answer is None else "running"})
    for index in refusing(rows):
        rows[index]["cause"] = CLOCK
    return rows


def _sound(answer: Mapping[str, Any]) -> dict[str, Any]:
    """What a replica says about itself, as far as it makes sense: it may lie, or be of another release.

    Figures are numbers, and ``suspects`` is left to who reads it.
    """
    sound: dict[str, Any] = {}
    for name, value in answer.items():
        is_figure = name in ("uptime_s", *ROOM.values()) or any(name in keys for keys in FIGURES.values())
        if isinstance(value, int | float):
            if math.isfinite(value) and (value >= 0 or not is_figure):
                sound[name] = value
        elif not is_figure and isinstance(value, str) and value.isprintable():
            sound[name] = value
    told = answer.get("suspects")
    return {**sound, "suspects": told} if isinstance(told, tuple | list) else sound


def faults_left(loaded: "Cluster", rows: Sequence[dict[str, Any]]) -> int:
    """How many more replicas may fail until operations wait."""
    from qunfs.admin import learners
    from qunfs.protocol.model.quorum import mask_of

    whole = [row["server"] for row in rows if row["state"] == "running" and learners.is_whole(row)]
    return learners.faults_left(loaded, mask_of(whole))


def what_is_missing(loaded: "Cluster", rows: Sequence[dict[str, Any]]) -> str | None:
    """What operations wait for, judged by who answers, whose clock is right and who is whole; None if a quorum is."""
    from qunfs.admin.clocks import refusing
    from qunfs.admin.learners import is_whole
    from qunfs.protocol.model.quorum import ThresholdQuorums, mask_of

    wrong = refusing(rows)
    running = [row for row in rows if row["state"] == "running" and is_whole(row)]
    answering = mask_of([row["server"] for row in running if row["server"] not in wrong])
    needed = loaded.quorums.lacking(answering)
    if not needed:
        return None
    waiting = f"for {needed} of the replicas {_listed(loaded.quorums.helping(answering))}"
    if needed == 1 or isinstance(loaded.quorums, ThresholdQuorums):
        return waiting
    return f"{waiting}, such as {_listed(loaded.quorums.completion(answering))}"


def _listed(servers: Sequence[int]) -> str:
    return ", ".join(map(str, servers))
