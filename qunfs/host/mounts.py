"""Find a cluster's mounts on this machine, read their status, and unmount them.

Each mount keeps its status record, ``DIR/run/mount-PID.json``, up to date.  This module never accesses a file below a
mount point, because that may block waiting for a quorum, and inspecting a mount must not.
"""

import contextlib
import json
import os
import re
import shlex
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from qunfs.base.paths import read_small, replacing, write_draft
from qunfs.host import directory_tracking
from qunfs.host.fuse_checks import fusermount, require_fusermount
from qunfs.host.processes import arguments_of, canonical, followed, path_in, wait_gone, works_in
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

MOUNT_TABLE: Final = Path("/proc/self/mounts")
MOUNT_DEVICES: Final = Path("/proc/self/mountinfo")
OURS: Final = ("fuse.qunfs", "fuse")
UNMOUNT_STEP_SECONDS: Final = 1.0
REQUESTS: Final = "kernel requests"
REQUEST_NS: Final = "kernel request ns"
"""The keys in a mount's statistics for the number of requests that it has answered, and their total time."""
REFUSED: Final = "updates refused"
"""The name of a mount's counter of acknowledged updates that the replicas refused."""
EXPIRED: Final = "snapshot expired"
"""The name of a counter that is 1 if a mount's snapshot has expired or was dropped."""
VOLUME_CHANGED: Final = "volume changed"
"""The name of a counter that is 1 if a mount's client has been confined to another volume."""
_PATHS: Final = ("mountpoint", "contents", "log")
"""Record fields that are paths.  Their bytes are stored as UTF-8, since the reader may have another locale."""


@dataclass(frozen=True, slots=True)
class MountRecord:
    """The status that a mount or NFS server publishes about itself.

    ``since`` is in seconds since the epoch, and ``statistics`` has its client's counters.  ``suspects`` is its evidence
    of faulty replicas, in the format of :mod:`qunfs.admin.health.replicas`.
    """

    pid: int
    mountpoint: str
    client: str
    contents: str
    log: str
    since: float
    waiting: str | None = None
    statistics: Mapping[str, float] = field(default_factory=dict)
    suspects: Sequence[Mapping[str, Any]] = field(default_factory=list)
    file_version: int = 1
    """The version of cluster.toml that the mount uses."""
    unreached: Sequence[int] = field(default_factory=list)
    """The replicas to which the mount has no connection."""
    nfs_clients: Sequence[Mapping[str, Any]] | None = None
    """The connected clients of an NFS server, whose ``mountpoint`` is a URL.  None for a FUSE mount."""

    @property
    def is_still(self) -> str:
        """The message prefix "MOUNTPOINT is still mounted", or "... served" for an NFS server."""
        return f"{self.mountpoint} is still {'mounted' if self.nfs_clients is None else 'served'}"


def write_record(cluster: "Cluster", record: MountRecord) -> None:
    """Publish a mount's status record, atomically replacing the previous one."""
    path = _record_file(cluster, record.pid)
    path.parent.mkdir(exist_ok=True)
    paths = {name: os.fsencode(getattr(record, name)).decode(errors="surrogateescape") for name in _PATHS}
    with replacing(path) as draft:
        write_draft(draft, json.dumps(asdict(record) | paths))


def record_age(cluster: "Cluster", pid: int) -> float:
    """Return the seconds since a mount's status record was last written, or 0 if it does not exist."""
    try:
        return time.time() - _record_file(cluster, pid).stat().st_mtime
    except OSError:
        return 0.0


def remove_record(cluster: "Cluster", pid: int) -> None:
    """Delete a mount's status record."""
    _record_file(cluster, pid).unlink(missing_ok=True)


def records(cluster: "Cluster") -> list[MountRecord]:
    """Return the status records of the running mounts."""
    return running_and_abandoned(cluster)[0]


def running_and_abandoned(cluster: "Cluster") -> tuple[list[MountRecord], list[MountRecord]]:
    """Return the status records of running mounts, and of mounts that are still mounted but whose process died.

    Leftover records of mounts that have been unmounted are deleted.
    """
    running: list[MountRecord] = []
    left: list[tuple[Path, MountRecord]] = []
    for path in sorted(cluster.run_directory.glob("mount-*.json")):
        # Skip a record that has vanished or is from another release.
        with contextlib.suppress(OSError, ValueError, TypeError, RecursionError):
            record = _read_record(path)
            if works_in(record.pid, cluster):
                running.append(record)
            else:
                left.append((path, record))
    served = {record.mountpoint for record in running}
    dead = []
    for path, record in left:
        if record.mountpoint not in served and filesystem_at(Path(record.mountpoint)) in OURS:
            dead.append(record)
        else:
            with contextlib.suppress(OSError):  # The file may be gone already, or belong to another user.
                path.unlink()
    return running, dead


def filesystem_at(mountpoint: Path) -> str | None:
    """Return the type of the topmost file system mounted at a path, or None if nothing is mounted there."""
    wanted, kind = str(canonical(mountpoint)), None
    for where, mounted in _mount_table():
        if where == wanted:
            kind = mounted
    return kind


def device_at(mountpoint: Path) -> str | None:
    """Return the ``major:minor`` device number of the mount at a path.  It is unique among active file systems."""
    wanted, device = str(canonical(mountpoint)), None
    for row in _rows(MOUNT_DEVICES):
        _, _, number, _, where, *_ = row.split(" ")
        if _unescape(where) == wanted:
            device = number
    return device


def source_at(mountpoint: Path) -> str | None:
    """Return the source (device name) of the mount at a path, or None."""
    wanted, found = str(canonical(mountpoint)), None
    for row in _rows(MOUNT_TABLE):
        source, where, *_ = row.split(" ")
        if _unescape(where) == wanted:
            found = _unescape(source)
    return found


def mount_of(path: Path) -> tuple[Path, str]:
    """Return the innermost mount point at or above an absolute path, and its file system's type."""
    table = dict(_mount_table())
    return next(((above, table[str(above)]) for above in (path, *path.parents) if str(above) in table), (path, ""))


def mounted_below(directory: Path) -> list[Path]:
    """Return every mount point at or below a directory, innermost first."""
    top = canonical(directory)
    found = [Path(where) for where, _ in _mount_table() if Path(where).is_relative_to(top)]
    return list(reversed(found))


_OPTIONS_WITH_VALUES: Final = ("--client", "--contents", "--wait", "-o", "--report-to")


def daemons_of(mountpoint: Path) -> list[int]:
    """Return the pids of the processes that serve a mount point or are about to.  Normally there is at most one."""
    found = []
    for name in os.listdir("/proc"):
        words = arguments_of(int(name)) if name.isdigit() and int(name) != os.getpid() else []
        ours = any(word == "qunfs.cli.main" or Path(word).name == "qunfs" for word in words)
        if ours and "mount" in words and path_in(int(name), _mountpoints_in(words), mountpoint):
            found.append(int(name))
    return found


def _mountpoints_in(words: Sequence[str]) -> Iterator[str]:
    """Yield the positional arguments that follow the cluster directory in a "qunfs mount" command line."""
    before, seen = "", 0
    for word in words[words.index("mount") + 1 :]:
        if not word.startswith("-") and before not in _OPTIONS_WITH_VALUES:
            seen += 1
            if seen > 1:
                yield word
        before = word


def unmount(
    mountpoint: Path,
    *,
    lazy: bool = False,
    seconds_max: float = 60.0,
    on_wait: Callable[[int], None] | None = None,
) -> None:
    """Unmount a qunfs mount point and wait for its process to exit.

    ``lazy`` detaches a mount that is in use.  ``on_wait`` is called with the pid about once a second while waiting.
    Raises LocalError if qunfs is not mounted there, if the mount is in use, or if the process does not exit.
    """
    mountpoint = followed(mountpoint)
    kind = filesystem_at(mountpoint)
    pids = daemons_of(mountpoint)
    if kind is None and not pids:
        raise LocalError(f"{mountpoint}: nothing is mounted there; see: findmnt -t fuse.qunfs,fuse")
    if kind is not None and kind not in OURS:
        raise LocalError(f"{mountpoint}: a {kind} file system is mounted there, not qunfs; use umount")
    if kind is not None:
        detach(mountpoint, lazy=lazy)
    end = time.monotonic() + seconds_max
    while pids := wait_gone(pids, UNMOUNT_STEP_SECONDS):
        if time.monotonic() > end:
            raise LocalError(
                f"{mountpoint}: unmounted, but process {pids[0]} still serves programs that use the detached tree, or "
                f"writes the last changes; end those programs, or: kill {pids[0]}"
            )
        if on_wait is not None:
            on_wait(pids[0])


def ending(mountpoint: Path) -> str:
    """Return the shell command that unmounts a mount point, for use in error messages."""
    command = "qunfs umount" if filesystem_at(mountpoint) in OURS else "umount"
    return f"{command} {shlex.quote(str(mountpoint))}"


def detach(mountpoint: Path, *, lazy: bool = False) -> None:
    """Remove a FUSE mount from the mount table.  Raises LocalError, as when it is busy and ``lazy`` is false."""
    done = fusermount("-u", *(["-z"] if lazy else []), "--", str(canonical(mountpoint)))
    if done.returncode == 0 or filesystem_at(mountpoint) is None:
        return
    if "busy" in done.stderr:
        raise LocalError(f"{mountpoint}: in use; leave it (see: fuser -vm {mountpoint}) or give --lazy")
    if "not found in" in done.stderr:  # fusermount3 searches only the current user's mounts.
        raise LocalError(f"{mountpoint}: another user has mounted it; run this as that user or as root")
    require_fusermount()
    raise LocalError(f"{mountpoint}: {done.stderr.strip() or 'fusermount3 failed'}")


def _read_record(path: Path) -> MountRecord:
    record = MountRecord(**json.loads(read_small(path, 16 << 20)))
    paths = {name: os.fsdecode(str(getattr(record, name)).encode(errors="surrogateescape")) for name in _PATHS}
    fields: dict[str, Any] = asdict(record) | paths
    return MountRecord(**fields)


def _record_file(cluster: "Cluster", pid: int) -> Path:
    return directory_tracking.now(cluster.run_directory) / f"mount-{pid}.json"


def _mount_table() -> Iterator[tuple[str, str]]:
    """Yield (mount point, file system type) for all mounts, oldest first, with octal escapes decoded."""
    for row in _rows(MOUNT_TABLE):
        _, where, kind, *_ = row.split(" ")
        yield _unescape(where), kind


def _rows(table: Path) -> list[str]:
    """Return the lines of a kernel mount table.  Split only at newlines, since names may have any other character."""
    return os.fsdecode(table.read_bytes()).split("\n")[:-1]


def _unescape(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
