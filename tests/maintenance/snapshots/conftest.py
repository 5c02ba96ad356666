from collections.abc import Iterator
from contextlib import closing

import pytest

from qunfs import cluster
from tests.support.intruder import Servers
from tests.support.snapshot_cluster import SnapshotCluster, running
from tests.support.upkeep_cluster import patient_status

__all__ = ["patient_status"]


@pytest.fixture(scope="module")
def six() -> Iterator[SnapshotCluster]:
    with running(1) as made:
        yield made


@pytest.fixture(scope="module")
def one() -> Iterator[SnapshotCluster]:
    with running(0) as made:
        yield made


@pytest.fixture
def stores(tmp_path) -> Iterator[Servers]:
    """Six in-process block servers, without replicas."""
    with closing(Servers(cluster.create(tmp_path / "c", b=1, contents="replicated"), tmp_path / "stores")) as made:
        yield made


@pytest.fixture
def site(six: SnapshotCluster) -> SnapshotCluster:
    """A running six-server cluster with no files, blocks or snapshots."""
    six.clear()
    return six


@pytest.fixture
def small(one: SnapshotCluster) -> SnapshotCluster:
    """A running one-server cluster with no files, blocks or snapshots."""
    one.clear()
    return one
