"""What ``qunfs status`` prints."""

import dataclasses
import json
import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from qunfs import cluster
from qunfs.admin import clocks, findings, links
from qunfs.admin.cluster_status import NOT_RUNNING, ClusterStatus, Row, faults_left, what_is_missing
from qunfs.admin.disks import full_disks
from qunfs.admin.findings import litter_objects, littering, littering_lines
from qunfs.admin.mounts import complaints
from qunfs.admin.older import newest, older, steady_status
from qunfs.admin.rebuilding import progress
from qunfs.admin.resize_status import ResizeStatus, in_use
from qunfs.admin.suspects import suspects
from qunfs.admin.upgrade import Releases
from qunfs.base.words import counted, plain
from qunfs.cli.output import Status, console
from qunfs.cli.replica_view import FIGURES, ROOM, accusations, explanations, figures, headline, room_cells
from qunfs.cli.screen import columns, tell, tell_whole, wrapped
from qunfs.cluster import Cluster
from qunfs.host import mounts
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.quorum import mask_of

if TYPE_CHECKING:
    from qunfs.cli.contents_status import ContentsStatus


def tell_verdict(directory: Path, client: str | None, seconds: float, as_json: bool) -> int:
    """Print what ``--check`` finds, and return the exit code."""
    from qunfs.admin.health import verdict

    health, summary, problems = verdict(directory, client, seconds)
    told = json.dumps({"health": health.name.lower(), "summary": summary, "problems": problems}, indent=2)
    try:
        print(told if as_json else "\n".join(map(plain, [f"{health.name}: {summary}", *problems])), flush=True)
    except OSError:  # a closed pipe must not change the exit code, now or when the program ends
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    return health.value


def tell_all(directory: Path, client: str | None, as_json: bool) -> None:
    """Print the status of replicas, block servers and mounts."""
    loaded = in_use(cluster.load(directory), client)
    with Status() as line:
        line.show_on_terminal("asking the replicas")
        status, contents = steady_status(loaded, client), _contents(loaded, client)
    records, abandoned = mounts.running_and_abandoned(loaded)
    waiting, behind, litter = what_is_missing(status), older(status, records), littering(status, time.time_ns())
    suspected, rows = suspects(status, records, contents.suspects() if contents else ()), status.rows()
    noted, releases = findings.remembered(loaded), Releases(status)
    resize = None if loaded.resize is None else ResizeStatus(status, client)
    if noted and waiting is None:
        noted = findings.still_noted(loaded, client, noted)
    if as_json:
        told = {
            "directory": str(loaded.directory),
            "b": loaded.b,
            "t": loaded.t,
            "n": loaded.n,
            "quorum": waiting is None,
            "waiting": waiting,
            "faults_left": faults_left(status),
            "replicas": rows,
            "broken_links": [link._asdict() for link in links.broken_links(status)],
            "suspects": suspected,
            "mounts": [{**dataclasses.asdict(record), "detached": _is_detached(record)} for record in records],
            "killed_mounts": [record.mountpoint for record in abandoned],
            "litter": litter_objects(loaded, litter),
            "lost_bytes": findings.as_objects(noted),
            "file_version": newest(status),
            "upgrade": releases.as_object(),
            "resize": resize and resize.as_object(),
            "older": [{"who": one.who, "version": one.version} for one in behind],
        }
        print(json.dumps(told | (contents.as_object() if contents else {}), indent=2))
        return
    _tell_of_replicas(status, rows)
    if resize is not None:
        tell_whole(resize.line())
    for text in complaints(loaded, records, abandoned):
        tell_whole(text)
    if behind:
        print(f"the newest cluster.toml is version {newest(status)}; bring it to these,")
        print("replicas then need qunfs reload:")
        for one in behind:
            tell(f"  {one.text}")
    if releases.is_unfinished:
        tell(f"an upgrade is unfinished; the next step is shown by: qunfs upgrade {shlex.quote(str(directory))}")
    _tell_of_space(status)
    if contents:
        contents.tell_of_blocks()
        contents.tell_of_mounts()
    _tell_of_mounts(loaded, records, abandoned, waiting)
    for text in findings.lines(noted, findings.FILES_SHOWN):
        tell_whole(text)
    for text in (*accusations(suspected), *littering_lines(loaded, litter)):
        print(text)


def _tell_of_replicas(status: ClusterStatus, rows: Sequence[Row]) -> None:
    _print_table(rows)
    tell(headline(status))
    for line in explanations(rows):
        print(line)
    if any(row["state"] == NOT_RUNNING for row in rows):
        tell_whole(f"start what does not run: qunfs up {shlex.quote(str(status.cluster.directory))}")
    if unready := status.those(lambda one: not one.is_ready):
        left = faults_left(status)
        advice = f"the cluster tolerates {counted(left, 'more fault')} meanwhile" if left else "do not stop another one"
        for server in unready:
            tell(f"{progress(server, status.replicas[server])}; {advice}")
    _tell_of_links(status)
    for server, one in status.replicas.items():
        if damaged := int(one.count("damaged_objects")):
            tell(f"replica {server} does without {counted(damaged, 'object')} whose stored data is damaged;")
            tell("  its log says what to do")
    for line in full_disks(status):
        tell(line)
    for line in clocks.complaints(status):
        print(*wrapped(line), sep="\n")


def _tell_of_space(status: ClusterStatus) -> None:
    told = {server: one for server, one in status.replicas.items() if "bytes_on_disk" in one.values}
    if told:
        cells = [(server, *room_cells(one.values)) for server, one in told.items()]
        print("", *columns(("replica", *ROOM), cells, texts=1, needed=1 + len(ROOM)), sep="\n")
    for server, one in told.items():
        if one.rewrite_percent is not None:
            tell(f"replica {server} is rewriting its database: {one.rewrite_percent}% done")
        elif one.rewrite_failure is not None:
            tell(f"replica {server} could not give disk space back: {one.rewrite_failure}")


def _tell_of_mounts(
    loaded: Cluster, records: Sequence[MountRecord], abandoned: Sequence[MountRecord], waiting: str | None
) -> None:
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


def _contents(loaded: Cluster, client: str | None) -> "ContentsStatus | None":
    if not loaded.replicates_contents:
        return None
    from qunfs.cli.contents_status import ContentsStatus

    return ContentsStatus(loaded, client)


def _tell_of_links(status: ClusterStatus) -> None:
    broken = list(links.complaints(status))
    for line in broken:
        tell(line)
    if broken:
        print(*wrapped("see to the network between them, and their logs, before you stop a server", "  "), sep="\n")
    for server in status.those(lambda one: one.is_unnoted):
        tell(
            f"replica {server} serves, but too few others have noted how recent its data is; "
            "an older copy in its place would go unnoticed"
        )


def _doing(loaded: Cluster, record: MountRecord, waiting: str | None) -> str:
    """Return the words that say what a mount does."""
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


def _is_detached(record: MountRecord) -> bool:
    """Whether a mount has left its mount point and serves those that still work in it."""
    return record.nfs_clients is None and mounts.filesystem_at(Path(record.mountpoint)) not in mounts.OURS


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
