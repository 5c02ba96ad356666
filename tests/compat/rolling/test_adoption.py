"""A replica of the previous release vouches for no cluster.toml."""

import pytest

from qunfs import cluster
from qunfs.admin import config_following
from tests.support.client_machines import client_machine

pytestmark = pytest.mark.full


def test_a_client_asks_it_for_no_file_and_logs_the_remedy(previous, tmp_path, monkeypatch, caplog, patient_clients):
    c = tmp_path / "c"
    previous.said("init", c, "-b", 0)
    laptop = client_machine(cluster.load(c), tmp_path / "laptop")
    previous.said("client", "add", c, "carol")
    monkeypatch.delattr(config_following, "fetch")
    previous.said("up", c)
    try:
        assert config_following.ConfigFollower("client-1").latest(laptop) is laptop
    finally:
        previous.said("down", c)
    assert f"qunfs accept {laptop.directory}" in caplog.text
