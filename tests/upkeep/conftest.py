from collections.abc import Iterator

import pytest

from qunfs.bench.system import temporary_replicas
from tests.upkeep.house import House, User


@pytest.fixture(scope="package")
def shared() -> Iterator[House]:
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield House(system.cluster)


@pytest.fixture
def house(shared: House) -> House:
    """Without files and blocks."""
    shared.do(User.clear)
    return shared
