"""Start this machine's replicas, after the checks that keep wrong or empty disks out of the cluster.

If the cluster's systemd units are installed, systemd is asked to do it.  Otherwise the processes are spawned directly.
"""

import logging
import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from qunfs.admin.empty_start import require_may_start_empty
from qunfs.admin.health.direct_queries import keys_here, status_as
from qunfs.admin.health.disk_agreement import disks_disagree
from qunfs.admin.health.replicas import has_data
from qunfs.admin.server_groups import check_groups
from qunfs.admin.servers import running_here
from qunfs.base import lookups
from qunfs.base.formatting import named, quoted
from qunfs.base.paths import descriptor_of, give_to_owner, is_root_visiting, make_folder
from qunfs.base.steps import Do, Step, text_of
from qunfs.cluster import Cluster, keys
from qunfs.host import disks, processes, serve_options, systemd_units
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)


def start(
    cluster: Cluster,
    servers: Sequence[int],
    arguments: Sequence[str],
    on_listening: Callable[[int], None],
    warn: Callable[[str], None] = log.warning,
    on_progress: Callable[[str], None] = lambda _: None,
) -> list[int]:
    """Start replicas on this machine, and return those that have lost their data and are being rebuilt.

    Replicas without data start last, and are checked together, because none of them could know that the others are
    empty too.  If the disks of this machine's servers disagree, they are stopped again.  Raises LocalError.
    """

    def launch(group: Sequence[int]) -> None:
        if systemd_units.can_start(cluster):
            with ExitStack() as stack:
                for server in group:
                    _give_folder_to_owner(cluster, server)
                    if "--accept-loss" in arguments:
                        make_folder(cluster.run_directory)
                        keys.replace(serve_options.loss_permit(cluster, server), "")
                        stack.callback(serve_options.loss_permit(cluster, server).unlink, missing_ok=True)
                systemd_units.start(cluster, group, warn)
            return
        if group and systemd_units.are_installed(cluster):
            warn("warning: only root can install units for the new servers, so they will not start after a reboot")
        if group and is_root_visiting(cluster.directory):
            warn(f"warning: replicas run as root; the owner of {cluster.directory} will need a chown -R to run them")
        processes.start_and_wait(cluster, group, arguments, on_listening=on_listening, on_progress=warn)

    cluster.claim_directory()
    warning = check_groups(cluster, servers[0]) if servers else None
    if warning:
        warn(warning)
    without_disk = {
        server: why for server in servers if (why := disks.why_missing(cluster, cluster.data_directory(server)))
    }
    empty = [server for server in servers if server not in without_disk and not has_data(cluster, server)]
    launch([server for server in servers if server not in without_disk and server not in empty])
    # If all of the cluster's servers are empty, there is no running server to ask about them.
    lost = require_may_start_empty(cluster, empty) if 0 < len(empty) < cluster.n else []
    launch(empty)
    running = running_here(cluster)
    if len(running) > cluster.t > 0 and disks_disagree(
        status_as(cluster, keys_here(cluster, None), running), on_progress
    ):
        systemd_units.stop(cluster, servers)
        salvage = Step(Do.STOP_AND_SALVAGE, "the servers' disks disagree, so save the names for a new cluster:")
        raise LocalError(text_of((salvage,), cluster.directory))
    if without_disk:
        raise LocalError(f"{named('server', list(without_disk))} did not start: {without_disk[min(without_disk)]}")
    return lost


def _give_folder_to_owner(cluster: Cluster, server: int) -> None:
    """Change the owner of a server's root-owned files to the user that its systemd unit runs as."""
    folder = cluster.server_directory(server)
    owner = cluster.directory.stat()
    if not is_root_visiting(cluster.directory) or lookups.is_symlink(folder.parent):
        return
    if all(path.lstat().st_uid != 0 for path in (folder, *lookups.glob(folder, "*"))):
        return
    give_to_owner(folder.parent)
    # That user controls these names, so never let a symbolic or hard link lead to another of root's files.
    with descriptor_of(folder.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW) as top:
        for _, _, names, directory in os.fwalk(folder.name, dir_fd=top):
            for name in (*names, "."):
                status = os.lstat(name, dir_fd=directory)
                if status.st_uid == 0 and (name == "." or status.st_nlink == 1):
                    os.chown(name, owner.st_uid, owner.st_gid, dir_fd=directory, follow_symlinks=False)


def has_lost_data(directory: Path, server: int) -> str:
    """Return the warning for a replica that :func:`start` has found to have lost its data."""
    return (
        f"server {server} has no data any more and is rebuilt from the others; stop no other server until this ends: "
        f"qunfs rebuild {quoted(directory)} --server {server}"
    )
