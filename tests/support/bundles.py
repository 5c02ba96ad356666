"""Bundles, made and unpacked as a user does."""

import subprocess
from pathlib import Path

from qunfs.cluster import Cluster
from tests.support.commands import run_here


def unpacked(archive: Path, directory: Path) -> Path:
    """As the command says that it is to be done."""
    directory.mkdir()
    subprocess.run(["tar", "-xf", archive, "-C", directory], check=True)
    return directory


def bundle_of(made: Cluster, archive: Path, *whom: str) -> Path:
    run_here("bundle", made.directory, *whom, "-o", archive)
    return archive
