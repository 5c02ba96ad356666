"""``qunfs bench nfs-server`` at a tiny size, with and without ganesha, and interrupted."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.base.own_code import arguments_of
from qunfs.bench.harness.result_format import complaints
from qunfs.bench.system import processes_of
from qunfs.bench.workloads.nfs_server import launchers
from qunfs.cli import main as program
from qunfs.host import mounts
from tests.support import guest_image
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.long


TIMEOUT_S = 300.0
TINY = ("bench", "nfs-server", "-b", "0", "--files", "16", "--seconds", "0.2", "--warm-up", "0", "--attempts", "1")
COMMAND = (sys.executable, "-m", "qunfs.cli.main", *TINY)


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Path]:
    """Where the cluster goes; nothing may be left of it."""
    made = tmp_path / "place"
    made.mkdir()
    yield made
    assert (list(made.iterdir()), processes_of(made), mounts.mounted_below(made)) == ([], [], [])


@pytest.fixture
def ganesha(monkeypatch: pytest.MonkeyPatch) -> None:
    """The machine's, or the one that scripts/setup has unpacked."""
    for name, value in guest_image.environment().items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("LD_LIBRARY_PATH", f"{guest_image.UNPACKED}/usr/lib/ganesha", prepend=":")
    if remedy := launchers.why_not_ganesha():
        pytest.skip(f"nfs-ganesha cannot run: {remedy}")


@needs_fuse
def test_three_are_compared_in_one_run(ganesha: None, place: Path) -> None:
    command = [*COMMAND, "--clients", "2", "--in", place, "--json", "-"]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert ended.returncode == 0, ended.stderr
    made = json.loads(ended.stdout)
    assert complaints(made) == []
    for operation in ("getattr", "create", "transaction"):
        ours, *others = (one for one in made["results"] if one["operation"] == operation)
        assert [(one["variant"], one["b"]) for one in (ours, *others)] == [("nfs", 0), ("ganesha", None), ("fuse", 0)]
        for other in others:
            share = pytest.approx(ours["ops_per_s"] / other["ops_per_s"], rel=0.01) if other["ops_per_s"] else None
            assert ours[f"share_of_{other['variant']}"] == share


@needs_fuse
def test_without_ganesha_its_column_is_left_out(
    place: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "out.json"
    which = launchers.shutil.which
    monkeypatch.setattr("shutil.which", lambda name: None if name == "ganesha.nfsd" else which(name))
    monkeypatch.setattr(sys, "argv", ["qunfs", *TINY, "--clients", "1", "--in", str(place), "--json", str(file)])
    with pytest.raises(SystemExit) as ended:
        program.main()
    table, said = capfd.readouterr()
    assert not ended.value.code, said
    assert "left out: install the packages nfs-ganesha nfs-ganesha-vfs rpcbind" in said
    assert "fuse" in table
    assert "ganesha" not in table
    records = json.loads(file.read_text())["results"]
    assert [one["variant"] for one in records] == ["nfs", "fuse"] * 3
    for one in records[2:]:  # a client that is alone shares no round trip
        assert not one["operations"] or 0 < one["updates_per_round_trip"] <= 1


@needs_fuse
def test_ganesha_runs_apart_and_ends_with_an_interruption(ganesha: None, place: Path) -> None:
    command = [*COMMAND, "--clients", "1", "--repeat", "100", "--in", place]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as child:
        try:
            assert any("ganesha, getattr" in line for line in child.stderr)
            child.send_signal(signal.SIGSTOP)  # so that ganesha's turn lasts while we look
            (server,) = (pid for pid in processes_of(place) if arguments_of(pid)[:1] == ["ganesha.nfsd"])
            (rpcbind,) = map(int, Path(f"/proc/{server}/task/{server}/children").read_text().split())
            for pid in (server, rpcbind):
                assert not os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net")
                assert not os.path.samefile(f"/proc/{pid}/root/run", "/run")
        finally:
            child.send_signal(signal.SIGINT)
            child.send_signal(signal.SIGCONT)
            _, errors = child.communicate(timeout=TIMEOUT_S)
    assert child.returncode == 130, errors
    assert "Traceback" not in errors
    assert arguments_of(server) == arguments_of(rpcbind) == []
