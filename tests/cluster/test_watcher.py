"""When a running process reloads cluster.toml, and what it logs."""

import logging
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.cluster import config_updates, watcher
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


@pytest.fixture
def old(tmp_path):
    """Version 1, while the file has version 2."""
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    config_updates.add_client(made.directory, "new")
    return made


def watching(use):
    log = Mock(logging.Logger)
    return watcher.ConfigWatcher("server 0", log, use), log


def test_a_changed_file_is_used(old):
    used = []
    made, _ = watching(used.append)
    assert made.is_due(old)
    assert made.reload(old) is None
    assert [new.version for new in used] == [2]
    assert not made.is_due(used[0])


def test_a_refused_file_is_read_again_later_and_logged_once_when_that_repeats(old, monkeypatch):
    now = 0.0
    monkeypatch.setattr(watcher, "time", SimpleNamespace(monotonic=lambda: now))
    made, log = watching(Mock(side_effect=LocalError("no")))
    for logged in (0, 1, 1):
        assert made.is_due(old)
        assert (made.reload(old), log.error.call_count) == ("no", logged)
        assert not made.is_due(old)
        now += watcher.LOOK_S


def test_each_refusal_of_an_ordered_reload_is_logged(old):
    made, log = watching(Mock(side_effect=LocalError("no")))
    for logged in (1, 2):
        assert (made.reload(old, ordered=True), log.error.call_count) == ("no", logged)
