"""``qunfs status``: what each replica and mount does."""

import json
import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from qunfs.admin import links
from qunfs.admin.cluster_status import FIGURES as FIGURES
from qunfs.admin.cluster_status import NOT_RUNNING, ROOM, Row, faults_left, what_is_missing
from qunfs.admin.cluster_status import replica_rows as replica_rows
from qunfs.base.words import counted
from qunfs.cli.options import ClientName, ClusterDirectory, finite
from qunfs.cli.output import Status, console
from qunfs.cli.replica_rows import explanations, headline, room_cells
from qunfs.cli.replica_rows import figures as figures
from qunfs.cli.screen import columns, plain, tell, tell_whole, wrapped
from qunfs.old_names import attributes_of

__getattr__ = attributes_of(__name__)

if TYPE_CHECKING:
    from qunfs.cli.contents_status import ContentsStatus
    from qunfs.cluster import Cluster
    from qunfs.host.mounts import MountRecord


def status(
    directory: ClusterDirectory,
    client: ClientName = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object instead of the tables.")] = False,
    check: Annotated[bool, typer.Option("--check", help="Read and write, and give a verdict for monitoring.")] = False,
    timeout: Annotated[
        float, typer.Option(min=1.0, callback=finite, metavar="SECONDS", help="How long --check waits for answers.")
    ] = 5.0,
) -> None:
    """Show the state of replicas and mounts.

    It asks every replica, and says whether operations run or what they wait for.  A replica that does not answer
    within three seconds counts as silent.  It names replicas that cannot reach each other.  If mounts or replicas have
    seen something that speaks against a replica, it says what, since when, and whether that is proof of a lie or may
    have an honest reason.  It shows what each replica holds, and the space that it takes.  With replicated contents it
    also shows the block servers, quotas, the last scrub and the mounts of other machines.

    \b
    Example:
      qunfs status c
      qunfs status c --json
      qunfs status c --check

    Exit codes: 0 shown, whatever the state; 1 could not be shown (one line says why), 2 wrong usage.
    With --check: 0 healthy, 1 degraded, 2 down, 3 could not be checked.
    """
    if check:
        raise typer.Exit(tell_verdict(directory, client, timeout, as_json))
    _tell_all(directory, client, as_json)


def _tell_all(directory: Path, client: str | None, as_json: bool) -> None:
    from qunfs import cluster
    from qunfs.admin import unsent
    from qunfs.admin.asking import ask
    from qunfs.admin.litter import litter_objects, littering, littering_lines
    from qunfs.admin.older import cut_off, newest, older
    from qunfs.admin.suspects import suspects
    from qunfs.cli.replica_rows import accusations
    from qunfs.host import mounts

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
    litter = littering(loaded, answers, time.time_ns())
    for row in replicas:
        row.pop("suspects", None)  # which is as the replica made it
    if as_json:
        told = _as_object(loaded, replicas, records, abandoned, waiting, suspected)
        told["litter"] = litter_objects(loaded, litter)
        versions = {
            "file_version": newest(loaded, answers),
            "older": [{"who": o.who, "version": o.version} for o in behind],
        }
        print(json.dumps({**told, **versions, **(contents.as_object() if contents else {})}, indent=2))
        return
    _tell_of_replicas(loaded, replicas)
    for line in unsent.complaints(loaded, records, abandoned):
        tell_whole(line)
    if behind:
        version = newest(loaded, answers)
        print(f"the newest cluster.toml is version {version}; bring it to these,\nreplicas then need qunfs reload:")
        for one in behind:
            tell(f"  {one.text}")
    _tell_of_room(replicas)
    if contents:
        contents.tell_of_blocks()
        contents.tell_of_mounts()
    _tell_of_mounts(loaded, records, abandoned, waiting)
    for line in (*accusations(suspected), *littering_lines(loaded, litter)):
        print(line)


def _tell_of_replicas(loaded: "Cluster", rows: Sequence[Row]) -> None:
    from qunfs.admin.clocks import complaints
    from qunfs.admin.disks import full_disks

    _print_table(rows)
    tell(headline(loaded, rows))
    for line in explanations(rows):
        print(line)
    if any(row["state"] == NOT_RUNNING for row in rows):
        tell_whole(f"start what does not run: qunfs up {shlex.quote(str(loaded.directory))}")
    _tell_learning(loaded, rows)
    _tell_of_links(rows)
    for row in rows:
        damaged = row.get("damaged_objects")
        if isinstance(damaged, int) and damaged > 0:
            tell(f"replica {row['server']} does without {counted(damaged, 'object')} whose stored data is damaged;")
            tell("  its log says what to do")
    for line in full_disks(loaded, rows):
        tell(line)
    for line in complaints(loaded, rows):
        print(*wrapped(line), sep="\n")


def _tell_of_room(rows: Sequence[Row]) -> None:
    told = [row for row in rows if "bytes_on_disk" in row]
    if not told:
        return
    cells = [(row["server"], *room_cells(row)) for row in told]
    print("", *columns(("replica", *ROOM), cells, texts=1, needed=1 + len(ROOM)), sep="\n")
    for row in told:
        if "rewriting" in row:
            tell(f"replica {row['server']} is rewriting its database: {row['rewriting']}% done")
        elif "rewrite_failure" in row:
            tell(f"replica {row['server']} could not give disk space back: {row['rewrite_failure']}")


def _tell_of_mounts(
    loaded: "Cluster", records: "Sequence[MountRecord]", abandoned: "Sequence[MountRecord]", waiting: str | None
) -> None:
    from qunfs.host import mounts

    for record in records:
        tell_whole(f"{record.mountpoint} (process {record.pid}, {record.client}) {_doing(loaded, record, waiting)}")
        if record.waiting:
            tell(f"  {record.waiting}")
        for one in record.nfs_clients or ():
            used = f"{counted(one['connections'], 'connection')}, {counted(one['calls'], 'call')}"
            tell(f"  NFS client {one['address']}: {used}")
    for record in abandoned:
        point = Path(record.mountpoint)
        tell_whole(f"{point} (process {record.pid}, {record.client}) was killed; first: {mounts.ending(point)}")


def _contents(loaded: "Cluster", client: str | None) -> "ContentsStatus | None":
    if not loaded.replicates_contents:
        return None
    from qunfs.cli.contents_status import ContentsStatus

    return ContentsStatus(loaded, client)


def _tell_learning(loaded: "Cluster", rows: Sequence[dict[str, Any]]) -> None:
    """Say who is starting or rebuilding, and whether another one may be stopped meanwhile."""
    from qunfs.admin.learners import is_whole, progress

    learning = [row for row in rows if not is_whole(row)]
    if not learning:
        return
    left = faults_left(loaded, rows)
    advice = f"the cluster tolerates {counted(left, 'more fault')} meanwhile" if left else "do not stop another one"
    for row in learning:
        tell(f"{progress(row['server'], row)}; {advice}")


def _tell_of_links(rows: Sequence[Row]) -> None:
    broken = list(links.complaints(rows))
    for line in broken:
        tell(line)
    if broken:
        print(*wrapped("see to the network between them, and their logs, before you stop a server", "  "), sep="\n")
    for row in filter(links.is_unnoted, rows):
        tell(
            f"replica {row['server']} serves, but too few others have noted how recent its data is; "
            "an older copy in its place would go unnoticed"
        )


def _doing(loaded: "Cluster", record: "MountRecord", waiting: str | None) -> str:
    """What a mount does, for its line."""
    from qunfs.protocol.model.quorum import mask_of

    if _is_detached(record):
        ends = "is detached and ends when the last program has left it"
        return f"{ends}; waits:" if record.waiting else ends
    if record.waiting:
        return "waits:"
    if waiting is not None:
        return "would wait, too"
    unreached = set(record.unreached)
    if loaded.quorums.lacking(mask_of([server for server in range(loaded.n) if server not in unreached])):
        return f"would wait: it does not reach {counted(len(unreached), 'replica')}; see its log"
    return "works"


def _is_detached(record: "MountRecord") -> bool:
    """Whether a mount has left its mount point and serves those that still work in it."""
    from qunfs.host import mounts

    return record.nfs_clients is None and mounts.filesystem_at(Path(record.mountpoint)) not in mounts.OURS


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
        "broken_links": [link._asdict() for link in links.broken_links(rows)],
        "suspects": list(suspected),
        "mounts": [{**dataclasses.asdict(record), "detached": _is_detached(record)} for record in records],
        "killed_mounts": [record.mountpoint for record in abandoned],
    }


def _print_table(rows: Sequence[Row]) -> None:
    heads = ("replica", "address", "process", "state", "mode", "up", *FIGURES)
    keys = ("server", "address", "pid", "state", "durability")
    cells = [(*map(row.get, keys), _duration(row.get("uptime_s")), *figures(row).values()) for row in rows]
    styles = ["bold", *("red" if row["cause"] else None for row in rows)]
    out = console()
    for line, style in zip(columns(heads, cells, texts=5, needed=4), styles, strict=True):
        out.out(line, style=style)


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return time.strftime("%H:%M:%S", time.gmtime(seconds)) if seconds < 86400 else f"{seconds / 86400:.1f} days"


def tell_verdict(directory: Path, client: str | None, seconds: float, as_json: bool) -> int:
    """Print what ``--check`` finds; the exit code."""
    from qunfs.admin.health import verdict

    health, summary, problems = verdict(directory, client, seconds)
    told = json.dumps({"health": health.name.lower(), "summary": summary, "problems": problems}, indent=2)
    try:
        print(told if as_json else "\n".join(map(plain, [f"{health.name}: {summary}", *problems])), flush=True)
    except OSError:  # a closed pipe must not change the exit code, now or when the program ends
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    return health.value
