"""Refuse or resolve a mount point that was given in place of a cluster's directory."""

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs import cluster
from qunfs.admin.mounts import cluster_of, mount_of
from qunfs.base.formatting import quoted
from qunfs.cli.output import note_typed
from qunfs.host import mount_daemons
from qunfs.host.mount_table import Mount
from qunfs.protocol.model.errors import LocalError

_LOOKUP_SECONDS: Final = 5.0


def refuse_mount(directory: Path) -> None:
    """Raise LocalError, naming the right directory, if ``directory`` is in a qunfs mount and holds no cluster.

    The mount's cluster is not used instead: ``qunfs down m``, typed for ``qunfs umount m``, would stop the servers.
    """
    resolved(directory, takes_mount=False)


def resolved(directory: Path, *, takes_mount: bool) -> Path:
    """Return a cluster's directory, which with ``takes_mount`` may be given as a path in one of its mounts."""
    note_typed(directory)  # Every command passes its cluster's directory through here.
    try:
        mount, place = mount_of(directory, remedy="")
    except LocalError:
        return directory
    if mount.kind != "fuse.qunfs":  # The plain type "fuse" could be any FUSE file system.
        return directory
    has_config = _exists(directory / cluster.FILE_NAME)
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


def _exists(path: Path) -> bool | None:
    """Return whether a path exists, or None if its mount hangs, as it does without a quorum."""
    answers: list[bool] = []
    thread = threading.Thread(target=lambda: answers.append(os.path.exists(path)), daemon=True)
    thread.start()
    thread.join(_LOOKUP_SECONDS)
    return answers[0] if answers else None


def _source_of(mount: Mount) -> Path | None:
    """Return the mount's cluster directory, if that can be found."""
    with suppress(LocalError):
        if (found := cluster_of(mount_daemons.serving(mount))) is not None:
            return found[0].directory
    # With -o show_source, the mount table has the directory's first path even after the mount's process has died.
    return Path(mount.source) if os.path.isabs(mount.source) else None
