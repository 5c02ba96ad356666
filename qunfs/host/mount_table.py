"""Read the kernel's table of mounts, and find the mount into which a path leads.

Nothing here sends a request to the mount that it finds, because that may wait for a quorum.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from qunfs.base.paths import absolute
from qunfs.base.trees import MOUNTINFO, unescape
from qunfs.host.processes import LINKS_MAX

OURS: Final = ("fuse.qunfs", "fuse")
"""The file system types that a qunfs mount can have in the table."""

_AT_FDCWD: Final = -100
_AT_EMPTY_PATH: Final = 0x1000
_AT_STATX_DONT_SYNC: Final = 0x4000
_STATX_INO: Final = 0x100
_STATX: Final = struct.Struct("=32xQ96xII112x")
"""``stx_ino``, ``stx_dev_major`` and ``stx_dev_minor`` in ``struct statx``."""


@dataclass(frozen=True, slots=True)
class Mount:
    """A row of the mount table.  A file system has one more for each bind mount."""

    id: int
    parent: int
    device: str
    """``major:minor``.  It identifies a file system, and is reused as soon as that has ended."""
    root: str
    """The directory of the file system that is mounted here."""
    point: Path
    kind: str
    source: str
    options: tuple[str, ...]
    """The options of the file system, which its bind mounts share."""

    @property
    def is_ours(self) -> bool:
        """Whether this may be a mount of qunfs."""
        return self.kind in OURS

    def is_made_by(self, uid: int) -> bool:
        """Return whether this user's process may be the one that serves this FUSE mount."""
        return uid == 0 or f"user_id={uid}" in self.options


@dataclass(frozen=True, slots=True)
class Place:
    """Where a path leads."""

    path: Path
    """The absolute path.  Symbolic links are resolved, except those that are stored in qunfs."""
    mount: Mount | None
    """The innermost mount.  In a chroot, the table may have none."""
    is_relative: bool

    @property
    def mounted_here(self) -> Mount | None:
        """The mount, if the path is its mount point."""
        if self.mount is not None and self.mount.point == self.path:
            return self.mount
        return None

    def routes(self) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the ways to reach the path within its mount, each as a starting directory's inode number and names.

        The starting directories are the working directory, if the path was relative, and then the mount point.  They
        are given by inode number because the kernel's names for them are outdated if another client has renamed them.
        """
        if self.mount is None:
            return
        starts = [(bytes(self.mount.point), self.mount.point)]
        if self.is_relative:
            starts.insert(0, (b"", Path.cwd()))
        for argument, start in starts:
            if self.path.is_relative_to(start) and start.is_relative_to(self.mount.point):
                inode = _cached_inode(argument, self.mount.device)
                if inode is not None:
                    yield inode, [os.fsencode(name) for name in self.path.relative_to(start).parts]


def read(device: str | None = None) -> list[Mount]:
    """Return all mounts, or those of one device."""
    rows = os.fsdecode(MOUNTINFO.read_bytes()).split("\n")[:-1]  # Names may have any other line separator.
    return [_parse(row) for row in rows if device is None or row.split(" ", 3)[2] == device]


def point_of(device: str, first: Path) -> Mount | None:
    """Return the mount by which to name a qunfs device that was mounted at ``first``, or None if it is detached."""
    found = [mount for mount in read(device) if mount.is_ours]
    return min(found, key=lambda mount: (mount.point != first, mount.root != "/"), default=None)


def place_of(path: Path) -> Place:
    """Resolve a path as the kernel would, but follow no link that is stored in qunfs.  Raises LocalError.

    The path is followed name by name.  ``trail`` has each directory passed so far with its mount, so that ``..`` can
    step back.  Mounts are followed through their parent ids, which skips those that a later mount has hidden.
    """
    table = read()
    ids = {mount.id for mount in table}
    tops = {mount.point: mount for mount in table if mount.parent == mount.id or mount.parent not in ids}
    children = {(mount.parent, mount.point): mount for mount in table if mount.parent != mount.id}
    trail = [(Path("/"), tops.get(Path("/")))]
    left = list(absolute(path).parts)
    links = 0
    while left:
        name = left.pop(0)
        if name.startswith("/"):
            del trail[1:]
            continue
        if name == "..":
            trail = trail[:-1] or trail
            continue
        above, outer = trail[-1]
        here = above / name
        mount = outer or tops.get(here)
        while mount is not None and (mount.id, here) in children:
            mount = children[mount.id, here]
        if mount is outer and not (mount and mount.is_ours) and links < LINKS_MAX:
            with suppress(OSError):  # It is no link.
                left[:0] = here.readlink().parts
                links += 1
                continue
        trail.append((here, mount))
    return Place(*trail[-1], is_relative=not path.is_absolute())


def _cached_inode(path: bytes, device: str) -> int | None:
    """Return the inode number that the kernel has cached for a path, or None unless that is on the device.

    An empty path stands for the working directory.
    """
    from qunfs.base import libc  # It is slow to load, and every command imports this module.

    try:
        inode, major, minor = libc.statx(_AT_FDCWD, path, _AT_EMPTY_PATH | _AT_STATX_DONT_SYNC, _STATX_INO, _STATX)
    except OSError:
        return None
    return int(inode) if f"{major}:{minor}" == device else None


def _parse(row: str) -> Mount:
    before, _, after = row.partition(" - ")
    number, parent, device, root, point, *_ = before.split(" ")
    kind, source, options, *_ = after.split(" ")
    return Mount(
        id=int(number),
        parent=int(parent),
        device=device,
        root=unescape(root),
        point=Path(unescape(point)),
        kind=kind,
        source=unescape(source),
        options=tuple(options.split(",")),
    )
