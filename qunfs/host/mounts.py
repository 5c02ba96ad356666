"""Find a cluster's mounts on this machine, read their status, and unmount them.

Each mount keeps its status record up to date in a locked file (:mod:`.lock_files`), ``DIR/run/mount-PID.json``.  If
DIR is read-only, the record is a file in memory, which others read through ``/proc/PID/fd``.  This module never
accesses a file below a mount point, because that may block waiting for a quorum, and inspecting a mount must not.
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.paths import can_write_in, read_small
from qunfs.base.records import load, local_path, save, stored_path
from qunfs.host import directory_tracking, lock_files, mount_daemons, mount_table, protocol_18
from qunfs.host.fuse_checks import fusermount, require_fusermount
from qunfs.host.lock_files import LockFile
from qunfs.host.mount_table import OURS, Mount, Place
from qunfs.host.processes import canonical, followed, wait_gone
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.base import libc
lazy from qunfs.cluster import Cluster

UNMOUNT_STEP_SECONDS: Final = 1.0
REQUESTS: Final = "kernel requests"
REQUEST_NS: Final = "kernel request ns"
"""The keys in a mount's statistics for the number of requests that it has answered, and their total time."""
REFUSED: Final = "updates refused"
"""The name of a mount's counter of acknowledged updates that the replicas refused."""
UNCOMMITTED: Final = "uncommitted"
"""The name of a mount's gauge of the changed files and queued updates that the replicas do not have yet."""
EXPIRED: Final = "snapshot expired"
"""The name of a counter that is 1 if a mount's snapshot has expired or was dropped."""
VOLUME_CHANGED: Final = "volume changed"
"""The name of a counter that is 1 if a mount's client has been confined to another volume."""
FOLDER_FULL: Final = "contents folder full"
"""The name of a gauge that is 1 if a mount's contents folder has no space or no inode for another file."""
_FREE_BYTES_MIN: Final = 1 << 20
"""File systems refuse writes shortly before their count of free blocks is 0."""


@dataclass(frozen=True, slots=True)
class MountRecord:
    """The status that a mount or NFS server publishes about itself.

    ``since`` is in seconds since the epoch, and ``statistics`` has its client's counters.  ``suspects`` is its evidence
    of faulty replicas, in the format of :mod:`qunfs.admin.health.replicas`.
    """

    pid: int
    """:func:`records` gives 0 for a process in another container or on another machine."""
    mountpoint: str
    client: str
    contents: str
    log: str
    since: float
    waiting: str | None = None
    """A message that says what the mount is waiting for, or None."""
    statistics: Mapping[str, int | float] = field(default_factory=dict)
    suspects: Sequence[Mapping[str, Any]] = field(default_factory=list)
    file_version: int = 1
    """The version of cluster.toml that the mount uses."""
    unreached: Sequence[int] = field(default_factory=list)
    """The replicas to which the mount has no connection."""
    nfs_clients: Sequence[Mapping[str, Any]] | None = None
    """The connected clients of an NFS server, whose ``mountpoint`` is a URL.  None for a FUSE mount."""
    device: str | None = None
    """The device of a FUSE mount.  :func:`records` gives None if it is not in the mount table."""

    @property
    def is_detached(self) -> bool:
        """Whether a FUSE mount was unmounted, and only serves programs that still use it."""
        return self.nfs_clients is None and self.device is None

    @property
    def is_still(self) -> str:
        """The message prefix "MOUNTPOINT is still mounted", or "... served" for an NFS server."""
        return f"{self.mountpoint} is still {'mounted' if self.nfs_clients is None else 'served'}"


def is_full(folder: str) -> bool:
    """Return whether a folder's file system is out of space or inodes.  A total of 0, as on btrfs, means no limit."""
    try:
        disk = os.statvfs(folder)
    except OSError:  # A lost folder is reported as such.
        return False
    lacks_space = disk.f_blocks > 0 and disk.f_bavail * disk.f_frsize < _FREE_BYTES_MIN
    return lacks_space or (disk.f_files > 0 and disk.f_favail == 0)


class _Own:
    """The record of this process, which is in one of two places."""

    name = ""
    file: LockFile | None = None
    in_memory: int | None = None


def write_record(cluster: Cluster, record: MountRecord) -> None:
    """Publish this process's status record.  Raises OSError."""
    record = _converted(record, stored_path)
    run = directory_tracking.now(cluster.run_directory)
    if _Own.file is not None and _Own.file.is_deleted() and lookups.is_dir(run):
        remove_record(cluster)
    if _Own.file is None and can_write_in(run):
        _Own.name = f"mount-{record.pid}.json"
        if lock_files.look(run / _Own.name).pid is not None:  # A mount in another container has the same pid.
            _Own.name = f"mount-{record.pid}-{os.urandom(4).hex()}.json"
        _Own.file = LockFile(run / _Own.name)
    if _Own.file is not None:
        _Own.file.write(record)
        return
    if _Own.in_memory is None:
        _Own.in_memory = libc.memfd_create(_name_in_memory(cluster))
    os.pwrite(_Own.in_memory, save(record).ljust(os.fstat(_Own.in_memory).st_size), 0)


def record_age(cluster: Cluster, pid: int) -> float:
    """Return the seconds since a mount's status record was last written, or 0 if it does not exist."""
    try:
        return time.time() - (cluster.run_directory / f"mount-{pid}.json").stat().st_mtime
    except OSError:
        return 0.0


def remove_record(cluster: Cluster) -> None:
    """Delete this process's status record."""
    if _Own.file is not None:
        if not _Own.file.is_deleted():
            with contextlib.suppress(OSError):
                (directory_tracking.now(cluster.run_directory) / _Own.name).unlink()
        _Own.file.close()
        _Own.file = None


def records(cluster: Cluster) -> list[MountRecord]:
    """Return the status records of the running mounts."""
    return running_and_abandoned(cluster)[0]


def running_and_abandoned(cluster: Cluster) -> tuple[list[MountRecord], list[MountRecord]]:
    """Return the status records of running mounts, and of mounts that are still mounted but whose process died.

    Each has the present path of its mount point.  Leftover records of mounts that have been unmounted are deleted.
    """
    running: list[MountRecord] = []
    dead: dict[int, MountRecord] = {}
    for path in sorted(lookups.glob(cluster.run_directory, "mount-*.json")):
        state = lock_files.look(path)
        with contextlib.suppress(OSError, ValueError):  # The record may have vanished, or be another user's.
            record = _parsed(state.line)
            if state.pid is not None:
                record = replace(record, pid=state.pid)
            mount = _mount_in(record)
            if state.pid == 0:  # Its mount table is as hidden as its process.
                running.append(record)
            elif state.pid or (not state.is_padded and protocol_18.runs(record.pid, path.parent, path)):
                running.append(_placed(record, mount))
            elif mount is not None and mount.is_made_by(path.stat().st_uid) and not mount_daemons.serving(mount):
                # An earlier mount that was killed may have had the same device.
                if mount.id not in dead or dead[mount.id].since < record.since:
                    dead[mount.id] = _placed(record, mount)
            else:
                path.unlink()
    if not can_write_in(cluster.run_directory):
        running += _records_in_memory(cluster)
    return running, list(dead.values())


def _records_in_memory(cluster: Cluster) -> Iterator[MountRecord]:
    for pid, path in mount_daemons.holding(f"/memfd:{_name_in_memory(cluster)}{lock_files.DELETED}"):
        with contextlib.suppress(OSError, ValueError):
            record = replace(_parsed(read_small(path, lock_files.BYTES_MAX)), pid=pid)
            yield _placed(record, _mount_in(record))


def _name_in_memory(cluster: Cluster) -> str:
    status = cluster.directory.stat()
    return f"qunfs-record-{status.st_dev}-{status.st_ino}"


def _mount_in(record: MountRecord) -> Mount | None:
    """Return the mount that a record describes, or None if there is none in the mount table."""
    if record.nfs_clients is not None:
        return None
    device = record.device
    if (daemon := mount_daemons.with_pid(record.pid)) is not None:
        if not daemon.is_serving:
            return None
        device = daemon.label.device
    if device is not None:
        return mount_table.point_of(device, Path(record.mountpoint))
    # The record is from before the mount's first second was over.
    mount = mount_table.place_of(Path(record.mountpoint)).mounted_here
    return mount if mount is not None and mount.is_ours else None


def _placed(record: MountRecord, mount: Mount | None) -> MountRecord:
    if mount is None:
        return replace(record, device=None)
    return replace(record, mountpoint=str(mount.point), device=mount.device)


def filesystem_at(mountpoint: Path) -> str | None:
    """Return the type of the topmost file system mounted at a path, or None if nothing is mounted there."""
    mount = mount_table.place_of(mountpoint).mounted_here
    return None if mount is None else mount.kind


def source_at(mountpoint: Path) -> str | None:
    """Return the source (device name) of the mount at a path, or None."""
    mount = mount_table.place_of(mountpoint).mounted_here
    return None if mount is None else mount.source


def mount_of(path: Path) -> tuple[Path, str]:
    """Return the innermost mount point at or above a path, and its file system's type."""
    mount = mount_table.place_of(path).mount
    return (path, "") if mount is None else (mount.point, mount.kind)


def mounted_below(directory: Path) -> list[Path]:
    """Return every mount point at or below a directory, innermost first."""
    top = canonical(directory)
    return [mount.point for mount in reversed(mount_table.read()) if mount.point.is_relative_to(top)]


def mountpoint_named(path: Path) -> Place:
    """Resolve a path that should be a mount point.  A link that is stored in qunfs is read only as the last resort."""
    place = mount_table.place_of(path)
    if place.mounted_here is None and place.mount is not None and place.mount.is_ours:
        return mount_table.place_of(followed(place.path))
    return place


def daemons_of(mountpoint: Path) -> list[int]:
    """Return the pids of the processes that serve a mount point, are about to, or have yet to exit."""
    return [daemon.pid for daemon in mount_daemons.at(mountpoint_named(mountpoint))]


@contextlib.contextmanager
def other_points(mount: Mount | None) -> Iterator[list[Path]]:
    """Yield a list that, after a block that detaches a mount, has the places where its device is still mounted."""
    left: list[Path] = []
    if mount is None:
        yield left
        return
    before = {(other.id, other.point) for other in mount_table.read(mount.device) if other != mount}
    yield left
    left += [other.point for other in mount_table.read(mount.device) if (other.id, other.point) in before]


def unmount(
    mountpoint: Path,
    *,
    lazy: bool = False,
    seconds_max: float = 60.0,
    on_wait: Callable[[int], None] | None = None,
) -> list[Path]:
    """Unmount a qunfs mount point and wait for its process to exit, or return the bind mounts for which that stays.

    ``lazy`` detaches a mount that is in use.  ``on_wait`` is called with the pid about once a second while waiting.
    Raises LocalError if qunfs is not mounted there, if the mount is in use, or if the process does not exit.
    """
    place = mountpoint_named(mountpoint)
    mountpoint = place.path
    mount = place.mounted_here
    pids = daemons_of(mountpoint)
    if mount is None and not pids:
        raise LocalError(f"{mountpoint}: nothing is mounted there; see: findmnt -t fuse.qunfs,fuse")
    if mount is not None:
        if not mount.is_ours:
            raise LocalError(f"{mountpoint}: a {mount.kind} file system is mounted there, not qunfs; use umount")
        with other_points(mount) as others:
            detach(mountpoint, lazy=lazy)
        if others:
            return others
    end = time.monotonic() + seconds_max
    while pids := wait_gone(pids, UNMOUNT_STEP_SECONDS):
        if time.monotonic() > end:
            raise LocalError(
                f"{mountpoint}: unmounted, but process {pids[0]} still serves programs that use the detached tree, or "
                f"writes the last changes; end those programs, or: kill {pids[0]}"
            )
        if on_wait is not None:
            on_wait(pids[0])
    return []


def ending(mountpoint: Path) -> str:
    """Return the shell command that unmounts a mount point, for use in error messages."""
    command = "qunfs umount" if filesystem_at(mountpoint) in OURS else "umount"
    return f"{command} {quoted(mountpoint)}"


def detach(mountpoint: Path, *, lazy: bool = False) -> None:
    """Remove a FUSE mount from the mount table.  Raises LocalError, as when it is busy and ``lazy`` is false."""
    done = fusermount("-u", *(["-z"] if lazy else []), "--", str(canonical(mountpoint)))
    if done.returncode == 0 or filesystem_at(mountpoint) is None:
        return
    if "busy" in done.stderr:
        raise LocalError(f"{mountpoint}: in use; leave it (see: fuser -vm {quoted(mountpoint)}) or give --lazy")
    if "not found in" in done.stderr:  # fusermount3 searches only the current user's mounts.
        raise LocalError(f"{mountpoint}: another user has mounted it; run this as that user or as root")
    require_fusermount()
    raise LocalError(f"{mountpoint}: {done.stderr.strip() or 'fusermount3 failed'}")


def _parsed(data: bytes) -> MountRecord:
    return _converted(load(MountRecord, data), local_path)


def _converted(record: MountRecord, convert: Callable[[str], str]) -> MountRecord:
    """Encode or decode a record's paths, since the reader may have another locale."""
    mountpoint, contents, log = map(convert, (record.mountpoint, record.contents, record.log))
    return replace(record, mountpoint=mountpoint, contents=contents, log=log)
