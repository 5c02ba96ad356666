"""``qunfs handover``: give a contents folder to another cluster."""

from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer

from qunfs.cli.options import ClusterDirectory
from qunfs.cli.output import say
from qunfs.protocol.model.errors import LocalError


def handover(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="A contents folder that nothing uses now.")],
    directory: ClusterDirectory,
) -> None:
    """Give a contents folder to a cluster that has loaded a dump.

    From then on only that cluster can use the folder, and changes and deletes the files in it.  For a trial, hand over
    a copy.  No cluster has to be up.

    \b
    Example:
      cp -aL c/clients/client-1/contents d/clients/client-1/
      qunfs handover d/clients/client-1/contents d

    Exit codes: 0 handed over, 1 not handed over (one line says why), 2 wrong usage.
    """
    from qunfs import cluster
    from qunfs.host.processes import followed
    from qunfs.vfs import belonging
    from qunfs.vfs.contents import ContentStore, FolderInUse

    loaded, is_link, folder = cluster.load(directory), folder.is_symlink(), followed(folder)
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
    say(f"{folder} belongs to {loaded.directory} now, and no other cluster can use it")


def _require_no_ties(folder: Path) -> None:
    """Raises LocalError for whatever would still reach from the folder to its former cluster."""
    from qunfs.nfsd.locks import monitor_list
    from qunfs.nfsd.locks.table import Quota
    from qunfs.vfs import belonging, journal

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
