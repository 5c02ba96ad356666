"""The part of ``qunfs status`` that only a cluster with replicated contents has."""

import shlex
import time
from typing import Any

from qunfs.admin.block_status import BlockStatus, name_of
from qunfs.admin.upkeep_health import complaints, date
from qunfs.base.words import counted, size
from qunfs.cli.replica_view import explanations
from qunfs.cli.screen import columns, tell
from qunfs.upkeep.notices import Notice


class ContentsStatus(BlockStatus):
    """This is the status of replicated contents, with the methods that print it."""

    def tell_of_blocks(self) -> None:
        """Print the block servers, quotas and upkeep."""
        rows, where = self.servers(), shlex.quote(str(self.cluster.directory))
        heads = ("block server", "address", "state", "blocks", "used", "free")
        print("", *columns(heads, map(_cells, rows), texts=3, needed=6), *explanations(rows, "block server"), sep="\n")
        taking = sum(row["state"] == "running" for row in rows)
        stuck = "" if taking >= self.copies else ", so nothing can be written"
        tell(f"{taking} of {counted(len(rows), 'block server')} can take blocks; each block needs {self.copies}{stuck}")
        for client in self.cluster.clients:
            quota = "" if client.quota_bytes is None else f" of its quota of {size(client.quota_bytes)}"
            if (use := self.use(client)) or quota:
                tell(f"{client.name} stores about {size(use)}{quota}")
        tell(_scrub_line(self.scrub) if self.scrub else f"no scrub is known; run: qunfs contents scrub {where}")
        if (gc := self.upkeep.get("gc")) and gc.has_run:
            tell(f"last gc, {date(gc.since)}")
        tell(self._snapshots_line(where))
        for line in (*complaints(self.cluster, self.upkeep), *self.news.complaints()):
            tell(line)

    def _snapshots_line(self, where: str) -> str:
        told = self.snapshots()
        if told["count"] is None:
            return "the snapshots are unknown: too few block servers answer"
        if not told["count"]:
            return f"no snapshots; to get files back one day, see: qunfs snapshot schedule {where}"
        room = "the next gc will tell how much room only they hold"
        if told["bytes"] is not None:
            room = f"only they held {size(told['bytes'])} at the gc of {date(told['bytes_at'])}"
        return f"{counted(told['count'], 'snapshot')}, the newest of {date(int(told['newest']))}; {room}"

    def tell_of_mounts(self) -> None:
        """Print the mounts of other machines."""
        for mount in self.mounts:
            about = (
                f"qunfs {mount['version']}, since {date(mount['since'])}, {counted(mount['open_files'], 'open file')}"
            )
            doing = f"waited: {mount['waiting']}" if mount["waiting"] else "worked"
            tell(f"{name_of(mount)}, {about}: {max(0, time.time() - mount['at']):.0f} s ago it {doing}")
        if self.unread:
            tell("mounts of other machines may be missing here: too few replicas answered in time")


def _cells(row: dict[str, Any]) -> list[int | str]:
    figures = (f"{row['blocks']:,}", size(row["bytes"]), size(row["free"])) if "blocks" in row else ("-",) * 3
    return [row["server"], row["address"], row["state"], *figures]


def _scrub_line(scrub: Notice) -> str:
    return (
        f"last {'quick ' * scrub['quick']}scrub, {date(scrub['at'])} by {scrub['client']}: "
        f"{counted(scrub['blocks'], 'block')}, {scrub['short']} with too few copies, "
        f"{counted(scrub['lost_files'], 'file')} lost"
        + "; snapshots cannot be read in full"
        * bool(scrub.get("damaged_snapshots"))
    )
