"""``qunfs reload``: have replicas take over a changed cluster.toml."""

from qunfs.cli.options import ClusterDirectory


def reload(directory: ClusterDirectory) -> None:
    """Have this machine's replicas take over cluster.toml.

    They do one after the other, go on with what they are at, and keep the connections of all whose keys are as before.
    Clients that were removed or have other keys are refused from then on.  A replica that cannot take the file over,
    as when it is older than what it has, goes on as before.  Mounts notice by themselves that the file has changed.

    \b
    Example:
      qunfs reload c

    Exit codes: 0 all that run have taken it over, 1 one has not (one line says why) or none runs, 2 wrong usage.
    """
    from qunfs import cluster
    from qunfs.cli.members import take_over
    from qunfs.protocol.model.errors import LocalError

    loaded = cluster.load(directory)
    if not take_over(loaded):
        raise LocalError(f"{loaded.directory}: no replica runs on this machine; those that start read the file anyway")
