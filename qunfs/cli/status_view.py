"""Collect and print the output of ``qunfs status``.

:func:`print_verdict` is ``status --check``, for monitoring programs.  :func:`print_all` is the rest: JSON, or a verdict
with the problems, followed by an overview or, with ``--verbose``, by all tables.  What counts as a problem is decided
in :mod:`qunfs.admin.health`.
"""

import dataclasses
import json
import os
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.admin import scan_reports
from qunfs.admin.health.advice import advised, failing_to_start
from qunfs.admin.health.codes import Code, Problem
from qunfs.admin.health.collect import collect
from qunfs.admin.health.problems import Health, Verdict, verdict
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
from qunfs.base.formatting import counted, in_words, named, plain, size
from qunfs.base.steps import Do, Step, actions_of, note
from qunfs.base.system_errors import is_expected
from qunfs.cli.contents_status import ContentsStatus
from qunfs.cli.output import ProgressLine, as_typed, console, print_line
from qunfs.cli.progress import rarely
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
from qunfs.maintenance.scan.data_loss import FileWithDataLoss
from qunfs.protocol.model.evidence import SuspicionReason
from qunfs.protocol.model.protocol_numbers import PROTOCOL_END
from qunfs.protocol.model.quorum import mask_of

_UNWRAPPED: Final = (
    Code.MOUNT_KILLED,
    Code.RESIZE_PAUSED,
    Code.RESIZE_RUNNING,
    Code.RESIZE_UNFINISHED,
    Code.FOLDER_LOST,
)
"""The problems whose lines scripts search for.  They are wrapped only on a terminal, as is advice to start servers."""
_SEE_STATUS: Final = "not all servers can start; see: qunfs status DIR"
_WORKS: Final = "works"
_MOUNTS_SHOWN: Final = 4
_RESIZE_POLL_S: Final = 0.5
_RESIZE_PAUSE_S: Final = 15.0
"""How long the pause of a resize may last before it counts as an outage.  Between sites it takes several seconds."""


class _Report(NamedTuple):
    """The collected state and what follows from it, from which both the text and the JSON are made."""

    view: ClusterView
    problems: list[Problem]
    contents: ContentsStatus | None
    suspects: list[Suspect]
    abandoned_records: dict[int, int]
    """Map from a client's index to the number of unused object ids on which it has left unfinished updates."""
    lost_bytes: list[FileWithDataLoss]


def _collect_past_pause(cluster: Cluster, client: str | None, seconds: float = 0.0, probe: bool = False) -> ClusterView:
    """Return the cluster's state.  Wait out a short pause for a resize, as mounts do."""
    with ProgressLine() as line:
        view = collect(cluster, client, seconds, probe=probe, on_progress=rarely(line))
    until = time.monotonic() + _RESIZE_PAUSE_S
    while view.resize is not None and verdict(view).health is Health.DOWN and time.monotonic() < until:
        time.sleep(_RESIZE_POLL_S)
        # The old servers may have been closed to clients during the last query, and the resize may have ended since.
        view = collect(load(cluster.directory), client, seconds, probe=probe)
        if view.resize is not None and view.resize.stage is ResizeStage.COPYING:
            break
    return view


def print_verdict(directory: Path, client: str | None, seconds: float, as_json: bool) -> int:
    """Run the health check of ``status --check``, print its result, and return the exit code."""
    found: list[Problem] = []
    advice = []
    try:
        cluster = load(directory)
        cluster.client(client)  # This raises LocalError for an unknown name.
        view = _collect_past_pause(cluster, client, seconds, probe=True)
        found = advised(view)
        health, summary, lines = verdict(view, found)
        if health is Health.DOWN and any(row["state"] == NOT_RUNNING for row in view.rows):
            advice = [_SEE_STATUS if failing_to_start(view) else _how_to_start(view)]
    except Exception as error:  # Even a bug must not exit with 1, which means "degraded, but working".
        if not is_expected(error):
            traceback.print_exception(error)
        health, summary, lines = Verdict(Health.UNKNOWN, in_words(error))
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
    contents = None
    if view.cluster.replicates_contents:
        contents = ContentsStatus(view.cluster, client, view)
    report = _Report(
        view=view,
        problems=advised(view),
        contents=contents,
        suspects=_all_suspects(view, contents),
        abandoned_records=abandoning(view.status, time.time_ns()),
        lost_bytes=_files_with_lost_bytes(view, client),
    )
    if as_json:
        print(json.dumps(_as_object(report), indent=2))
    elif _is_stopped(view) and not (verbose or failing_to_start(view)):
        print_line(as_typed(f"{Health.DOWN.name}: {_how_to_start(view)}"))
    else:
        _print_text(report, verbose)


def _all_suspects(view: ClusterView, contents: ContentsStatus | None) -> list[Suspect]:
    """Return the evidence against servers, sorted by server with proofs first."""
    evidence = suspects(view.status, view.mounts, contents.suspects() if contents else ())
    # A stored or published proof often repeats one that a running mount still reports.
    for stored in (*view.proofs, *view.accusations):
        if not any(shown["proof"] and shown["server"] == stored["server"] for shown in evidence):
            evidence.append(stored)
    return sorted(evidence, key=lambda suspect: (suspect["server"], not suspect["proof"]))


def _files_with_lost_bytes(view: ClusterView, client: str | None) -> list[FileWithDataLoss]:
    """Return the files that the last scan here has listed, without those that are known to be repaired since."""
    if view.client and view.client.volume:  # A confined client is shown no paths of the whole file system.
        return []
    files = scan_reports.remembered(view.cluster)
    if files and what_is_missing(view.status) is None and view.has_client_keys:
        return scan_reports.still_noted(view.cluster, client, files)
    return files


def _as_object(report: _Report) -> dict[str, object]:
    """Return the status in ``--json`` form."""
    view = report.view
    cluster = view.cluster
    status = view.status
    waiting = what_is_missing(status)
    fields: dict[str, object] = {
        "directory": str(cluster.directory),
        "b": cluster.b,
        "t": cluster.t,
        "n": cluster.n,
        "quorum": waiting is None,
        "waiting": waiting,
        "faults_left": faults_left(view),
        "problem_details": [problem.as_object() for problem in report.problems],
        "replicas": view.rows,
        "broken_links": [link._asdict() for link in broken_links(status)],
        "suspects": report.suspects,
        "mounts": [
            {**dataclasses.asdict(record), "pid": record.pid or None, "detached": record.is_detached}
            for record in view.mounts
        ],
        "killed_mounts": [record.mountpoint for record, _ in view.killed_mounts],
        "litter": abandoned_record_objects(cluster, report.abandoned_records),
        "lost_bytes": scan_reports.as_objects(report.lost_bytes),
        "file_version": newest(status),
        "upgrade": RunningReleases(status).as_object(),
        "resize": _resize_object(view),
        "older": [{"who": who, "version": version} for who, version in older(status, view.mounts)],
    }
    if report.contents:
        fields |= report.contents.as_object()
    return fields


def _print_text(report: _Report, verbose: bool) -> None:
    """Print what is wrong, and then the tables."""
    view = report.view
    _print_problems(view, report.problems if verbose else causes(view))
    _print_warnings(report, verbose)
    _print_types(view.status)
    print()
    if verbose:
        _print_table(view.rows)
        _print_space(view.status)
        if report.contents:
            report.contents.print_blocks_status()
            report.contents.print_mounts()
        _print_mounts(view.cluster, view.mounts, what_is_missing(view.status))
    else:
        _print_overview(view, report.problems, report.suspects)
        if report.contents:
            report.contents.print_jobs()


def _print_warnings(report: _Report, verbose: bool) -> None:
    """Print unsent updates, files with lost bytes, the evidence against servers, and clients that abandon records."""
    view = report.view
    killed = [record for record, _ in view.killed_mounts]
    for text in unsent_updates(view.cluster, view.mounts, killed):
        print_unwrapped(text)
    for text in scan_reports.lines(report.lost_bytes, scan_reports.FILES_SHOWN):
        if text.startswith("/"):  # A path inside qunfs must stay as it is.
            print_line(text)
        else:
            print_unwrapped(plain(text))
    if verbose:
        for text in accusations(report.suspects):
            print_line(as_typed(text))
    for text in abandoning_lines(view.cluster, report.abandoned_records, view.steps_text):
        print_line(as_typed(text))


def _print_types(status: ClusterStatus) -> None:
    """Print each loaded file of a user-defined type, with the servers that run it."""
    loaded = {server: replica.type_files for server, replica in status.replicas.items()}
    for file in sorted({file for files in loaded.values() for file in files}):
        name, versions, sha256 = file
        served = ", ".join(hex(version) if version & PROTOCOL_END else str(version) for version in versions)
        servers = named("server", sorted(server for server, files in loaded.items() if file in files))
        print_wrapped(plain(f"type {name}, version {served} (SHA-256 {sha256[:12]}): {servers}"))


def _is_stopped(view: ClusterView) -> bool:
    return all(row["state"] == NOT_RUNNING for row in view.rows)


def _how_to_start(view: ClusterView) -> str:
    if _is_stopped(view):
        deaths = [note(f"server {server}: {death}") for server, death in view.deaths.items()]
        return view.steps_text(note("no server runs"), *deaths, Step(Do.UP, "start them:"))
    return view.steps_text(Step(Do.UP, "start what does not run:"))


def _print_problems(view: ClusterView, problems: Sequence[Problem]) -> None:
    """Print the verdict, the given problems, and how many more faults the cluster tolerates."""
    health = verdict(view).health
    if health is Health.DOWN and what_is_missing(view.status) is None:
        print_wrapped(f"{health.name}: a quorum answers, but writes fail")
    else:
        print_wrapped(f"{health.name}: {headline(view.status)}")

    can_start = not failing_to_start(view)
    for problem, line in problem_lines(problems):
        if problem.code in _UNWRAPPED or (can_start and _is_advice_to_start(view, problem)):
            print_unwrapped(line)
        else:
            print_wrapped(line)

    is_up_advised = any(Do.UP in actions_of(problem.steps) for problem in problems)
    if has_upkeep_exited(view) and can_start and not is_up_advised:
        print_wrapped(view.steps_text(note("upkeep (gc, scrubs and snapshots) has exited"), Step(Do.UP, "start it:")))

    spare = faults_left(view)
    if spare < view.cluster.t and health is not Health.DOWN:
        if spare:
            print_wrapped(f"the cluster tolerates {counted(spare, 'more fault')}")
        else:
            print_wrapped("the cluster tolerates no more faults; do not stop another server")


def _is_advice_to_start(view: ClusterView, problem: Problem) -> bool:
    was_killed = problem.code is Code.REPLICA_DOWN and problem.server in view.deaths
    return was_killed or actions_of(problem.steps) == {Do.UP}


def _print_overview(view: ClusterView, problems: Sequence[Problem], evidence: Sequence[Suspect]) -> None:
    """Print one row for each server's replica and block server, and a summary of mounts and snapshots."""
    cells = []
    for server, row in enumerate(view.rows):
        state = _server_state(server, row, problems, evidence)
        used, free = _disk_cells(view, server)
        cells.append((server, row["address"], state, _duration(row.get("uptime_s")), used, free, _round_trip(row)))
    print(*columns(("server", "address", "state", "up", "used", "free", "rtt"), cells, texts=3, needed=7), "", sep="\n")
    if not what_is_missing(view.status):
        _print_mount_summary(view)


def _server_state(server: int, row: Row, problems: Sequence[Problem], evidence: Sequence[Suspect]) -> str:
    """Return the worst that is known of a server, in a word or two.  ``problems`` has the worst first."""
    if row["state"] != "running":
        return str(row["state"])
    for problem in problems:
        if problem.server == server:
            return problem.code.name.lower().replace("_", " ")
    # Writers pass over a slow server, so missing blocks are normal.  Real losses and lies have their own problem codes.
    for suspect in evidence:
        if suspect["server"] == server and suspect.get("evidence") != SuspicionReason.MISSING_BLOCKS.value:
            return "suspected"
    return "slow" if row["slow"] else "running"


def _disk_cells(view: ClusterView, server: int) -> tuple[str | None, str | None]:
    """Return the space that a server's replica and block server use together, and the lesser of their free spaces."""
    used = []
    free = []
    blocks = view.blocks.get(server)
    if blocks and blocks.usage:
        used.append(blocks.usage.bytes)
        free.append(blocks.usage.free)
    replica = view.status.replicas.get(server)
    if replica and "bytes_free" in replica.values:
        used.append(int(replica.count("bytes_used")))
        free.append(int(replica.count("bytes_free")))
    if not used:
        return None, None
    return size(sum(used)), size(min(free))


def _print_mount_summary(view: ClusterView) -> None:
    """Print this machine's mounts, or of many only the unusual ones, and count the others and the snapshots."""
    shows_all = len(view.mounts) <= _MOUNTS_SHOWN
    for record in view.mounts:
        state = _mount_state(view.cluster, record, None)
        if not record.waiting and (shows_all or state != _WORKS):  # A waiting mount is listed as a problem.
            print_unwrapped(f"{record.mountpoint} (process {record.pid}, {record.client}) {state}")
    summary = f"{counted(len(view.mounts), 'mount')} on this machine"
    if view.records.mounts:
        summary += f", {len(view.records.mounts)} elsewhere"
    if snapshots := view.snapshots():
        summary += f"; {counted(len(snapshots), 'snapshot')}"
    print_wrapped(f"{summary}; --verbose shows more")


def _resize_object(view: ClusterView) -> dict[str, object] | None:
    if view.resize is None:
        return None
    old, new = ({"b": one.b, "t": one.t, "n": one.n} for one in view.cluster.sets())
    if view.resize.stage is ResizeStage.UNKNOWN:
        in_effect = None
    elif view.resize.stage is ResizeStage.SWITCHED:
        in_effect = new
    else:
        in_effect = old
    levels = {"names": in_effect, "contents": in_effect if view.cluster.replicates_contents else None}
    return {"stage": view.resize.stage.value, "from": old, "to": new, **levels, "absent": view.resize.absent}


def _print_space(status: ClusterStatus) -> None:
    reporting = {server: replica for server, replica in status.replicas.items() if "bytes_on_disk" in replica.values}
    if reporting:
        cells = [(server, *space_cells(replica.values)) for server, replica in reporting.items()]
        print("", *columns(("replica", *SPACE), cells, texts=1, needed=1 + len(SPACE)), sep="\n")
    for server, replica in reporting.items():
        if replica.rewrite_percent is not None:
            print_wrapped(f"replica {server} is rewriting its database: {replica.rewrite_percent}% done")
        elif replica.rewrite_failure is not None:
            print_wrapped(f"replica {server} could not give disk space back: {replica.rewrite_failure}")


def _print_mounts(cluster: Cluster, records: Sequence[MountRecord], waiting: str | None) -> None:
    for record in records:
        print_unwrapped(
            f"{record.mountpoint} (process {record.pid}, {record.client}) {_mount_state(cluster, record, waiting)}"
        )
        if record.waiting:
            print_wrapped(f"  {record.waiting}")
        for nfs_client in record.nfs_clients or ():
            used = f"{counted(nfs_client['connections'], 'connection')}, {counted(nfs_client['calls'], 'call')}"
            print_wrapped(f"  NFS client {nfs_client['address']}: {used}")


def _mount_state(cluster: Cluster, record: MountRecord, waiting: str | None) -> str:
    """Return a short phrase for a mount's state, such as "works".

    ``waiting`` is None if the cluster has a quorum.  A phrase that ends with a colon is followed by the reason on the
    next line.
    """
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
    return _WORKS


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
    if seconds < 86400:
        return time.strftime("%H:%M:%S", time.gmtime(seconds))
    return f"{seconds / 86400:.1f} days"
