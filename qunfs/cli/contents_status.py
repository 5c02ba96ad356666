"""The sections of ``qunfs status`` that are shown only if file contents are replicated on block servers.

:mod:`.status_view` prints them.  The block servers report their own disk usage.  Most other facts come from records
that clients have published on the replicas (:class:`qunfs.admin.health.view.PublishedRecords`).  *Upkeep* is the
process that runs gc, scrubs and snapshots on a schedule.
"""

import time
from typing import Any

from msgspec import to_builtins

from qunfs.admin.health.collect import collect
from qunfs.admin.health.contents_problems import date
from qunfs.admin.health.replicas import Suspect, cause_of, hearsay
from qunfs.admin.health.view import ClusterView
from qunfs.base.formatting import counted, size
from qunfs.base.steps import Do, Step, note
from qunfs.cli.text_layout import columns, print_wrapped
from qunfs.cluster import Client, Cluster
from qunfs.maintenance.upkeep.mount_heartbeats import Heartbeat
from qunfs.maintenance.upkeep.scrubbing import ScrubNotice
from qunfs.net.blocks.placing import copies
from qunfs.net.host_port import format_address


class ContentsStatus:
    """The status of block servers, quotas, upkeep and other machines' mounts, as text or JSON."""

    def __init__(self, cluster: Cluster, client: str | None, view: ClusterView | None = None) -> None:
        self._view = view or collect(cluster, client)
        self.cluster = self._view.cluster
        self.copies = copies(self.cluster.quorums)
        """Number of block servers on which each block is stored."""
        records = self._view.records
        self.mounts = records.mounts
        """The status records that the mounts of other machines have published."""
        self.scrub = records.scrub
        """The result of the last scrub, or None if none is known."""
        self.pinned = records.gc
        """The last gc's record, or None.  Its ``bytes`` is the space of blocks that only snapshots keep (pin)."""
        self.upkeep = records.upkeep
        """Map from job to the outcome of its past runs.  The progress of a current run is in ``records.running``."""

    def suspects(self) -> list[Suspect]:
        """Return the evidence against servers that other machines' mounts and the last scrub have reported.

        Both are clients, which may lie.  So :func:`hearsay` marks each entry as unproven, and adds who has reported it.
        """
        reported = [entry for mount in self.mounts for entry in hearsay(mount.suspects, name_of(mount))]
        if self.scrub:
            reported += hearsay(self.scrub.suspects, f"scrub ({self.scrub.client})")
        return reported

    def as_object(self) -> dict[str, Any]:
        """Return these sections of the status for ``--json``."""
        contents = {
            "copies": self.copies,
            "servers": self.servers(),
            "clients": [
                {"client": client.name, "bytes": self.stored_bytes(client), "quota": client.quota_bytes}
                for client in self.cluster.clients
            ],
            "scrub": to_builtins(self.scrub),
            "upkeep": {job: record._asdict() for job, record in self.upkeep.items()},
            "running": to_builtins(self._view.records.running),
            "snapshots": self.snapshots(),
        }
        return {
            "contents": contents,
            "other_mounts": to_builtins(self.mounts),
            "other_mounts_complete": self._view.records.has_all_mounts,
        }

    def snapshots(self) -> dict[str, Any]:
        """Return the snapshots' count, newest time, disk usage and schedule.  Unknown values are None."""
        listings = self._view.snapshots()
        return {
            "count": None if listings is None else len(listings),
            "newest": listings[-1].at_ns / 1e9 if listings else None,
            "bytes": self.pinned.bytes if self.pinned else None,
            "bytes_at": self.pinned.at if self.pinned else None,
            "schedule": list(map(str, self.cluster.snapshots.schedule)),
        }

    def servers(self) -> list[dict[str, Any]]:
        """Return the address, state and disk usage of each block server.

        ``losses`` counts the server's losses of data, such as damaged copies, that no scrub has repaired yet.
        """
        rows = []
        for server in self.cluster.servers:
            row = {"server": server.index, "address": format_address(server.host, server.block_port), "state": "silent"}
            entry = self._view.blocks[server.index]
            if entry.is_up:
                row["state"] = "full" if entry.is_full else "running"
            else:
                row |= {"cause": cause_of(entry.reason), "reason": entry.reason}
            if usage := entry.usage:
                row |= {"blocks": usage.blocks, "bytes": usage.bytes, "free": usage.free, "losses": entry.losses}
            rows.append(row)
        return rows

    def stored_bytes(self, client: Client) -> int | None:
        """Estimate how many bytes a client stores, not counting redundant copies.

        Up to b servers may lie, so the b highest reports are capped at the next highest.  The sum is then
        extrapolated to the servers that have not answered.  Return None if at most b have answered, since all of them
        could be lying.
        """
        usages = [entry.usage for entry in self._view.blocks.values() if entry.usage]
        reported = sorted(usage.clients.get(client.index, 0) for usage in usages)
        b = self.cluster.b
        if len(reported) <= b:
            return None
        cap = reported[-1 - b]
        on_answering_servers = sum(min(stored, cap) for stored in reported)
        on_all_servers = on_answering_servers * self.cluster.n // len(reported)
        return on_all_servers // self.copies

    def print_blocks_status(self) -> None:
        """Print the block servers, the clients' quotas, the last scrub and gc, and the snapshots."""
        rows = self.servers()
        heads = ("block server", "address", "state", "blocks", "used", "free")
        # The first three columns are left-aligned, and a narrow screen drops none of the six.
        print("", *columns(heads, map(_cells, rows), texts=3, needed=6), sep="\n")
        writable = sum(row["state"] == "running" for row in rows)
        stuck = "" if writable >= self.copies else ", so nothing can be written"
        print_wrapped(
            f"{writable} of {counted(len(rows), 'block server')} can take blocks; each block needs {self.copies}{stuck}"
        )
        for client in self.cluster.clients:
            stored = self.stored_bytes(client)
            amount = "an unknown amount" if stored is None else f"about {size(stored)}"
            if client.quota_bytes is not None:
                print_wrapped(f"{client.name} stores {amount} of its quota of {size(client.quota_bytes)}")
            elif stored:
                print_wrapped(f"{client.name} stores {amount}")
        if self.scrub:
            print_wrapped(_scrub_line(self.scrub))
        elif self._view.records.is_complete:  # The scrub's record is known to be absent, not merely unread.
            print_wrapped(self._view.steps_text(note("no scrub is known"), Step(Do.SCRUB, "run:")))
        gc = self.upkeep.get("gc")
        if gc and gc.has_run:
            print_wrapped(f"last gc, {date(gc.since)}")
        self.print_jobs()
        print_wrapped(self._snapshots_line())

    def print_jobs(self) -> None:
        """Print the progress of each running gc, scrub and snapshot."""
        for job, run in self._view.records.running.items():
            counts = f"{run.done:,} of {run.total:,} " if run.total else ""
            print_wrapped(f"{run.client} is running a {job}: {counts}{run.step}")

    def _snapshots_line(self) -> str:
        reported = self.snapshots()
        if reported["count"] is None:
            return "the snapshots are unknown: too few block servers answer"
        if not reported["count"]:
            return "no snapshots"
        held = "the next gc will measure the space that only snapshots hold"
        if reported["bytes"] is not None:
            held = f"they alone held {size(reported['bytes'])} at the gc of {date(reported['bytes_at'])}"
        return f"{counted(reported['count'], 'snapshot')}, the newest of {date(int(reported['newest']))}; {held}"

    def print_mounts(self) -> None:
        """Print the last reported status of each mount on another machine."""
        for mount in self.mounts:
            about = f"qunfs {mount.version}, since {date(mount.since)}, {counted(mount.open_files, 'open file')}"
            doing = f"waited: {mount.waiting}" if mount.waiting else "worked"
            print_wrapped(f"{name_of(mount)}, {about}: {max(0, time.time() - mount.at):.0f} s ago it {doing}")
        # A server's keys cannot read the mounts' records, so then the replicas are not to blame for missing ones.
        if self._view.has_client_keys and not self._view.records.has_all_mounts:
            print_wrapped("mounts of other machines may be missing here: too few replicas answered in time")


def name_of(mount: Heartbeat) -> str:
    """Return the display name of a mount on another machine: mount point, host and client."""
    return f"{mount.mountpoint} on {mount.host} ({mount.client})"


def _cells(row: dict[str, Any]) -> list[int | str]:
    figures = ["-", "-", "-"]
    if "blocks" in row:
        figures = [f"{row['blocks']:,}", size(row["bytes"]), size(row["free"])]
    return [row["server"], row["address"], row["state"], *figures]


def _scrub_line(scrub: ScrubNotice) -> str:
    kind = "quick scrub" if scrub.quick else "scrub"
    line = (
        f"last {kind}, {date(scrub.at)} by {scrub.client}: "
        f"{counted(scrub.blocks, 'block')}, {scrub.short} with too few copies, "
        f"{counted(scrub.lost_files, 'file')} lost"
    )
    if scrub.damaged_snapshots:
        line += "; snapshots cannot be read in full"
    return line
