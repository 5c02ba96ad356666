from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.apps.mounting import Places, mounted
from tests.support.clusters import SharedCluster

_numbers = count()


@pytest.fixture(scope="session")
def places(shared_cluster: SharedCluster) -> Iterator[Places]:
    """A mount of six replicas, and a plain directory."""
    with mounted(shared_cluster) as made:
        yield made


@pytest.fixture
def m(places: Places) -> Path:
    """A directory of the test's own on the mount."""
    made = places.mount / f"{next(_numbers)}"
    made.mkdir()
    return made


@pytest.fixture
def p(places: Places, m: Path) -> Path:
    """Its counterpart on a plain directory."""
    made = places.plain / m.name
    made.mkdir()
    return made
