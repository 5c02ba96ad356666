"""``qunfs status``: show the state of replicas and mounts."""

from typing import Annotated

import typer

from qunfs.cli.options import AsJson, ClientName, ClusterDirectory, duration_option, finite
from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)


def status(
    directory: ClusterDirectory,
    client: ClientName = None,
    as_json: AsJson = False,
    check: Annotated[bool, typer.Option("--check", help="Read and write, and give a verdict for monitoring.")] = False,
    timeout: Annotated[
        float, duration_option(min=1.0, callback=finite, metavar="SECONDS", help="How long --check waits for answers.")
    ] = 5.0,
) -> None:
    """Show the state of replicas and mounts.

    It asks every server, and lists each problem with its code and remedy.  A server that does not answer within three
    seconds counts as silent.  A server's keys suffice, but show less than a client's.  If mounts or replicas have
    seen something that speaks against a replica, it says what, since when, and whether that is proof of a lie or may
    have an honest reason.  It shows what each replica holds, and the space that it takes.  With replicated contents it
    also shows the block servers, quotas, the last scrub and the mounts of other machines.  It lists the files in which
    fsck or upkeep on this machine has found a note of lost bytes, as long as they have it.

    \b
    Example:
      qunfs status c
      qunfs status c --json
      qunfs status c --check

    Exit codes: 0 shown, whatever the state; 1 could not be shown (one line says why), 2 wrong usage.
    With --check: 0 healthy, 1 degraded, 2 down, 3 could not be checked.
    """
    from qunfs.cli.status_view import tell_all, tell_verdict

    if check:
        raise typer.Exit(tell_verdict(directory, client, timeout, as_json))
    tell_all(directory, client, as_json)
