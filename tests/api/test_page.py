"""The examples of api.md, as they stand there: each names its file, and says in comments what it prints."""

import re
import subprocess
import sys

import pytest

import qunfs
from qunfs.host import processes
from qunfs.native import ROOT

pytestmark = pytest.mark.full


BLOCKS = re.findall(r"```python\n(.*?)```", (ROOT / "docs/reference/api.md").read_text(), re.DOTALL)
EXAMPLES = {block.partition("\n")[0].removeprefix("# "): block for block in BLOCKS}

MISTAKES = """\
import qunfs
from bank import balance, transfer

async def main(client: qunfs.Client) -> None:
    (await client.call(balance, "alice")).upper()  # attr-defined
    await client.call(transfer, ["alice", "bob"], "one")  # call-overload
    await client.nfs.lookup(qunfs.Credentials(0, 0), qunfs.ROOT, "name")  # arg-type
    qunfs.load_cluster("c").m  # attr-defined
    qunfs.conect  # attr-defined
"""


@pytest.fixture
def folder(tmp_path):
    for name, text in EXAMPLES.items():
        (tmp_path / name).write_text(text)
    yield tmp_path
    if (tmp_path / "c").exists():
        qunfs.stop_cluster(qunfs.load_cluster(tmp_path / "c"))


def test_the_examples_print_what_they_say(folder):
    assert len(EXAMPLES) == len(BLOCKS) > 0
    for name, text in EXAMPLES.items():
        if any(f"from {name.removesuffix('.py')} import" in other for other in BLOCKS):
            continue
        done = subprocess.run([sys.executable, name], cwd=folder, capture_output=True, text=True, timeout=120)
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout.split() == " ".join(re.findall(r"print\(.*  # (.*)", text)).split()
    cluster = qunfs.load_cluster(folder / "c")
    assert not any(processes.replica_pid(cluster, server) for server in range(cluster.n))


def test_a_type_checker_passes_the_examples_and_finds_mistakes(folder):
    (folder / "mistakes.py").write_text(MISTAKES)
    (folder / "every_name.py").write_text("import qunfs\n" + "".join(f"qunfs.{name}\n" for name in qunfs.__all__))
    # in the repository, to share the cache of its own check
    command = [sys.executable, "-m", "mypy", "--strict", *map(str, folder.glob("*.py"))]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    found = re.findall(r"(\w+\.py):(\d+): error: .*\[([\w-]+)\]", done.stdout)
    lines = enumerate(MISTAKES.splitlines(), 1)
    assert found == [("mistakes.py", str(at), line.partition("# ")[2]) for at, line in lines if "#" in line], done
