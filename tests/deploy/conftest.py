from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deploy.hosts import Hosts, systemd_hosts
from tests.deploy.site import Site, private_site


@pytest.fixture
def site() -> Iterator[Site]:
    with private_site() as made:
        made.add("admin", "10.0.0.2")
        yield made


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    with systemd_hosts(tmp_path) as made:
        yield made
