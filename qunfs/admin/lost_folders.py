"""Compare the records of contents folders with this machine's disks, and describe the folders that are lost.

A folder can be examined only on its own machine.  Other machines rely on the loss that a mount there has noted in the
client's index.  client/vfs/folder_registers.py defines the records, their local copies and the index.
"""

import os
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base import lookups
from qunfs.base.concurrency import gather
from qunfs.base.formatting import quoted
from qunfs.base.paths import read_small
from qunfs.base.steps import Do, Step, Steps, note
from qunfs.client.driver.registers import Registers
from qunfs.client.vfs import store_ownership
from qunfs.client.vfs.content_store import KEEP
from qunfs.client.vfs.folder_record import in_thread
from qunfs.client.vfs.folder_registers import FolderRecord, Loss, local_records, read_index, read_record, this_host
from qunfs.cluster import Client, Cluster
from qunfs.upgrade.contents_folder import has_unconverted_data

_LOSSES: Final = {
    Loss.GONE: "is gone",
    Loss.REPLACED: "was replaced by another folder",
    Loss.EMPTIED: "has lost the files in data/",
    Loss.HANDED_OVER: "belongs to another cluster",
}


class KnownFolder(NamedTuple):
    """A contents folder that may hold data.  ``loss`` is None if nothing is known to be wrong with it."""

    store: bytes
    record: FolderRecord
    path: Path
    loss: Loss | None
    is_examined: bool = False

    def __str__(self) -> str:
        return f"{self.record.described(self.path)} {_LOSSES[self.loss] if self.loss else 'may hold files'}"

    def remedy(self) -> Steps:
        """Return the ways to end the report of a loss."""
        return (
            note("mount its disk, or restore it (docs/guides/recovery.md)"),
            note("mount it once with --contents", "it is elsewhere"),
            Step(Do.GIVE_UP_FOLDER, condition="its files are lost for good", argument=quoted(self.path)),
        )

    def is_missing_at(self, cluster: Cluster, path: Path) -> bool:
        """Return whether the folder belongs at a path, and is lost or may be.

        A read-only directory has no local records.  So a container that was made anew, with another host name, cannot
        tell its own folder from that of another container with the same client.
        """
        own = cluster.client_directory(self.record.client)
        may_be_here = self.record.machine == this_host()[1] and os.path.isdir(own) and not os.access(own, os.W_OK)
        may_be_lost = self.loss is not None or (may_be_here and not self.is_examined)
        return may_be_lost and os.path.realpath(self.path) == os.path.realpath(path)


def store_id_of(folder: Path) -> bytes:
    """Return a folder's store id.  Raises OSError, and ValueError if it has none."""
    return uuid.UUID(read_small(folder / "store").decode().partition("\n")[0].strip()).bytes


async def known_folders(registers: Registers, client: Client) -> list[KnownFolder]:
    """Return a client's folders that may hold data.  May raise QunfsError, in a group."""
    cluster = registers.cluster
    index = await read_index(registers, client.name)
    local = await in_thread(local_records, cluster, client.name)

    async def look_up(store: bytes) -> KnownFolder | None:
        record = await read_record(registers, store, client) or local.get(store)
        if record is None or record.client != client.name or not record.may_hold_data:
            return None
        folder = KnownFolder(store, record, Path(record.directory, record.path), index.get(store))
        if _is_here(record, local.get(store)):
            with suppress(OSError):  # It may be another user's.
                folder = await in_thread(_examined, cluster, folder)
        return folder

    return [folder for folder in await gather(look_up, sorted(index.keys() | local.keys())) if folder]


def _is_here(record: FolderRecord, local: FolderRecord | None) -> bool:
    """Return whether a folder is to be looked for on this machine.

    The local copy proves that this directory was the last to use it.  But machines may share the directory, so a folder
    outside it also needs the machine's id.  Without a copy, only the machine's names are left to compare.  A carried
    record belongs to no machine yet, so each one looks.
    """
    if local is not None and local.place == record.place:
        return record.machine == this_host()[1] or not os.path.isabs(record.path)
    return record.is_carried or (record.host, record.machine) == this_host()


def _examined(cluster: Cluster, folder: KnownFolder) -> KnownFolder:
    """Find out where a folder is and whether it is lost.  Raises OSError."""
    # The cluster's directory may have been moved or copied since.  Or this host has several, for different clients.
    present = cluster.directory.resolve() / folder.record.path
    losses = {path: loss_at(cluster, path, folder.store) for path in (present, folder.path)}
    expected = folder.path if store_ownership.is_directory_of(cluster, Path(folder.record.directory)) else present
    path = next((path for path, loss in losses.items() if loss is None), expected)
    return folder._replace(path=path, loss=losses[path], is_examined=True)


def loss_at(cluster: Cluster, folder: Path, store: bytes) -> Loss | None:
    """Return why a path does not lead to a store's data, or None if it does.  Raises OSError."""
    try:
        if store_id_of(folder) != store:
            return Loss.REPLACED
    except FileNotFoundError, NotADirectoryError:
        return Loss.GONE
    except ValueError:
        return Loss.REPLACED
    if store_ownership.is_given_away(cluster, folder):
        return Loss.HANDED_OVER
    return None if lookups.exists(folder / KEEP) or has_unconverted_data(folder) else Loss.EMPTIED
