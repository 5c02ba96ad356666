"""Rivals, kinds of contents and delays in the same rounds."""

import time
from statistics import geometric_mean

import pytest
import trio

from qunfs.bench.cells.monitor import observed
from qunfs.client.blocks.client import BlockClient
from tests.bench.commands.commands import bench, other, result
from tests.bench.commands.commands import place as place
from tests.support.clusters import temporary_replicas
from tests.support.programs import needs_fuse

__all__ = ["other"]


pytestmark = pytest.mark.long


SMALL = ("--faults", 0, "--files", 5, "--transactions", 10, "--attempts", 1)


@needs_fuse
def test_work_has_one_mean_over_programs_and_postmark_against_a_rival(place, other):
    steps = ["untar", "git-commit", "rm-all", "postmark"]
    local, replicated, _, _, rival = result(
        "work", *SMALL, "--entries", 10, "--steps", ",".join(steps), "--contents", "local", "--contents", "replicated",
        "--rival", f"disk={other}", "--in", place,
    )["results"]  # fmt: skip
    assert (local["contents"], replicated["contents"], rival["variant"]) == ("local", "replicated", "disk")
    assert [part["operation"] for part in rival["parts"]] == steps
    for name, theirs in (("disk", rival), ("local", local)):
        pairs = zip(replicated["parts"], theirs["parts"], strict=True)
        mean = geometric_mean(baseline["seconds"] / part["seconds"] for part, baseline in pairs)
        assert replicated[f"share_of_{name}"] == pytest.approx(mean, rel=0.01)
    assert rival["foreign_cpu"] == pytest.approx(rival["stolen_cpu"])


@needs_fuse
def test_postmark_compares_delays_and_a_rival(place, other):
    near, far, rival = result(
        "postmark", *SMALL, "--delay", 0, "--delay", 20, "--rival", f"disk={other}", "--in", place
    )["results"]
    assert (near["delay_ms"], far["delay_ms"], rival["rival"]) == (0, 20, True)
    assert far["share_of_least_delay"] == pytest.approx(far["ops_per_s"] / near["ops_per_s"], rel=0.01)
    assert far["share_of_disk"] == pytest.approx(far["ops_per_s"] / rival["ops_per_s"], rel=0.01)


@pytest.mark.parametrize("tcp", ["", "1"])
def test_neither_replica_nor_block_server_answers_before_the_delay(place, monkeypatch, tcp):
    monkeypatch.setenv("QUNFS_TCP", tcp)

    async def ask_block_server():
        blocks = BlockClient(system.cluster, None)
        async with blocks.running():
            await blocks.usage(0)
            began = time.monotonic()
            await blocks.usage(0)
            return time.monotonic() - began

    with temporary_replicas(0, "async", place, contents="replicated", delay_ms=300) as system:
        assert trio.run(ask_block_server) >= 0.3
        with observed(system) as servers:
            servers.ask()
            began = time.monotonic()
            assert None not in servers.ask()
            assert time.monotonic() - began >= 0.3


@pytest.mark.parametrize(
    ("words", "code", "why"),
    [
        ("work --rival nothing", 2, "give a name and a directory"),
        ("work --rival passthrough=x", 2, "is taken"),
        ("postmark --rival a=x --rival a=y", 2, "is taken"),
        ("work --rival a=missing", 1, "name a directory that you can write to"),
        ("creates --rival a=x --rival-mount a=true", 2, "--separate-mounts"),
        ("creates --separate-mounts --rival a=x", 2, "--rival-mount"),
        ("work --delay nan", 2, "is not a duration"),
        ("work --delay 1h", 2, "from 0 to"),
        ("work --files 5", 2, "--files"),
        ("work --steps rm-all,cold-read", 2, "leaves nothing for cold-read"),
        ("postmark --direct --delay 1", 2, "leave out --delay"),
        ("postmark --cluster c --contents local", 2, "leave out --contents"),
        ("counter --cluster c --pbft", 2, "leave out --pbft"),
        ("work --client a", 2, "--client"),
    ],
)
def test_mistakes_cost_no_run(words, code, why, tmp_path):
    ended = bench(*words.split(), cwd=tmp_path)
    assert ended.returncode == code
    assert why in ended.stderr
