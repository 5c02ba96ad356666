from collections.abc import Iterator

import pytest

from tests.snapshots.site import Site, running
from tests.upkeep.conftest import patient_status

__all__ = ["patient_status"]


@pytest.fixture(scope="module")
def six() -> Iterator[Site]:
    with running(1) as made:
        yield made


@pytest.fixture(scope="module")
def one() -> Iterator[Site]:
    with running(0) as made:
        yield made


@pytest.fixture
def site(six: Site) -> Site:
    """This has six servers, and no files, blocks or snapshots."""
    six.clear()
    return six


@pytest.fixture
def small(one: Site) -> Site:
    """This is the same with one server."""
    one.clear()
    return one
