"""The versioned store on rows on disk, killed at every step: everything committed is there, to the version."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from qunfs.server.disk_rows import DiskRows
from tests.server.small_store import commit_one, number_of, open_small, store_on
from tests.support.kill_points import killed_at

pytestmark = [pytest.mark.full, pytest.mark.pure]  # steps of the log are replaced, which compiled code does not see

COMMITS = 12


def work(directory: Path, durability: str, report: Callable[[int], None] = lambda number: None) -> None:
    rows, store = open_small(directory, durability)
    for number in range(number_of(store) + 1, COMMITS + 1):
        commit_one(store, number)
        report(number)
    store.checkpoint()
    rows.sync()
    rows.close()


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_killed_at_every_step_nothing_reported_is_lost(tmp_path, durability):
    point = 0
    was_killed = True
    while was_killed:
        point += 1
        data = tmp_path / str(point)
        was_killed, reported = killed_at(point, data, durability, work)
        for _ in range(2):
            rows, store = open_small(data, durability)
            assert number_of(store) in (reported, reported + 1)
            rows.close()
        work(data, durability)
        rows, store = open_small(data, durability)
        assert number_of(store) == COMMITS
        rows.close()
        shutil.rmtree(data)
    assert point > 60


def test_killed_at_every_step_of_a_recovery(tmp_path):
    origin = tmp_path / "origin"
    rows = DiskRows(origin, "sync", journal_bytes=8_000)
    store = store_on(rows)
    for number in range(1, 4):
        commit_one(store, number)
    rows.close()
    rows = DiskRows(origin, "sync")
    assert rows.recovered()
    rows.close()
    for point in range(1, 25):
        data = tmp_path / str(point)
        shutil.copytree(origin, data)
        was_killed, reported = killed_at(point, data, "sync", work)
        assert was_killed
        rows, store = open_small(data, "sync")
        assert number_of(store) in (reported or 3, (reported or 3) + 1)
        rows.close()
        shutil.rmtree(data)
