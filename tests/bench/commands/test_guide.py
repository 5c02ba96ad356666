"""The commands of docs/guides/benchmarking.md and docs/reference/paper.md work as they are printed."""

import csv
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from qunfs.native import ROOT
from tests.bench.commands.commands import result
from tests.support.clusters import mounted, running
from tests.support.programs import needs, needs_fuse

pytestmark = [pytest.mark.long, needs_fuse, needs("postmark")]

GUIDE = (ROOT / "docs/guides/benchmarking.md").read_text()
PAPER = (ROOT / "docs/reference/paper.md").read_text()
SMALL = {
    "counter": "-b 1 --seconds 0.3 --warm-up 0.1",
    "contention": "--seconds 0.3 --warm-up 0.1",
    "nfs": "--count 10",
    "postmark": "-b 0,1 --files 20 --transactions 20",
}


def test_the_examples(tmp_path):
    script = "".join(re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL))
    environment = os.environ | {"HOME": str(tmp_path), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with running(tmp_path / "c", contents="replicated"), mounted(tmp_path / "c", tmp_path / "m"):
        subprocess.run(["sh", "-exc", script], cwd=tmp_path, env=environment, check=True)
    rows = csv.DictReader((tmp_path / "runs.csv").read_text().splitlines())
    assert [row["workload"] for row in rows] == ["command"] * 21 + ["postmark"] * 2
    assert (tmp_path / "bench-results/earlier-1/levels.json").exists()
    assert "</i>1 dead" in (tmp_path / "both.html").read_text()


@pytest.mark.parametrize("command", re.findall(r"\| `qunfs bench (.*)` \|", PAPER))
def test_the_commands_for_the_paper_at_a_small_size(command):
    words = re.sub(r"--faults \S+", "", command).split()
    assert all(one["ops_per_s"] > 0 for one in result(*words, *SMALL[words[0]].split(), "--attempts", 1)["results"])
