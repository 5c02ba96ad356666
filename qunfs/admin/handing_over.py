"""Giving a contents folder to another cluster."""

from contextlib import closing
from pathlib import Path

from qunfs.cluster import Cluster
from qunfs.host.processes import followed
from qunfs.nfsd.locks import monitor_list
from qunfs.nfsd.locks.owners import Quota
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs import belonging, journal
from qunfs.vfs.contents import ContentStore, FolderInUse


def hand_over(folder: Path, loaded: Cluster) -> Path:
    """The folder's real path.  Raises LocalError."""
    is_link, folder = folder.is_symlink(), followed(folder)
    if is_link:  # what cp -a makes of a folder that is kept on another disk
        raise LocalError(f"that is a link to {folder}, and no copy: make one (cp -aL), or name that folder itself")
    if not (folder / "store").is_file():
        raise LocalError(f"{folder} is no contents folder: name one, such as OLD/clients/NAME/contents")
    try:
        with closing(ContentStore(folder)):
            if not belonging.is_own(loaded, folder):
                _require_no_ties(folder)
            belonging.assign(loaded, folder)
    except FolderInUse as error:
        raise LocalError(f"contents folder {folder} is in use: first end its mount or NFS server") from error
    return folder


def _require_no_ties(folder: Path) -> None:
    """Raises LocalError for whatever would still reach from the folder to its former cluster."""
    if belonging.shares_files(folder):
        raise LocalError(f"{folder} may share its files with another folder, by links: hand over a copy (cp -aL)")
    if journal.JournalFile(folder).backlog().entries:
        raise LocalError(
            f"{folder} holds unsent updates of its cluster: mount it there once and take a new dump, "
            f"or remove {folder / journal.NAME} to do without them"
        )
    if monitor_list.MonitorList(folder, Quota("hosts", 0, 0)).hosts:
        raise LocalError(
            f"{folder} lists NFS clients that hold locks in its cluster, and a new server would have them reclaim "
            f"those: unmount them first, or, in a copy, remove {folder / monitor_list.FILE_NAME}"
        )
