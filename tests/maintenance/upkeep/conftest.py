from collections.abc import Iterator

import pytest

from tests.support.clusters import forget_proofs, temporary_replicas
from tests.support.upkeep_cluster import UpkeepCluster, User, patient_status

__all__ = ["patient_status"]


@pytest.fixture(scope="package")
def shared() -> Iterator[UpkeepCluster]:
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield UpkeepCluster(system.cluster)


@pytest.fixture
def house(shared: UpkeepCluster) -> UpkeepCluster:
    """The shared cluster, emptied of files, blocks and proofs."""
    shared.do(User.clear)
    forget_proofs(shared.cluster)
    return shared


@pytest.fixture
def own_house() -> Iterator[UpkeepCluster]:
    """A cluster for a test that dumps it.  The dump's snapshot would keep its blocks in the shared one."""
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield UpkeepCluster(system.cluster)
