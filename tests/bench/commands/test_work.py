"""``qunfs bench work`` on real mounts."""

import json
import os
import subprocess
import sys
from statistics import geometric_mean

import pytest

from qunfs.bench.system import QUNFS
from qunfs.cli import main as program
from tests.bench.commands.commands import bench, result
from tests.bench.commands.commands import other as other
from tests.bench.commands.commands import place as place
from tests.support.programs import needs, needs_fuse

pytestmark = pytest.mark.long


SMALL = ("work", "--reading", "--faults", "0", "--entries", "10", "--attempts", "1")


@needs_fuse
@needs("git", "make", "rsync")
def test_work_is_compared_step_by_step(place):
    ours, passthrough, _ = result("work", *SMALL[2:], "--in", place)["results"]
    assert [part["cold"] for part in ours["parts"]] == [False] * 10 + [True]
    shares = [other["seconds"] / one["seconds"] for one, other in zip(ours["parts"], passthrough["parts"], strict=True)]
    assert [part["share_of_passthrough"] for part in ours["parts"]] == pytest.approx(shares, rel=0.01)
    assert ours["share_of_passthrough"] == pytest.approx(geometric_mean(shares[:-1]), rel=0.01)
    assert ours["latency_is_bound"]


@needs_fuse
def test_six_steps_count_for_the_mean_and_no_open_is_stale(place):
    (one,) = result(*SMALL, "--in", place)["results"]
    assert (one["workload"], one["contents"], one["stale_opens"]) == ("reading", "replicated", 0)
    assert (one["open_round_trips"], one.get("delay_line")) == (None, None)
    assert len(one["parts"]) == 6
    assert one["ops_per_s"] == pytest.approx(geometric_mean(part["ops_per_s"] for part in one["parts"]), rel=0.01)
    assert one["mount_cpu_s"] > 0


@needs_fuse
@needs("fio", "make", "cc")
def test_the_everyday_jobs_report_the_time_for_each_unit(place):
    (one,) = result(*SMALL, "--steps", "everyday", "--in", place)["results"]
    assert (one["workload"], one["contents"]) == ("everyday", "replicated")
    assert [(part["operation"], part["operations"], part["unit"]) for part in one["parts"]] == [
        ("ls-l", 10, "file"),
        ("random-write", 20, "write"),
        ("direct-read", 15, "read"),
        ("append", 40, "write"),
        ("sqlite", 1, "commit"),
        ("create-remove", 10, "file"),
        ("parallel-read", 5, "file"),
        ("make-j4", 1, "file"),
        ("rename-dir", 1, "rename"),
    ]
    each_ms = [1000 * part["seconds"] / part["operations"] for part in one["parts"]]
    assert [part["ms_per_op"] for part in one["parts"]] == pytest.approx(each_ms, rel=0.01)
    assert one["ms_per_op"] == pytest.approx(geometric_mean(each_ms), rel=0.01)


@needs_fuse
@pytest.mark.skipif(os.geteuid() != 0 or not os.path.exists("/dev/net/tun"), reason="needs root and /dev/net/tun")
def test_the_delay_applies_to_us_and_a_rival_is_mounted_behind_it(place, other, tmp_path):
    mount = f'disk=ip -o link >{tmp_path}/links && mount --bind {other} "$MOUNTPOINT"'
    words = (*SMALL, "--delay", "10", "--rival", f"disk={other}", "--rival-mount", mount, "--in", place, "--json", "-")
    apart = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
    words += ("--also", "nodeleg")  # An open under a read lease takes no round trip.
    made = subprocess.run([*apart, *QUNFS, "bench", *words], stdout=subprocess.PIPE, check=True, timeout=300)
    ours, unleased, disk = json.loads(made.stdout)["results"]
    assert unleased["open_round_trips"] >= 1
    assert ours["share_of_disk"] == pytest.approx(ours["ops_per_s"] / disk["ops_per_s"], rel=0.01)
    assert (disk["delay_ms"], disk["delay_line"], disk["stale_opens"], disk["mount_cpu_s"]) == (10, True, 0, None)
    assert "qunfs-" in (tmp_path / "links").read_text()


@pytest.mark.parametrize(("words", "why"), [("--delay 0", "run it as root"), ("--also noctoo", "noctoo")])
def test_lack_of_root_and_a_wrong_mount_option_are_found_before_the_tree_is_made(words, why, monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(sys, "argv", ["qunfs", "bench", *SMALL, *words.split()])
    with pytest.raises(SystemExit) as ended:
        program.main()
    said = capsys.readouterr().err
    assert (ended.value.code, why in said, "generating" in said) == (1, True, False)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("--reading --steps untar", "choose from ls-l"),
        ("--reading --contents local", "leave out --contents"),
        ("--reading --rival a=x", "give --rival-mount a=COMMAND"),
        ("--reading --rival-mount a=x", "the name of a --rival"),
        ("--files 5", "leave out --files"),
        ("--steps rm-all,cold-ls", "nothing for cold-ls"),
    ],
)
def test_mistakes_cost_no_run(words, why, tmp_path):
    ended = bench("work", *words.split(), cwd=tmp_path)
    assert (ended.returncode, why in ended.stderr) == (2, True)
