"""``qunfs serve``: run one replica."""

import os
import sys
from typing import Annotated

import typer

from qunfs.cli.options import ClusterDirectory, Durability, DurabilityOption, ListenOption, MetricsAddress, listen_on


def serve(
    directory: ClusterDirectory,
    server: Annotated[int, typer.Option("--server", min=0, metavar="I", help="Number of the replica, from 0.")],
    durability: DurabilityOption = Durability.SYNC,
    accept_loss: Annotated[
        bool, typer.Option("--accept-loss", help="Start although a power cut may have undone the newest operations.")
    ] = False,
    listen: ListenOption = None,
    metrics: MetricsAddress = None,
    server_set: Annotated[
        int | None,
        typer.Option("--set", min=1, metavar="N", help="During a resize, its set of servers; needed if both are here."),
    ] = None,
) -> None:
    """Run one replica.

    It stays in the foreground until SIGTERM or Ctrl-C.  This is what "up" starts for each replica, and what to run
    on each machine of a cluster on several.  With replicated contents it also runs the block server.

    SIGHUP has it read cluster.toml again; SIGUSR1 has it log what it is doing.

    \b
    Example:
      qunfs serve c --server 0

    Exit codes: 0 stopped on request, 1 could not start or had to stop (one line says why), 2 wrong usage.
    """
    from qunfs.daemons.serve_process import ServeRequest, be_replica
    from qunfs.host.processes import SERVER_SET

    listen_on(listen)
    if server_set is not None:
        os.environ[SERVER_SET] = str(server_set)
    sys.exit(be_replica(ServeRequest(directory, server, durability.value, accept_loss, metrics)))
