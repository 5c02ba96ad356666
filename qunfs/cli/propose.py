"""``qunfs propose``: send this machine's cluster.toml to the servers."""

import typer

from qunfs.cli.options import ClientName, ClusterDirectory
lazy from qunfs.admin.membership_changes import require_newest
lazy from qunfs.cli.config_changes import hand_over, take_over
lazy from qunfs.cluster import load


def propose(directory: ClusterDirectory, client: ClientName = None) -> None:
    """Send cluster.toml to the servers for review.

    Commands that change the file send it by themselves.  Run this for a server that was down then, or after you have
    edited the file and incremented its version.  It needs an admin client's keys.  At each server the file waits for
    "qunfs accept", in place of that client's previous proposal.

    \b
    Example:
      qunfs propose c

    Exit codes: 0 every server has the file, 1 one lacks it (a line says why), 2 wrong usage.
    """
    require_newest(directory)
    cluster = load(directory)
    if not hand_over(cluster, take_over(cluster), client=client):
        raise typer.Exit(1)
