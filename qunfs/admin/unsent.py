"""A mount may leave acknowledged updates in its contents folder.  Commands find and report them through this module."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote_to_bytes

from qunfs.base.words import counted
from qunfs.host import mounts
from qunfs.host.processes import followed
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

REFUSED: Final = "updates refused"
"""A mount's counter of this name counts the acknowledged updates that did not take effect as they were."""

_SOURCE: Final = "qunfs:"


def source_naming(contents: Path) -> str:
    """Return a device name for the mount table that tells the contents folder, even after the mount was killed."""
    return _SOURCE + quote(os.fsencode(contents))


def folder_named_at(mountpoint: Path) -> Path | None:
    """Return the contents folder that the mount table has for a mount point."""
    source = mounts.source_at(followed(mountpoint))
    if source is not None and os.path.isabs(source):
        return _folder_on_record(Path(source), followed(mountpoint))
    if source is None or not source.startswith(_SOURCE):
        return None
    return Path(os.fsdecode(unquote_to_bytes(source.removeprefix(_SOURCE))))


def _folder_on_record(directory: Path, mountpoint: Path) -> Path | None:
    """Return a mount's contents folder from its record, for a mount table that names only the cluster's directory."""
    from qunfs import cluster

    try:
        running, killed = mounts.running_and_abandoned(cluster.load(directory))
    except LocalError:  # no reason not to unmount
        return None
    return next((Path(record.contents) for record in running + killed if record.mountpoint == str(mountpoint)), None)


def left_in(folder: Path) -> str | None:
    """Return what to tell the user of a folder that no mount uses, or None if nothing is left there."""
    from qunfs.vfs.journal import NAME, JournalFile

    if not os.path.isfile(folder / NAME):
        return None
    try:
        count = len(JournalFile(folder).backlog().entries)
    except LocalError as error:
        return str(error)
    if not count:
        return None
    return f"{folder} holds {counted(count, 'unsent update')}: mount with it again before this machine restarts"


def last_words(folder: Path) -> str | None:
    """Return what to tell whoever has just ended the mount of a folder, or None if nothing was left or refused."""
    from qunfs.vfs.write_errors import take_refused

    left = left_in(folder)
    if count := take_refused(folder):
        refused = f"{counted(count, 'acknowledged update')} failed or got another name: see the mount's log"
        return refused if left is None else f"{refused}; {left}"
    return left


def complaints(
    loaded: "Cluster", running: Sequence[mounts.MountRecord], killed: Sequence[mounts.MountRecord]
) -> Iterator[str]:
    """Yield a line for each mount with refused updates, and each known folder with updates that nobody is sending."""
    for record in running:
        if refused := int(record.statistics.get(REFUSED, 0)):
            yield f"{record.mountpoint}: replicas refused {counted(refused, 'acknowledged update')}; see its log"
    folders = {followed(loaded.contents_directory(client.name)) for client in loaded.clients}
    folders |= {followed(Path(record.contents)) for record in killed}
    folders -= {followed(Path(record.contents)) for record in running}
    yield from filter(None, map(left_in, sorted(folders)))
