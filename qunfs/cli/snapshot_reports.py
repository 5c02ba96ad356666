"""Print the results of the ``qunfs snapshot`` commands.

A snapshot has two parts.  Its ``listing`` is what the block servers confirm, such as when they received it.  Its
``head`` is what the client that took it has written, in which ``moment`` means that it is crash-consistent.
"""

import json
import os
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from typing import Any, Final

from qunfs.base.formatting import counted, quoted, size, timestamp_text
from qunfs.cli.contents_reports import naming_once
from qunfs.cli.output import as_typed, erase_progress, print_line, print_message, print_verbatim
from qunfs.cli.text_layout import columns, print_wrapped, table
from qunfs.cluster import Cluster
from qunfs.cluster.times import time_text
from qunfs.maintenance.snapshots.catalog import Snapshot, taken_before
from qunfs.maintenance.snapshots.restore_result import RestorePlan, RestoreResult
from qunfs.maintenance.snapshots.restoring import DIFFERS
from qunfs.maintenance.snapshots.taking import WHY_INCONSISTENT, SnapshotResult
from qunfs.maintenance.snapshots.tree_diff import Change
from qunfs.maintenance.upkeep.server_group import left_out_lines

_SIGNS: Final = {"added": "+", "removed": "-", "changed": "M"}
_LATE_NS: Final = 600 * 10**9
"""Time by which a snapshot may reach the block servers after its claimed time without a warning."""
_REASONS_SHOWN: Final = 20
_MIXING_WARNING: Final = (
    "warning: this mixes files from two points in time, which can damage a database or a repository"
)
_COUNTS: Final = ("directories", "files", "size", "left_out", "set_aside", "local_files", "unprotected_files")


def as_object(cluster: Cluster, snapshot: Snapshot) -> dict[str, Any]:
    """Return a snapshot's description for ``--json``.  Times are seconds since the epoch."""
    head = snapshot.head
    listing = snapshot.listing
    times = {"time": listing.at_ns / 1e9, "until": snapshot.until_ns / 1e9, "began": head.began_ns / 1e9}
    about = {"label": head.label, "clients": takers_of(cluster, listing.takers), "moment": head.moment}
    about["for_dump"] = head.for_dump
    return {"id": snapshot.id, **times, **about, **{name: getattr(head, name) for name in _COUNTS}}


def takers_of(cluster: Cluster, takers: Sequence[int]) -> list[str]:
    """Return the names of the clients with the indexes ``takers``.  A removed client is shown as ``#INDEX``."""
    names = {client.index: client.name for client in cluster.clients}
    return [names.get(index, f"#{index}") for index in takers]


def print_taken(cluster: Cluster, taken: SnapshotResult, as_json: bool) -> None:
    """Print the result of ``snapshot take``, with any warnings."""
    snapshot = taken.snapshot
    head = taken.snapshot.head
    for line in (*left_out_lines(taken.left_out), *head.flaws()):
        print_message(naming_once(line))
    for path in taken.unprotected:
        print_verbatim(f"  {path}")
    if not head.moment:
        print_message(f"warning: {WHY_INCONSISTENT}")
    if as_json:
        more = {"new_bytes": taken.new_bytes, "unprotected": taken.unprotected}
        print(json.dumps(as_object(cluster, snapshot) | more, indent=2))
        return
    what = f"{counted(head.files, 'file')} with {size(head.size)}"
    if head.moment:
        what += ", all of one moment"
    print_line(f"snapshot {snapshot}: {what}; kept until {timestamp_text(snapshot.until_ns)}")


def print_listed(cluster: Cluster, found: Sequence[Snapshot], before_s: float | None, as_json: bool) -> None:
    """Print the table of snapshots."""
    snapshots = taken_before(found, before_s)
    if as_json:
        print(json.dumps({"snapshots": [as_object(cluster, one) for one in snapshots]}, indent=2))
        return
    if not snapshots:
        take = as_typed("no snapshots; take one with: qunfs snapshot take DIR")
        print_line(f"no snapshot is that old; the oldest is {found[0]}" if found else take)
        return
    heads = ("id", "time", "kept until", "by", "files", "label")
    rows = [_row(cluster, snapshot) for snapshot in snapshots]
    # Do not shorten cells, because users copy ids, times and labels.
    print(*table(heads, rows, texts=len(heads)), sep="\n")
    _warn_of_unconfirmed_times(snapshots)


def _row(cluster: Cluster, snapshot: Snapshot) -> tuple[str, ...]:
    """Return a snapshot's cells in the table of :func:`print_listed`."""
    head = snapshot.head
    notes = [head.label] if head.label else []
    if not head.moment:
        notes.append("(not crash-consistent)")
    if any(head.flaws()):
        notes.append("(incomplete)")
    if head.for_dump:
        notes.append("(for a dump)")
    taken_at = timestamp_text(snapshot.listing.at_ns)
    kept_until = timestamp_text(snapshot.until_ns)[:-3]  # Without the seconds.
    clients = ",".join(takers_of(cluster, snapshot.listing.takers)) or "?"
    return snapshot.id, taken_at, kept_until, clients, f"{head.files:,}", " ".join(notes)


def _warn_of_unconfirmed_times(snapshots: Sequence[Snapshot]) -> None:
    """Warn about snapshots that claim to be older than the block servers can confirm, as after replacing servers."""
    for snapshot in snapshots:
        listing = snapshot.listing
        has_tolerance = listing.takers or snapshot.until_ns > snapshot.head.until_ns
        tolerance_ns = _LATE_NS if has_tolerance else 0
        if snapshot.claimed_ns < listing.at_ns - tolerance_ns:
            claimed = timestamp_text(snapshot.claimed_ns)
            print_wrapped(f"{snapshot.id} says that it is from {claimed}; the servers cannot vouch for that")


def print_changes(first: Snapshot, second: Snapshot | None, changes: Iterable[Change], as_json: bool) -> None:
    """Print the differences one by one as they are found, so that memory use does not grow with their number."""
    counts: Counter[str] = Counter()
    if as_json:
        # Leave the object open, by cutting off its closing brace.
        print(json.dumps({"snapshot": first.id, "against": second and second.id})[:-1] + ', "changes": [', end="")
    for change in changes:
        if as_json:
            path = os.fsdecode(b"/" + b"/".join(change.path))
            fields = {"change": change.kind, "path": path, "directory": change.is_directory, "what": change.what}
            print("," if counts else "", json.dumps(fields), sep="\n  ", end="")
        else:
            details = f"  ({', '.join(change.what)})" if change.what else ""
            print_line(f"{_SIGNS[change.kind]} {change}{details}")
        counts[change.kind] += 1
    if as_json:
        print("\n]}")
    else:
        print_message(f"since snapshot {first}: {', '.join(f'{counts[kind]:,} {kind}' for kind in _SIGNS)}")


def warn_of_mixing(plan: RestorePlan) -> None:
    """Warn that a merging restore mixes old and new files, and list the affected paths, shallowest first."""
    erase_progress()
    print_message(_MIXING_WARNING)
    for action, paths in plan.names.items():
        for path in sorted(paths, key=lambda path: path.rstrip("/").count("/"))[:_REASONS_SHOWN]:
            print_verbatim(f"  {action:8}{path}")
        if len(paths) > _REASONS_SHOWN:
            print_message(f"  {action:8}{len(paths) - _REASONS_SHOWN:,} more; --dry-run and --json list all")


def print_restored(snapshot: Snapshot, done: RestoreResult, is_in_place: bool, dry_run: bool, as_json: bool) -> None:
    """Print the outcome of a restore, or the plan of a dry run."""
    if as_json:
        plan = {"plan": done.plan.names, "mixed": done.plan.mixes, "dry_run": dry_run}
        print(json.dumps({"snapshot": snapshot.id, **asdict(done), **plan}, indent=2))
        return
    if dry_run:
        sys.stdout.writelines(f"{action:8}{path}\n" for action, paths in done.plan.names.items() for path in paths)
        if done.plan.mixes:
            print_message(_MIXING_WARNING)
        print_message(f"dry run from snapshot {snapshot}: nothing was changed")
        return
    for path in done.unlinked[:_REASONS_SHOWN]:
        print_verbatim(f"warning: {path} is no longer a hard link to its names outside the restored path or its volume")
    for path in done.volumes:
        print_verbatim(
            f"the volume {path} has a new id; for each client that is still confined to the old one, run: "
            f"{as_typed('qunfs client add DIR')} NAME --volume {quoted(path)}"
        )
    for path, why in list(done.reasons.items())[:_REASONS_SHOWN]:
        print_line(f"{path}: {why}")
    outcome = f"{done.made:,} restored, {done.replaced:,} replaced, {done.unchanged:,} unchanged, {done.left:,} left"
    print_line(f"from snapshot {snapshot}: {outcome}")
    if done.kept:
        print_line(f"what was replaced is kept as {', '.join([done.kept, *done.also_kept])}")
        print("programs, shells and mounts that had it open still use that: restart them before you remove it")
    elif DIFFERS in done.reasons.values() and is_in_place:
        print("to replace what differs, add --exact or --overwrite; to have both, add --to with a new path")
    elif not (done.made or done.replaced or done.left):
        print("nothing was missing, so this snapshot may be from after the loss: go further back with --before TIME")


def print_schedule(cluster: Cluster, as_json: bool) -> None:
    """Print the snapshot schedule and the maximum retention time."""
    rules = cluster.snapshots.schedule
    keep_max_s = cluster.times.keep_max_s
    if as_json:
        print(json.dumps({"schedule": [rule._asdict() for rule in rules], "keep_max_s": keep_max_s}, indent=2))
        return
    for rule in rules:
        print_line(f"every {time_text(rule.every_s)} a snapshot is taken, and kept for {time_text(rule.keep_s)}")
    if not rules:
        print_line(as_typed("no schedule; set one with: qunfs snapshot schedule DIR 1h:2d 1d:30d"))
    print_line(f"block servers keep a snapshot for {time_text(keep_max_s)} at most")


def print_prolonged(cluster: Cluster, snapshot: Snapshot, as_json: bool) -> None:
    """Print a snapshot's new expiry date."""
    text = f"snapshot {snapshot}: kept until {timestamp_text(snapshot.until_ns)}"
    print(json.dumps(as_object(cluster, snapshot), indent=2) if as_json else text)


def print_dropping(going: Sequence[Snapshot] | None, time_s: int, oldest: bool, dry_run: bool, as_json: bool) -> None:
    """Print the snapshots that ``snapshot drop`` would delete.  ``going`` is None if they could not be listed."""
    if as_json:
        ids = None if going is None else [one.id for one in going]
        since, before = (0, time_s) if oldest else (time_s, None)
        print(json.dumps({"since": since, "before": before, "snapshots": ids, "dry_run": dry_run}, indent=2))
        return
    count = "all snapshots" if going is None else counted(len(going), "snapshot")
    print_line(f"to be dropped: {count} {'before' if oldest else 'since'} {timestamp_text(time_s * 10**9)}")
    if going:
        rows = [(one.id, timestamp_text(one.listing.at_ns), one.head.label) for one in going]
        print(*columns(("id", "time", "label"), rows, texts=3, needed=2), sep="\n")
        _warn_of_unconfirmed_times(going)
