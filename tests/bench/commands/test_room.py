"""``bench room`` at a tiny size."""

import json

import pytest

from tests.bench.commands.commands import bench, place, result
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.long

__all__ = ["place"]


def test_room_is_within_its_floors(place):
    made = result("room", "--files", "1000", "--removed", "2000", "--seconds", "0.5", "--in", place)
    figures = {row["what"]: row["figure"] for row in made["room"]}
    assert 100 < figures["bytes for a live file"] <= 700
    assert 8 < figures["bytes for a buried file"] <= 40
    assert figures["own memory under load, MB"] > 5
    assert made["operations"] > 0


@needs_fuse
def test_room_reports_every_upkeep_command_at_both_sizes(place, tmp_path):
    size = ("-b", "1", "--files", "1000", "--upkeep", "30M", "--tenth")
    ended = bench("room", *size, "--in", place, "--json", tmp_path / "out.json")
    assert (tmp_path / "out.json").exists(), ended.stderr
    small, large = json.loads((tmp_path / "out.json").read_text())["results"]
    assert [(one["files"], one["checked"]) for one in (small, large)] == [(100, True), (1000, True)]
    assert [part["operation"] for part in large["parts"]] == ["snapshot", "scrub", "rebuild", "gc", "fsck"]
    failed = {part["operation"] for part in small["parts"] + large["parts"] if part["exit_code"]}
    assert failed <= {"scrub"}, ended.stderr  # So short a scrub can end while a server is down.
    assert ended.returncode == len(failed)
    for part in large["parts"]:
        assert min(part[name] for name in ("command_s", "servers_s", "memory_mib", "transactions", "fixed_loop_s")) > 0
    assert large["parts"][1]["restarts"] > 0
    assert large["parts"][3]["copies_percent"] >= 100


@pytest.mark.parametrize("words", ["--upkeep 1M", "--tenth", "-b 1 --upkeep much", "-b 1 --files 1 --upkeep 1M"])
def test_room_refuses_wrong_upkeep_options(place, words):
    assert bench("room", *words.split(), "--in", place).returncode == 2
