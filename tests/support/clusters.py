"""Clusters of real processes."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from qunfs import cluster, processes
from qunfs.cluster import Cluster
from tests.support.programs import done


@contextmanager
def running(directory: Path, b: int) -> Iterator[Cluster]:
    """A new cluster whose replicas run."""
    done("init", directory, "-b", str(b))
    made = cluster.load(directory)
    try:
        done("up", directory, "--durability", "async")
        yield made
    finally:
        processes.stop(made, range(made.n))


def status(made: Cluster) -> dict[str, object]:
    told: dict[str, object] = json.loads(done("status", made.directory, "--json"))
    return told
