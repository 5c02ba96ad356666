"""Check the directory that a command was given: it may be a mount point, or a copy of the cluster's directory."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs import cluster
from qunfs.admin.mounts import cluster_of, mount_of
from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.paths import absolute
from qunfs.cli.output import note_typed
from qunfs.cluster import origin
from qunfs.host import mount_daemons
from qunfs.host.mount_table import Mount
from qunfs.protocol.model.errors import LocalError

_LOOKUP_SECONDS: Final = 5.0


def refuse_mount(directory: Path) -> None:
    """Raise LocalError, naming the right directory, if ``directory`` is in a qunfs mount and holds no cluster.

    The mount's cluster is not used instead: ``qunfs down m``, typed for ``qunfs umount m``, would stop the servers.
    """
    resolved(directory, takes_mount=False)


def refuse_copy(directory: Path) -> None:
    """Raise IsCopy for a copy of a cluster's directory.  Every command that uses servers calls this once, at first."""
    origin.require_original(absolute(directory) / cluster.FILE_NAME)


def resolved(directory: Path, *, takes_mount: bool) -> Path:
    """Return a cluster's directory, which with ``takes_mount`` may be given as a path in one of its mounts."""
    note_typed(directory)  # Every command passes its cluster's directory through here.
    try:
        mount, place = mount_of(directory, remedy="")
    except LocalError:
        return directory
    if mount.kind != "fuse.qunfs":  # The plain type "fuse" could be any FUSE file system.
        return directory
    has_config = lookups.unless_hung(lambda: os.path.exists(directory / cluster.FILE_NAME), _LOOKUP_SECONDS)
    if has_config:  # A cluster's directory may be stored in the mount of another cluster.
        return directory
    if (source := _source_of(mount)) is None:
        advice = "its process is gone or another user's; give the directory that it was mounted from"
    elif takes_mount:
        note_typed(source)  # The commands that remedies suggest need the cluster's directory.
        return source
    else:
        advice = f"give its cluster's directory instead: {quoted(source)}"
    what = f"inside the qunfs mount {mount.point}"
    if place.mounted_here:
        what = "a qunfs mount point"
    state = ", which does not answer" if has_config is None else ""
    raise LocalError(f"{directory} is {what}{state}; {advice}")


def _source_of(mount: Mount) -> Path | None:
    """Return the mount's cluster directory, if that can be found."""
    with suppress(LocalError):
        if (found := cluster_of(mount_daemons.serving(mount))) is not None:
            return found[0].directory
    # With -o show_source, the mount table has the directory's first path even after the mount's process has died.
    return Path(mount.source) if os.path.isabs(mount.source) else None
