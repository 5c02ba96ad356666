"""The directory of a machine that runs only clients."""

import shutil
from pathlib import Path

from qunfs.cluster import FILE_NAME, Cluster, load


def client_machine(made: Cluster, directory: Path) -> Cluster:
    """Copy the present cluster.toml and the clients' keys to a new directory, and load that."""
    shutil.copytree(made.directory / "clients", directory / "clients")
    shutil.copy(made.directory / FILE_NAME, directory)
    return load(directory)
