"""Today's exit codes, JSON keys and metrics against the records of the releases."""

import pytest

from qunfs.bench.system import temporary_directory
from tests.compat.promise import exceptions, scenario
from tests.compat.promise.records import RELEASES, read
from tests.support.programs import skip_without_fuse

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def today():
    skip_without_fuse()
    with temporary_directory() as place:
        return scenario.run(place)


@pytest.mark.parametrize("release", RELEASES)
def test_a_cluster_shows_all_that_it_did(release: str, today) -> None:
    assert sorted(scenario.breaks(read(release, "scenario"), today)) == exceptions.of(release, exceptions.SCENARIO)
