from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fake_replicas import made
from tests.support.private_network import site
from tests.system.operations.hosts import Hosts, systemd_hosts

__all__ = ["made", "site"]


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    with systemd_hosts(tmp_path) as made:
        yield made
