"""This module gives a contents folder to another cluster."""

from contextlib import closing
from pathlib import Path

from qunfs.cluster import Cluster
from qunfs.host.processes import followed
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs import belonging
from qunfs.vfs.folder import ContentStore, FolderInUse


def hand_over(folder: Path, loaded: Cluster) -> Path:
    """Assign a folder to a cluster, and return the folder's real path.  Raises LocalError."""
    is_link, folder = folder.is_symlink(), followed(folder)
    if is_link:  # what cp -a makes of a folder that is kept on another disk
        raise LocalError(f"that is a link to {folder}, and no copy: make one (cp -aL), or name that folder itself")
    if not (folder / "store").is_file():
        raise LocalError(f"{folder} is no contents folder: name one, such as OLD/clients/NAME/contents")
    try:
        with closing(ContentStore(folder)):
            if not belonging.is_own(loaded, folder):
                belonging.require_no_ties(folder)
            belonging.assign(loaded, folder)
    except FolderInUse as error:
        raise LocalError(f"contents folder {folder} is in use: first end its mount or NFS server") from error
    return folder
