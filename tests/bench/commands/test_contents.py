"""``qunfs bench contents`` at a tiny size."""

import json
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

from qunfs.bench.harness.result_format import complaints
from qunfs.bench.report import html_page
from qunfs.bench.system import processes_of
from qunfs.bench.workloads.contents import files, plain
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.long


TINY = ("-b", "0", "--files=5", "--transactions=10", "--file-mib=2", "--repeat=1")


def bench(place: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "qunfs.cli.main", "bench", "contents", *TINY, f"--in={place}", *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
    assert (list(place.glob("qunfs-*")), processes_of(place), mounts.mounted_below(place)) == ([], [], [])
    return ended


@needs_fuse
def test_every_part_is_compared_with_its_baseline(tmp_path: Path) -> None:
    other = tmp_path / "other"
    result = tmp_path / "result.json"
    other.write_text(f'#!/bin/sh\ntouch "$0.ran"\nexec "{sys.executable}" -m qunfs.cli.main "$@"\n')
    other.chmod(0o755)
    parts = "--parts=postmark,write,read,cached,latency,room,memory"
    ended = bench(tmp_path, parts, "--stream-mib=10", f"--against={other}", f"--json={result}")
    assert ended.returncode == 0, ended.stderr
    assert "the benchmark takes up to 0.6 GB" in ended.stderr
    assert other.with_suffix(".ran").exists()
    made = json.loads(result.read_text())
    assert complaints(made) == []
    assert len({one["operation"] for one in made["results"]}) == 11
    for ours, baseline in zip(made["results"][::2], made["results"][1::2], strict=True):
        assert ours["operation"] == baseline["operation"]
        assert ours["ratio"] == pytest.approx(ours["figure"] / baseline["figure"], rel=0.01)
        assert f"{ours['ratio']:,.2f}" in ended.stdout
    assert "plain copies" in html_page.page([made], [])


@pytest.mark.parametrize(
    ("argument", "code", "said"), [("--parts=wirte", 2, "not a part"), (f"--stream-mib={10**12}", 1, "lower --stream")]
)
def test_what_cannot_work_is_refused_at_once(tmp_path: Path, argument: str, code: int, said: str) -> None:
    ended = bench(tmp_path, argument)
    assert ended.returncode == code
    assert said in ended.stderr


def test_the_data_neither_repeats_nor_shrinks() -> None:
    pieces = [*files.noise(2), *files.noise(2)]
    assert len(set(pieces)) == 4
    assert len(zlib.compress(pieces[0])) >= files.MIB


def test_the_baseline_makes_a_true_copy(tmp_path: Path) -> None:
    pieces = list(files.noise(3))
    path = tmp_path / "copy"
    with plain.copier(path, 3 * files.MIB, "sync") as copier:
        plain.store([copier], pieces)
        files.check(path, pieces)
    for wrong in (pieces[:2], pieces[::-1]):
        with pytest.raises(LocalError, match="does not hold"):
            files.check(path, wrong)
