"""Creates in one directory, and many mounts that share a directory or a lock."""

import os

import pytest

from qunfs.bench.jobs.creates import Creates, Mounts
from qunfs.protocol.model.errors import LocalError
from tests.bench.commands.commands import bench, other, place, result
from tests.bench.fakes import FakeTarget, run_once
from tests.support.programs import needs_fuse

__all__ = ["other", "place"]

QUICK = ("--faults", 0, "--clients", "1,2", "--seconds", 0.2, "--warm-up", 0.05, "--attempts", 1)


@pytest.mark.long
@needs_fuse
def test_creates_by_many_are_compared_with_those_by_one(place):
    records = result("creates", *QUICK, "--in", place)["results"]
    assert [(one["variant"], one["processes"]) for one in records] == [("fuse", 1), ("fuse", 2), *[("direct", 1)] * 2]
    for one, many in (records[:2], records[2:]):
        assert many["speedup"] == pytest.approx(many["ops_per_s"] / one["ops_per_s"], rel=0.001)


@pytest.mark.long
@needs_fuse
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_separate_mounts_share_a_directory_and_a_lock_beside_a_rival(place, other, tmp_path):
    mount = f'disk=echo >>{tmp_path}/mounts && mount --bind {other} "$MOUNTPOINT"'
    rival = ("--rival", f"disk={other}", "--rival-mount", mount)
    records = result("creates", "--separate-mounts", *QUICK, *rival, "--in", place)["results"]
    by_load = {(one["operation"], one["clients"], one["variant"]): one for one in records}
    loads = [("create", 1), ("create", 2), ("lock", 1), ("lock", 2), ("lock-pause", 2)]
    assert by_load.keys() == {(*load, name) for load in loads for name in ("fuse", "disk")}
    assert (tmp_path / "mounts").read_text() == "\n\n"
    for load in loads:
        ours, disk = by_load[*load, "fuse"], by_load[*load, "disk"]
        assert ours["contents"] == "replicated"
        assert ours["share_of_disk"] == pytest.approx(ours["ops_per_s"] / disk["ops_per_s"], rel=0.01)
    for one in records:
        assert 0 < one["fewest_operations"] * one["clients"] <= one["operations"]
        assert one["longest_wait_ms"] * 1001 >= one["latency_us"]["max"]
        # Holders exclude each other for 1 ms each, and pause for 20 ms.
        assert one["ops_per_s"] <= {"lock": 1000, "lock-pause": 2 * 50}.get(one["operation"], one["ops_per_s"])


@pytest.mark.long
@pytest.mark.parametrize("job", [Creates(1, seconds=0.01, warm_up=0), Mounts("1", seconds=0.01, warm_up=0)])
def test_lost_names_give_no_figure(job, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "listdir", lambda _: [])
    with pytest.raises(LocalError, match="lists 0 names"):
        run_once(job, FakeTarget(tmp_path))


@pytest.mark.long
@pytest.mark.parametrize("words", [["--separate-mounts"], ["--rival-mount", "disk=true"]])
def test_a_rival_needs_separate_mounts_and_a_command(other, words):
    assert bench("creates", "--rival", f"disk={other}", *words).returncode == 2
