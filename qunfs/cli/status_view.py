"""Collect and print the output of ``qunfs status``."""

import dataclasses
import json
import os
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.admin import scan_reports
from qunfs.admin.health.advice import advised, failing_to_start
from qunfs.admin.health.codes import Code, Problem
from qunfs.admin.health.collect import collect
from qunfs.admin.health.problems import Health, verdict
from qunfs.admin.health.replicas import (
    NOT_RUNNING,
    ClusterStatus,
    Row,
    Suspect,
    broken_links,
    newest,
    older,
    suspects,
    what_is_missing,
)
from qunfs.admin.health.stop_safety import faults_left
from qunfs.admin.health.view import ClusterView, ResizeStage
from qunfs.admin.mounts import unsent_updates
from qunfs.admin.scan_reports import abandoned_record_objects, abandoning, abandoning_lines
from qunfs.admin.upgrade import RunningReleases
from qunfs.base.formatting import counted, in_words, plain, size
from qunfs.base.steps import Do, Step, actions_of, note
from qunfs.base.system_errors import is_expected
from qunfs.cli.contents_status import ContentsStatus
from qunfs.cli.output import ProgressLine, as_typed, console, print_line
from qunfs.cli.remedies import causes, has_upkeep_exited
from qunfs.cli.replica_view import (
    FIGURES,
    SPACE,
    accusations,
    figures,
    headline,
    problem_lines,
    space_cells,
)
from qunfs.cli.text_layout import columns, print_unwrapped, print_wrapped
from qunfs.cluster import Cluster, load
from qunfs.host import mounts
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.evidence import SuspicionReason
from qunfs.protocol.model.quorum import mask_of

_UNWRAPPED: Final = (Code.MOUNT_KILLED, Code.RESIZE_PAUSED, Code.RESIZE_RUNNING, Code.RESIZE_UNFINISHED)
"""The problems whose lines scripts look for.  Like the advice to start servers, they are not wrapped in a pipe."""
_SEE_STATUS: Final = "not all servers can start; see: qunfs status DIR"
_MOUNTS_SHOWN: Final = 4
_RESIZE_POLL_S: Final = 0.5
_RESIZE_PAUSE_S: Final = 15.0
"""How long the pause of a resize may last before it counts as an outage.  Between sites it takes several seconds."""


def _collect_past_pause(cluster: Cluster, client: str | None, seconds: float = 0.0, probe: bool = False) -> ClusterView:
    """Return the cluster's state.  Wait out a short pause for a resize, as mounts do."""
    view = collect(cluster, client, seconds, probe=probe)
    until = time.monotonic() + _RESIZE_PAUSE_S
    while view.resize is not None and verdict(view).health is Health.DOWN and time.monotonic() < until:
        time.sleep(_RESIZE_POLL_S)
        # The seal may have come in the middle of the last query, and the resize may have ended since.
        view = collect(load(cluster.directory), client, seconds, probe=probe)
        if view.resize is not None and view.resize.stage is ResizeStage.COPYING:
            break
    return view


def print_verdict(directory: Path, client: str | None, seconds: float, as_json: bool) -> int:
    """Run the health check of ``status --check``, print its result, and return the exit code."""
    found: list[Problem] = []
    advice = []
    try:
        (cluster := load(directory)).client(client)
        view = _collect_past_pause(cluster, client, seconds, probe=True)
        health, summary, lines = verdict(view, found := advised(view))
        if health is Health.DOWN and any(row["state"] == NOT_RUNNING for row in view.rows):
            advice = [_SEE_STATUS if failing_to_start(view) else _how_to_start(view)]
    except Exception as error:  # Even a bug must not exit with 1, which means "degraded, but working".
        if not is_expected(error):
            traceback.print_exception(error)
        health, summary, lines = Health.UNKNOWN, in_words(error), ()
    result = {"health": health.name.lower(), "summary": summary, "problems": lines}
    report = json.dumps(result | {"problem_details": [one.as_object() for one in found]}, indent=2)
    text = "\n".join(plain(as_typed(line)) for line in (f"{health.name}: {summary}", *advice, *lines))
    try:
        print(report if as_json else text, flush=True)
    except OSError:  # A closed pipe must not change the exit code, now or in the flush at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    return health.value


def print_all(directory: Path, client: str | None, as_json: bool, verbose: bool = False) -> None:
    """Print the status of replicas, block servers and mounts."""
    with ProgressLine() as line:
        line.show_on_terminal("querying the replicas")
        view = _collect_past_pause(load(directory), client)
    cluster = view.cluster
    status = view.status
    found = advised(view)
    contents = ContentsStatus(cluster, client, view) if cluster.replicates_contents else None
    records = view.mounts
    abandoned = [record for record, _ in view.killed_mounts]
    waiting = what_is_missing(status)
    behind = older(status, records)
    abandoned_records = abandoning(status, time.time_ns())
    suspected = suspects(status, records, contents.suspects() if contents else ())
    rows = view.rows
    for one in (*view.proofs, *view.accusations):
        if not any(shown["proof"] and shown["server"] == one["server"] for shown in suspected):
            suspected.append(one)
    suspected.sort(key=lambda one: (one["server"], not one["proof"]))
    lost_bytes = [] if view.client and view.client.volume else scan_reports.remembered(cluster)
    if lost_bytes and waiting is None and view.has_client_keys:
        lost_bytes = scan_reports.still_noted(cluster, client, lost_bytes)
    if as_json:
        report = {
            "directory": str(cluster.directory),
            "b": cluster.b,
            "t": cluster.t,
            "n": cluster.n,
            "quorum": waiting is None,
            "waiting": waiting,
            "faults_left": faults_left(view),
            "problem_details": [one.as_object() for one in found],
            "replicas": rows,
            "broken_links": [link._asdict() for link in broken_links(status)],
            "suspects": suspected,
            "mounts": [{**dataclasses.asdict(record), "detached": record.is_detached} for record in records],
            "killed_mounts": [record.mountpoint for record in abandoned],
            "litter": abandoned_record_objects(cluster, abandoned_records),
            "lost_bytes": scan_reports.as_objects(lost_bytes),
            "file_version": newest(status),
            "upgrade": RunningReleases(status).as_object(),
            "resize": _resize_object(view),
            "older": [{"who": one.who, "version": one.version} for one in behind],
        }
        print(json.dumps(report | (contents.as_object() if contents else {}), indent=2))
        return
    if _is_stopped(view) and not (verbose or failing_to_start(view)):
        print_line(as_typed(f"{Health.DOWN.name}: {_how_to_start(view)}"))
        return
    _print_problems(view, found if verbose else causes(view))
    for text in unsent_updates(cluster, records, abandoned):
        print_unwrapped(text)
    for text in scan_reports.lines(lost_bytes, scan_reports.FILES_SHOWN):
        (print if text.startswith("/") else print_unwrapped)(plain(text))  # A path inside qunfs must stay as it is.
    for text in (
        *accusations(suspected if verbose else ()),
        *abandoning_lines(cluster, abandoned_records, view.steps_text),
    ):
        print_line(as_typed(text))
    print()
    if not verbose:
        _print_overview(view, found, suspected)
        if contents:
            contents.print_jobs()
        return
    _print_table(rows)
    _print_space(status)
    if contents:
        contents.print_blocks_status()
        contents.print_mounts()
    _print_mounts(cluster, records, waiting)


def _is_stopped(view: ClusterView) -> bool:
    return all(row["state"] == NOT_RUNNING for row in view.rows)


def _how_to_start(view: ClusterView) -> str:
    if _is_stopped(view):
        deaths = [note(f"server {server}: {death}") for server, death in view.deaths.items()]
        return view.steps_text(note("no server runs"), *deaths, Step(Do.UP, "start them:"))
    return view.steps_text(Step(Do.UP, "start what does not run:"))


def _print_problems(view: ClusterView, found: Sequence[Problem]) -> None:
    """Print the verdict, and then the given problems."""
    health = verdict(view).health
    has_only_quorum = health is Health.DOWN and what_is_missing(view.status) is None
    print_wrapped(f"{health.name}: {'a quorum answers, but writes fail' if has_only_quorum else headline(view.status)}")
    can_start = not failing_to_start(view)
    for one, line in problem_lines(found):
        is_whole = one.code in (*_UNWRAPPED, Code.FOLDER_LOST) or (can_start and actions_of(one.steps) == {Do.UP})
        is_whole = is_whole or (can_start and one.code is Code.REPLICA_DOWN and one.server in view.deaths)
        (print_unwrapped if is_whole else print_wrapped)(line)
    if has_upkeep_exited(view) and can_start and not any(Do.UP in actions_of(one.steps) for one in found):
        print_wrapped(view.steps_text(note("upkeep (gc, scrubs and snapshots) has exited"), Step(Do.UP, "start it:")))
    if (left := faults_left(view)) < view.cluster.t and health is not Health.DOWN:
        more = counted(left, "more fault") if left else "no more faults; do not stop another server"
        print_wrapped(f"the cluster tolerates {more}")


def _print_overview(view: ClusterView, found: Sequence[Problem], suspected: Sequence[Suspect]) -> None:
    """Print one row for each server's replica and block server, and a summary of mounts and snapshots."""
    # Writers pass over a slow server, so missing blocks are normal.  Real losses and lies have their own problem codes.
    states = {
        one["server"]: "suspected" for one in suspected if one.get("evidence") != SuspicionReason.MISSING_BLOCKS.value
    }
    states |= {one.server: one.code.name.lower().replace("_", " ") for one in reversed(found)}
    cells = []
    for server, row in enumerate(view.rows):
        state = states.get(server, "slow" if row["slow"] else "running") if row["state"] == "running" else row["state"]
        replica = view.status.replicas.get(server)
        blocks = view.blocks.get(server)
        disks = [(blocks.usage.bytes, blocks.usage.free)] if blocks and blocks.usage else []
        if replica and "bytes_free" in replica.values:
            disks.append((int(replica.count("bytes_used")), int(replica.count("bytes_free"))))
        space = (size(sum(one[0] for one in disks)), size(min(one[1] for one in disks))) if disks else (None, None)
        cells.append((server, row["address"], state, _duration(row.get("uptime_s")), *space, _round_trip(row)))
    print(*columns(("server", "address", "state", "up", "used", "free", "rtt"), cells, texts=3, needed=7), "", sep="\n")
    if what_is_missing(view.status):
        return
    for one in view.mounts:
        state = _mount_state(view.cluster, one, None)
        if not one.waiting and (len(view.mounts) <= _MOUNTS_SHOWN or state != "works"):  # Waiting is a problem above.
            print_unwrapped(f"{one.mountpoint} (process {one.pid}, {one.client}) {state}")
    elsewhere = len(view.records.mounts)
    snapshots = len(view.snapshots() or ())
    more = f", {elsewhere} elsewhere" * bool(elsewhere) + f"; {counted(snapshots, 'snapshot')}" * bool(snapshots)
    print_wrapped(f"{counted(len(view.mounts), 'mount')} on this machine{more}; --verbose shows more")


def _resize_object(view: ClusterView) -> dict[str, object] | None:
    if view.resize is None:
        return None
    old, new = ({"b": one.b, "t": one.t, "n": one.n} for one in view.cluster.sets())
    now = {ResizeStage.SWITCHED: new, ResizeStage.UNKNOWN: None}.get(view.resize.stage, old)
    levels = {"names": now, "contents": now if view.cluster.replicates_contents else None}
    return {"stage": view.resize.stage.value, "from": old, "to": new, **levels, "absent": view.resize.absent}


def _print_space(status: ClusterStatus) -> None:
    report = {server: one for server, one in status.replicas.items() if "bytes_on_disk" in one.values}
    if report:
        cells = [(server, *space_cells(one.values)) for server, one in report.items()]
        print("", *columns(("replica", *SPACE), cells, texts=1, needed=1 + len(SPACE)), sep="\n")
    for server, one in report.items():
        if one.rewrite_percent is not None:
            print_wrapped(f"replica {server} is rewriting its database: {one.rewrite_percent}% done")
        elif one.rewrite_failure is not None and not one.count("conversion_bytes"):  # That is listed as a problem.
            print_wrapped(f"replica {server} could not give disk space back: {one.rewrite_failure}")


def _print_mounts(cluster: Cluster, records: Sequence[MountRecord], waiting: str | None) -> None:
    for record in records:
        print_unwrapped(
            f"{record.mountpoint} (process {record.pid}, {record.client}) {_mount_state(cluster, record, waiting)}"
        )
        if record.waiting:
            print_wrapped(f"  {record.waiting}")
        for one in record.nfs_clients or ():
            used = f"{counted(one['connections'], 'connection')}, {counted(one['calls'], 'call')}"
            print_wrapped(f"  NFS client {one['address']}: {used}")


def _mount_state(cluster: Cluster, record: MountRecord, waiting: str | None) -> str:
    """Return a short phrase for a mount's state, such as "works"."""
    if record.is_detached:
        ends = "is detached and ends when the last program has left it"
        return f"{ends}; waits:" if record.waiting else ends
    if record.waiting:
        return "waits:"
    if record.statistics.get(mounts.EXPIRED):
        return "has lost its snapshot"
    if record.statistics.get(mounts.VOLUME_CHANGED):
        return "fails, because its client has another volume now: restart it"
    if waiting is not None:
        return "would wait, too"
    unreached = set(record.unreached)
    if cluster.quorums.lacking(mask_of([server for server in range(cluster.n) if server not in unreached])):
        return f"would wait: it does not reach {counted(len(unreached), 'replica')}; see its log"
    return "works"


def _print_table(rows: Sequence[Row]) -> None:
    heads = ("replica", "address", "process", "state", "mode", "up", *FIGURES)
    keys = ("server", "address", "pid", "state", "durability")
    cells = [(*map(row.get, keys), _duration(row.get("uptime_s")), *figures(row).values()) for row in rows]
    styles = ["bold", *("red" if row["cause"] else None for row in rows)]
    out = console()
    for line, style in zip(columns(heads, cells, texts=5, needed=4), styles, strict=True):
        out.out(line, style=style)


def _round_trip(row: Row) -> str | None:
    return None if row["round_trip_s"] is None else f"{1000 * row['round_trip_s']:.0f} ms"


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return time.strftime("%H:%M:%S", time.gmtime(seconds)) if seconds < 86400 else f"{seconds / 86400:.1f} days"
