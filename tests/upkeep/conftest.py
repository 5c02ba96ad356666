from collections.abc import Iterator

import pytest

from qunfs.bench.system import temporary_replicas
from qunfs.health import direct_queries
from tests.upkeep.house import House, User


@pytest.fixture(autouse=True)
def patient_status(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the timeout of ``qunfs status``, which on a busy machine would otherwise omit the registers."""
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 60.0)


@pytest.fixture(scope="package")
def shared() -> Iterator[House]:
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield House(system.cluster)


@pytest.fixture
def house(shared: House) -> House:
    """The shared cluster, emptied of files and blocks."""
    shared.do(User.clear)
    return shared
