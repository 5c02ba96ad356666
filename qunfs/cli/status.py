"""``qunfs status``: what each replica and mount does."""

import errno
import json
import math
import os
import shlex
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from qunfs.cli.options import ClientName, ClusterDirectory
from qunfs.cli.output import Status, console, counted
from qunfs.old_names import attributes_of

__getattr__ = attributes_of(__name__)

if TYPE_CHECKING:
    from rich.table import Table

    from qunfs.cli.contents_status import ContentsStatus
    from qunfs.cluster import Cluster
    from qunfs.mounts import MountRecord

NOT_RUNNING: Final = "not running"
"""The state of a replica of this machine that has no process; one elsewhere that does not answer is silent."""
_NOBODY: Final = os.strerror(errno.ECONNREFUSED)


def status(
    directory: ClusterDirectory,
    client: ClientName = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object instead of the tables.")] = False,
) -> None:
    """Tell how replicas and mounts are.

    It asks every replica, and says whether operations run or what they wait for.  A replica that does not answer
    within three seconds counts as silent.  If mounts or replicas have seen something that speaks against a replica,
    it says what, since when, and whether that is proof of a lie or may have an honest reason.  With replicated
    contents it also shows the block servers, quotas, the last scrub and the mounts of other machines.

    \b
    Example:
      qunfs status c
      qunfs status c --json

    Exit codes: 0 told, whatever the state; 1 could not be told (one line says why), 2 wrong usage.
    """
    from qunfs import cluster, mounts
    from qunfs.cli import unsent
    from qunfs.cli.asking import ask
    from qunfs.cli.clocks import complaints
    from qunfs.cli.disks import full_disks
    from qunfs.cli.older import cut_off, newest, older
    from qunfs.cli.suspects import suspects, table

    loaded = cluster.load(directory)
    progress = Status()
    if progress.interactive:
        progress.show("asking the replicas")
    why: dict[int, str] = {}
    try:
        answers = ask(loaded, client, why)
        if any(cut_off(loaded, answers)):  # or somebody is just about to end
            answers = ask(loaded, client, why)
        replicas = replica_rows(loaded, answers, why)
        contents = _contents(loaded, client)
    finally:
        progress.clear()
    records, abandoned = mounts.running_and_abandoned(loaded)
    waiting = what_is_missing(loaded, replicas)
    behind = older(loaded, answers, records)
    suspected = suspects(loaded, records, replicas, contents.suspects() if contents else ())
    for row in replicas:
        row.pop("suspects", None)  # which is as the replica made it
    if as_json:
        told = _as_object(loaded, replicas, records, abandoned, waiting, suspected)
        versions = {
            "file_version": newest(loaded, answers),
            "older": [{"who": o.who, "version": o.version} for o in behind],
        }
        print(json.dumps({**told, **versions, **(contents.as_object() if contents else {})}, indent=2))
        return
    out = console()
    out.print(_table(replicas))
    answering = sum(row["state"] == "running" for row in replicas)
    answer = f"{answering} of {counted(loaded.n, 'replica')} answer{'s' if loaded.n == 1 else ''}"
    out.print(f"{answer}; operations " + (f"wait: {waiting}" if waiting else "run"))
    for row in replicas:
        if row["state"] == "silent" and "reason" in row:
            out.print(row["reason"], soft_wrap=True, markup=False)
    if any(row["state"] == NOT_RUNNING for row in replicas):
        out.print(f"start what does not run: qunfs up {shlex.quote(str(loaded.directory))}", soft_wrap=True)
    _tell_learning(loaded, replicas)
    for row in replicas:
        damaged = row.get("damaged_objects")
        if isinstance(damaged, int) and damaged > 0:
            out.print(
                f"replica {row['server']} does without {counted(damaged, 'object')} whose stored data is damaged; "
                "its log says what to do",
                soft_wrap=True,
            )
    for line in (
        *full_disks(loaded, replicas),
        *complaints(loaded, replicas),
        *unsent.complaints(loaded, records, abandoned),
    ):
        out.print(line, soft_wrap=True)
    if behind:
        out.print(
            f"the newest cluster.toml is version {newest(loaded, answers)}; bring it to these, replicas then need "
            "qunfs reload:" + "".join(f"\n  {one.text}" for one in behind),
            soft_wrap=True,
        )
    if contents:
        contents.tell_of_blocks()
        contents.tell_of_mounts()
    for record in records:
        out.print(
            f"{record.mountpoint} (process {record.pid}, {record.client}) {_doing(loaded, record, waiting)}",
            soft_wrap=True,
            markup=False,
            emoji=False,
        )
        for one in record.nfs_clients or ():
            used = f"{counted(one['connections'], 'connection')}, {counted(one['calls'], 'call')}"
            out.print(f"  NFS client {one['address']}: {used}", markup=False, emoji=False)
    for record in abandoned:
        point = Path(record.mountpoint)
        out.print(
            f"{point} (process {record.pid}, {record.client}) was killed; first: {mounts.ending(point)}", soft_wrap=True
        )
    if suspected:
        out.print(table(suspected))


def _contents(loaded: "Cluster", client: str | None) -> "ContentsStatus | None":
    if not loaded.replicates_contents:
        return None
    from qunfs.cli.contents_status import ContentsStatus

    return ContentsStatus(loaded, client)


def _tell_learning(loaded: "Cluster", rows: Sequence[dict[str, Any]]) -> None:
    """Say who is rebuilding, and whether another one may be stopped meanwhile."""
    from qunfs.cli.learners import is_learning, progress

    learning = [row for row in rows if is_learning(row)]
    if not learning:
        return
    left = faults_left(loaded, rows)
    advice = f"the cluster stands {counted(left, 'more fault')} meanwhile" if left else "do not stop another one"
    for row in learning:
        console().print(f"{progress(row['server'], row)}; {advice}", soft_wrap=True)


def _doing(loaded: "Cluster", record: "MountRecord", waiting: str | None) -> str:
    """What a mount does, for its line."""
    from qunfs.protocol.model.quorum import mask_of

    if _is_detached(record):
        ends = "is detached and ends when the last program has left it"
        return f"{ends}; waits: {record.waiting}" if record.waiting else ends
    if record.waiting:
        return f"waits: {record.waiting}"
    if waiting is not None:
        return "would wait, too"
    unreached = set(record.unreached)
    if loaded.quorums.lacking(mask_of([server for server in range(loaded.n) if server not in unreached])):
        return f"would wait: it does not reach {counted(len(unreached), 'replica')}, and its log says why"
    return "works"


def _is_detached(record: "MountRecord") -> bool:
    """Whether a mount has left its mount point and serves those that still work in it."""
    from qunfs import mounts

    return record.nfs_clients is None and mounts.filesystem_at(Path(record.mountpoint)) not in mounts.OURS


def replica_rows(
    loaded: "Cluster", answers: Sequence[dict[str, Any] | None], why: Mapping[int, str] = MappingProxyType({})
) -> list[dict[str, Any]]:
    """One row per replica: its place, process and state, and whatever it says about itself, or ``why`` it does not."""
    from qunfs.processes import replica_pid

    rows = []
    for server, answer in zip(loaded.servers, answers, strict=True):
        pid = replica_pid(loaded, server.index)
        is_nobody_there = why.get(server.index, _NOBODY).endswith(_NOBODY)
        silent = NOT_RUNNING if pid is None and is_nobody_there and loaded.is_here(server.index) else "silent"
        row: dict[str, Any] = {"server": server.index, "address": f"{server.host}:{server.port}", "pid": pid}
        if answer is None and server.index in why:
            row["reason"] = why[server.index]
        rows.append({**_sound(answer or {}), **row, "state": silent if answer is None else "running"})
    return rows


def _sound(answer: Mapping[str, Any]) -> dict[str, Any]:
    """What a replica says about itself, as far as it makes sense: it may lie, or be of another release.

    Figures are numbers, and ``suspects`` is left to who reads it.
    """
    sound: dict[str, Any] = {}
    for name, value in answer.items():
        is_figure = name == "uptime_s" or any(name in keys for keys in FIGURES.values())
        if isinstance(value, int | float):
            if math.isfinite(value) and (value >= 0 or not is_figure):
                sound[name] = value
        elif not is_figure and isinstance(value, str) and value.isprintable():
            sound[name] = value
    told = answer.get("suspects")
    return {**sound, "suspects": told} if isinstance(told, tuple | list) else sound


def faults_left(loaded: "Cluster", rows: Sequence[dict[str, Any]]) -> int:
    """How many more replicas may fail until operations wait."""
    from qunfs.cli import learners
    from qunfs.protocol.model.quorum import mask_of

    whole = [row["server"] for row in rows if row["state"] == "running" and learners.is_whole(row)]
    return learners.faults_left(loaded, mask_of(whole))


def what_is_missing(loaded: "Cluster", rows: Sequence[dict[str, Any]]) -> str | None:
    """What operations wait for, judged by who answers, whose clock is right and who is whole; None if a quorum is."""
    from qunfs.cli.clocks import refusing
    from qunfs.cli.learners import is_learning
    from qunfs.protocol.model.quorum import ThresholdQuorums, mask_of

    wrong = refusing(rows)
    running = [row for row in rows if row["state"] == "running" and not is_learning(row)]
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


def _as_object(
    loaded: "Cluster",
    rows: Sequence[dict[str, Any]],
    records: "Sequence[MountRecord]",
    abandoned: "Sequence[MountRecord]",
    waiting: str | None,
    suspected: Sequence[dict[str, Any]],
) -> dict[str, Any]:
    import dataclasses

    return {
        "directory": str(loaded.directory),
        "b": loaded.b,
        "t": loaded.t,
        "n": loaded.n,
        "quorum": waiting is None,
        "waiting": waiting,
        "faults_left": faults_left(loaded, rows),
        "replicas": list(rows),
        "suspects": list(suspected),
        "mounts": [{**dataclasses.asdict(record), "detached": _is_detached(record)} for record in records],
        "killed_mounts": [record.mountpoint for record in abandoned],
    }


FIGURES: Final = {
    "updates": ("method", "answered"),
    "queries": ("queries",),
    "repairs": ("barrier", "copy", "adopted"),
    "object syncs": ("syncs",),
}
"""What a replica's counters add up to, since it started."""


def figures(row: Mapping[str, Any]) -> dict[str, str]:
    """What a replica did since it started, by name; dashes when it does not answer."""
    if row["state"] != "running":
        return dict.fromkeys(FIGURES, "-")
    return {name: f"{sum(row.get(key, 0) for key in keys):,}" for name, keys in FIGURES.items()}


def _table(rows: Sequence[dict[str, Any]]) -> "Table":
    from rich.markup import escape
    from rich.table import Table

    table = Table()
    for name in ("replica", "address", "process", "state", "durability", "up"):
        table.add_column(name, overflow="fold")
    for name in FIGURES:
        table.add_column(name, justify="right", overflow="fold")
    for row in rows:
        known = ("server", "address", "pid", "state", "durability")
        cells = ["-" if row.get(key) is None else escape(str(row[key])) for key in known]
        style = None if row["state"] == "running" else "red"
        table.add_row(*cells, _duration(row.get("uptime_s")), *figures(row).values(), style=style)
    return table


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return time.strftime("%H:%M:%S", time.gmtime(seconds)) if seconds < 86400 else f"{seconds / 86400:.1f} days"
