"""Find the process that serves a mount's device.

Each such process keeps a label, a small file in memory, and others read it through ``/proc/PID/fd``.  Unlike a socket
or a file in ``DIR/run``, that works while the process is stopped, in another network namespace, and on a full disk.

A *device* is the ``major:minor`` number by which the kernel identifies a mounted file system.  The mount's process is
called its *daemon* here.
"""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from qunfs.base import records
from qunfs.base.open_files import open_files
from qunfs.base.paths import read_small
from qunfs.host import mount_table
from qunfs.host.mount_table import Mount, Place
from qunfs.host.processes import all_pids

_NAME: Final = "qunfs-mount"
_LINK: Final = f"/memfd:{_NAME} (deleted)"


@dataclass(frozen=True, slots=True)
class Label:
    """The mount point, cluster and device that a mount's process publishes."""

    mountpoint: str = ""
    """The path at which the process has last seen its mount, or is about to mount."""
    directory: str = ""
    """The cluster's directory when the process started."""
    is_snapshot: bool = False
    device: str | None = None
    """The mount's device, or None until the process has mounted."""
    mounted_ns: int = 0
    """The monotonic time at which the process mounted."""


class OwnLabel:
    """The label of this process, which lasts until it exits."""

    def __init__(self, mountpoint: Path, directory: Path, *, is_snapshot: bool) -> None:
        from qunfs.base import libc  # It is slow to load, and every command imports this module.

        self._file = libc.memfd_create(_NAME)
        self._is_attached = False
        self._write(Label(str(mountpoint), str(directory), is_snapshot))

    def note_mounted(self) -> str:
        """Record the device of the mount that this process has just made, and return it."""
        mount = mount_table.place_of(Path(self._label.mountpoint)).mounted_here
        if mount is not None and mount.is_ours:
            self._is_attached = True
            self._write(replace(self._label, device=mount.device, mounted_ns=time.monotonic_ns()))
        return self._label.device or ""

    def refreshed(self) -> Label:
        """Follow the mount if it has been moved, and return the label."""
        if self._is_attached and self._label.device is not None:
            with suppress(OSError):  # This process may be out of descriptors.
                mount = mount_table.point_of(self._label.device, Path(self._label.mountpoint))
                if mount is None:
                    self._is_attached = False  # From now on, the number may be another mount's.
                elif str(mount.point) != self._label.mountpoint:
                    self._write(replace(self._label, mountpoint=str(mount.point)))
        return self._label

    def _write(self, label: Label) -> None:
        self._label = label
        data = records.save(_converted(label, lambda path: os.fsencode(path).hex()))
        os.pwrite(self._file, data.ljust(os.fstat(self._file).st_size), 0)


@dataclass(frozen=True, slots=True)
class Daemon:
    """A mount's process.  The paths come from its open files, so they are right after a move."""

    pid: int
    label: Label
    is_serving: bool
    """True while the process has /dev/fuse open.  Afterwards it may still send updates, while its device is reused."""
    folder: Path | None
    """Its contents folder, unless that has been deleted."""
    directories: tuple[Path, ...]
    """The places where its cluster's directory may be."""
    open_paths: frozenset[str] = frozenset()


def with_pid(pid: int) -> Daemon | None:
    """Return a mount's process, or None if that is gone, another program, or hidden from this user."""
    links = {target: link for link, target in open_files(pid)}
    try:
        stored = records.load(Label, read_small(Path(links[_LINK])))
        label = _converted(stored, lambda path: os.fsdecode(bytes.fromhex(path)))
    except OSError, ValueError, KeyError:
        return None
    # A mount keeps both its contents folder and the file "store" in it open.  Require both: a folder may be "store".
    folder = next((Path(target) for target in links if f"{target}/store" in links), None)
    directories = [Path(target).parent for target in links if target.endswith("/run")]
    if label.directory:  # DIR/run may be a link.
        directories.append(Path(label.directory))
    return Daemon(pid, label, "/dev/fuse" in links, folder, tuple(directories), frozenset(links))


def serving(mount: Mount) -> Daemon | None:
    """Return the process of a mount, or None if it is gone or hidden from this user."""
    candidates = []
    for uid, pid in _processes():
        daemon = with_pid(pid) if mount.is_made_by(uid) else None
        if daemon is None:
            continue
        if daemon.is_serving and daemon.label.device == mount.device:
            candidates.append(daemon)
        elif daemon.label.device in (None, mount.device) and daemon.label.mountpoint == str(mount.point):
            candidates.append(daemon)  # It is starting, or its connection was aborted.
    # A stopped process does not notice that its mount has ended, and that the device has been reused.
    return max(candidates, key=lambda daemon: (daemon.is_serving, daemon.label.mounted_ns), default=None)


def at(place: Place) -> list[Daemon]:
    """Return the process of the mount at a place.  Without one, return those that are about to mount or have left."""
    mount = place.mounted_here
    if mount is not None and mount.is_ours:
        return list(filter(None, [serving(mount)]))
    daemons = (with_pid(pid) for uid, pid in _processes() if os.geteuid() in (0, uid))
    return [one for one in daemons if one and one.label.mountpoint == str(place.path) and not _is_attached(one)]


def holding(link: str) -> Iterator[tuple[int, Path]]:
    """Yield each other process that has a file open whose link in /proc reads ``link``, and a path to that file."""
    for uid, pid in _processes():
        if os.geteuid() in (0, uid):
            paths = [Path(path) for path, target in open_files(pid) if target == link]
            if paths:
                yield pid, paths[0]


def _is_attached(daemon: Daemon) -> bool:
    return daemon.is_serving and daemon.label.device is not None and bool(mount_table.read(daemon.label.device))


def _processes() -> Iterator[tuple[int, int]]:
    """Yield the user and the id of each other process."""
    for pid in all_pids():
        if pid != os.getpid():
            with suppress(OSError):
                yield os.stat(f"/proc/{pid}").st_uid, pid


def _converted(label: Label, convert: Callable[[str], str]) -> Label:
    """Encode or decode a label's paths.  They are stored as bytes, since the reader may have another locale."""
    return replace(label, mountpoint=convert(label.mountpoint), directory=convert(label.directory))
