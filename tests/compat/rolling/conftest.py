import pytest

from tests.compat.rolling import releases


@pytest.fixture(scope="session")
def previous(tmp_path_factory):
    return releases.previous(tmp_path_factory.mktemp("previous"))


@pytest.fixture(scope="session")
def successor(tmp_path_factory):
    return releases.successor(tmp_path_factory.mktemp("successor"))
