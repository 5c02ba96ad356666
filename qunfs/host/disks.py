"""Keep a server from writing to a bare mount point when its disk is not mounted there.

If a server's directory ``data`` or ``blocks`` is on a disk of its own, the *marker* file ``data.mounted`` or
``blocks.mounted`` beside it names the mount point.  An operator removes the marker to declare that the disk is gone for
good.  An empty marker stands for the directory itself.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import cast

from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.paths import creating, read_small, replacing, require_link_target, sync_directory
from qunfs.base.steps import Do, Remedy, Step, remedy_of
from qunfs.cluster import Cluster
from qunfs.host.mount_table import place_of
from qunfs.protocol.model.errors import LocalError


def directories_of(cluster: Cluster, server: int) -> list[Path]:
    """Return the directories in which a server stores data."""
    directories = [cluster.data_directory(server)]
    if cluster.replicates_contents:
        directories.append(cluster.blocks_directory(server))
    return directories


def why_missing(cluster: Cluster, directory: Path) -> Remedy:
    """Return which disk a directory lacks and what to do about it, or "" if it lacks none."""
    home = directory.parent
    try:
        require_link_target(home)
        require_link_target(directory)
        if not os.listdir(home):
            mount = Step(Do.MOUNT_DISK, f"{home} is empty: mount its disk, or bring its keys")
            index = home.name.rpartition(".")[2]
            server = int(index) if index.isdecimal() else None
            replace = Step(Do.REPLACE, condition="they are gone for good", server=server)
            return remedy_of(mount, replace, directory=cluster.directory)
    except LocalError as error:
        return cast(Remedy, error.args[0])  # str(error) would drop the steps.
    except OSError:  # Opening the directory reports this.
        return Remedy()
    if (bare := _bare_mount_point(directory)) is None:
        return Remedy()
    markers = [str(_marker(one)) for one in (home / "data", home / "blocks") if _bare_mount_point(one) == bare]
    missing = f"no disk is mounted at {bare}{'' if bare == directory else f', for {directory}'}: mount it"
    gone = "it is gone for good or its files were moved here"
    remove = f"rm -f {quoted(*markers)}"
    return remedy_of(Step(Do.MOUNT_DISK, missing), Step(Do.GIVE_UP_DISK, "give it up:", gone, argument=remove))


def require_present(cluster: Cluster, *directories: Path) -> None:
    """Raise LocalError if the disk of one of the directories is missing."""
    for directory in directories:
        if why := why_missing(cluster, directory):
            raise LocalError(why)


def track_mount(directory: Path, accept_loss: bool) -> bool:
    """Record where a directory's disk is mounted, and return whether the disk recorded earlier is missing.

    ``accept_loss`` forgets a missing disk.
    """
    with suppress(OSError):  # The server's own directory may be read-only.
        is_dangling = lookups.is_symlink(directory) and not lookups.exists(directory)
        if accept_loss or not (is_dangling or _bare_mount_point(directory)):
            _record(directory)
    return _bare_mount_point(directory) is not None


def _record(directory: Path) -> None:
    marker = _marker(directory)
    point = _mount_point(directory)
    home = _real(directory.parent)
    # The server's keys are on the same disk, so it cannot start without that disk, and needs no marker.
    if home.is_relative_to(point):
        marker.unlink(missing_ok=True)
        return
    # A relative path stays valid if the cluster's directory is moved.
    name = bytes(point.relative_to(home) if point.is_relative_to(home) else point)
    if not lookups.exists(marker) or read_small(marker) != name:
        with replacing(marker) as draft, creating(draft, 0o644) as file:
            file.write(name)
        sync_directory(home)


def _bare_mount_point(directory: Path) -> Path | None:
    """Return the recorded mount point, if the directory still lies there, but on the file system underneath."""
    try:
        name = os.fsdecode(read_small(_marker(directory)))
    except OSError:
        return None
    point = _real(directory.parent) / name if name else _real(directory)
    if _real(directory).is_relative_to(point) and _mount_point(directory) in point.parents:
        return point
    return None


def _mount_point(directory: Path) -> Path:
    real = _real(directory)
    # Behind a link only another device counts, because systemd's sandbox bind-mounts even a bare target.
    if not lookups.is_symlink(directory) and place_of(real).mounted_here:
        return real
    return next(filter(os.path.ismount, (real, *real.parents)))


def _marker(directory: Path) -> Path:
    return directory.with_name(f"{directory.name}.mounted")


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))
