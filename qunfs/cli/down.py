"""``qunfs down``: stop the replicas."""

import shlex

from qunfs.base.words import counted
from qunfs.cli.options import ClusterDirectory
from qunfs.cli.output import say


def down(directory: ClusterDirectory) -> None:
    """Stop a cluster's replicas.

    It stops those of this machine, and the upkeep that "up" has started, and returns when they are gone.  Each replica
    gets SIGTERM and ten seconds to finish, then SIGKILL.  Mounts stay; their operations wait for the replicas.  Those
    with units are stopped by systemd.

    It finds them after DIR has been moved.  A copy of DIR stops nothing of the original.

    \b
    Example:
      qunfs down c

    Exit codes: 0 none runs any more, 1 one could not be stopped, 2 wrong usage.
    """
    from qunfs.admin.servers import stop_upkeep
    from qunfs.cluster import load
    from qunfs.host import mounts, units

    cluster = load(directory)
    stop_upkeep(cluster)
    stopped = units.stop(cluster, range(cluster.n))
    for new in cluster.sets()[1:]:
        say(f"{counted(len(units.stop(new, range(new.n))), 'new replica')} stopped")
    killed = [str(server) for server, needed_kill in stopped.items() if needed_kill]
    say(f"{counted(len(stopped), 'replica')} stopped" + (f"; SIGKILL needed for {', '.join(killed)}" if killed else ""))
    for record in mounts.records(cluster):
        say(f"{record.is_still}; its operations wait until: qunfs up {shlex.quote(str(directory))}")
