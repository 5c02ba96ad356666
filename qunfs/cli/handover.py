"""``qunfs handover``: transfer a contents folder (a client's local file data) to another cluster."""

from pathlib import Path
from typing import Annotated

import typer

from qunfs.cli.options import ClusterDirectory
from qunfs.cli.output import say


def handover(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="A contents folder that nothing uses now.")],
    directory: ClusterDirectory,
) -> None:
    """Give a contents folder to a cluster that has loaded a dump.

    Afterwards only that cluster can use the folder, and it will change and delete the files in it.  For a trial, use a
    copy of the folder, which usually needs no handover.  Neither cluster has to be running.

    \b
    Example:
      mv c/clients/client-1/contents d/clients/client-1/
      qunfs handover d/clients/client-1/contents d

    Exit codes: 0 handed over, 1 not handed over (one line says why), 2 wrong usage.
    """
    from qunfs.admin.mounts import hand_over
    from qunfs.cluster import load

    cluster = load(directory)
    folder = hand_over(folder, cluster)
    say(f"{folder} belongs to {cluster.directory} now, and no other cluster can use it")
