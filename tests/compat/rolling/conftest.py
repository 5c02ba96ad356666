import pytest

from tests.compat.rolling import releases


@pytest.fixture(scope="session")
def previous(tmp_path_factory):
    return releases.previous(tmp_path_factory.mktemp("previous"))


@pytest.fixture(scope="session")
def protocol_12(tmp_path_factory):
    return releases.protocol_12(tmp_path_factory.mktemp("protocol-12"))


@pytest.fixture(scope="session")
def protocol_13(tmp_path_factory):
    return releases.protocol_13(tmp_path_factory.mktemp("protocol-13"))


@pytest.fixture(scope="session")
def protocol_14(tmp_path_factory):
    return releases.protocol_14(tmp_path_factory.mktemp("protocol-14"))


@pytest.fixture(scope="session")
def protocol_15(tmp_path_factory):
    return releases.protocol_15(tmp_path_factory.mktemp("protocol-15"))


@pytest.fixture(scope="session")
def successor(tmp_path_factory):
    return releases.successor(tmp_path_factory.mktemp("successor"))
