"""Commands that are given a mount point in place of the cluster's directory."""

import contextlib
import json
import os
import shlex
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from qunfs.cli import cluster_directory, mount_helper
from qunfs.cli.cluster_directory import refuse_mount
from qunfs.cli.command_tree import outline
from qunfs.cli.program import program
from qunfs.cluster import Cluster
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import mounted, running
from tests.support.programs import TIMEOUT_S, done, needs_fuse, said, stopped

pytestmark = [pytest.mark.full, needs_fuse]


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a slow machine from looking like a mount that hangs."""
    monkeypatch.setattr(cluster_directory, "_LOOKUP_SECONDS", TIMEOUT_S)


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("small") / "my cluster", b=0) as made:
        yield made


@pytest.fixture(scope="module")
def mount(small: Cluster) -> Iterator[Path]:
    with mounted(small.directory, small.directory.with_name("my mount"), lazily=True) as mountpoint:
        (mountpoint / "sub").mkdir()
        mountpoint.with_name("link").symlink_to(mountpoint.name)
        yield mountpoint


def advice(made: Cluster) -> str:
    return f"give its cluster's directory instead: {shlex.quote(str(made.directory))}"


def error_of(*words: str) -> str:
    return str(CliRunner().invoke(program(words), words).exception)


def test_every_command_names_the_directory(small: Cluster, mount: Path) -> None:
    for command in outline().walk():
        arguments = [str(mount) if "DIR" in each.heading else [*each.choices, "1"][0] for each in command.arguments]
        if str(mount) in arguments and command.path not in (
            "qunfs init",
            "qunfs bench report",
            "qunfs status",
            "qunfs top",
        ):
            extra = ["--size", "1G"] if command.name == "quota" else []
            error = error_of(*command.path.split()[1:], *arguments, *extra)
            assert error == f"{mount} is a qunfs mount point; {advice(small)}", command.path
    assert advice(small) in error_of("contents", "scrub", str(small.directory), "--from", str(mount))
    for benchmark in ("counter", "compare"):
        assert advice(small) in error_of("bench", benchmark, "--cluster", str(mount))
    assert advice(small) in str(CliRunner().invoke(mount_helper.app, [str(mount), "elsewhere"]).exception)
    assert advice(small) in said("serve", mount, "--server", "0", code=1)  # bypasses the parser


@pytest.mark.parametrize("path", ["my mount/", "link", "link//sub/", "my mount/sub/..", "my mount/missing/name"])
def test_any_path_into_the_mount_is_recognized(small: Cluster, mount: Path, path: str) -> None:
    with contextlib.chdir(mount.parent):
        assert advice(small) in error_of("client", "list", path)


def test_status_and_top_use_the_cluster_of_a_mount(small: Cluster, mount: Path) -> None:
    words = ["status", str(mount / "sub"), "--json"]
    assert json.loads(CliRunner().invoke(program(words), words).stdout)["directory"] == str(small.directory)
    done("top", mount, "-n", "1", "-d", "0.1")


def test_the_current_directory_is_recognized(small: Cluster, mount: Path) -> None:
    with contextlib.chdir(mount / "sub"):
        assert error_of("client", "list") == f". is inside the qunfs mount {mount}; {advice(small)}"


def test_a_cluster_stored_in_a_mount_is_usable(mount: Path) -> None:
    done("init", mount / "inner", "-b", "0", "--clients", "ann")
    words = ["client", "list", str(mount / "inner"), "--json"]
    assert '"ann"' in CliRunner().invoke(program(words), words).stdout


def test_a_mount_that_hangs_does_not_block_the_command(small: Cluster, mount: Path) -> None:
    with stopped(*mounts.daemons_of(mount)):
        assert f"does not answer; {advice(small)}" in said("client", "list", mount / "not cached", code=1)


@pytest.mark.parametrize("option", ["show_source", "rw"])
def test_a_dead_mount_is_recognized(small: Cluster, tmp_path: Path, option: str) -> None:
    with mounted(
        small.directory, tmp_path / "m", "-o", option, "--contents", str(tmp_path / "contents"), lazily=True
    ) as mountpoint:
        (pid,) = mounts.daemons_of(mountpoint)
        os.kill(pid, signal.SIGKILL)
        assert not processes.wait_gone([pid], TIMEOUT_S)
        with pytest.raises(LocalError) as raised:
            refuse_mount(mountpoint)
    assert (advice(small) if option == "show_source" else "its process is gone") in str(raised.value)
