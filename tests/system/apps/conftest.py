from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.support.clusters import SharedCluster
from tests.system.apps.mounting import Places, mounted

_numbers = count()


@pytest.fixture(scope="session")
def places(shared_cluster: SharedCluster) -> Iterator[Places]:
    """A mount of the shared six-replica cluster, and a plain directory to compare it with."""
    with mounted(shared_cluster) as made:
        yield made


@pytest.fixture
def m(places: Places) -> Path:
    """A new, empty directory on the mount."""
    made = places.mount / f"{next(_numbers)}"
    made.mkdir()
    return made


@pytest.fixture
def p(places: Places, m: Path) -> Path:
    """A new, empty directory outside the mount, with the same name as ``m``."""
    made = places.plain / m.name
    made.mkdir()
    return made
