"""What init and status say about missing snapshots, missing upkeep and full contents folders, and their advice."""

import os
import re
import shlex
import subprocess
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.admin.health import direct_queries
from qunfs.host import mounts
from tests.support import disks
from tests.support.clusters import running, started
from tests.support.commands import here, reported, run_here, told
from tests.support.health_views import OF_NEW_CLUSTERS
from tests.support.programs import QUNFS, eventually, needs_fuse


def remedies(directory):
    return {one["code"]: one["remedy"] for one in told("status", directory)["problem_details"]}


def command_in(text):
    return shlex.split(text.rpartition(": qunfs ")[2])


@pytest.mark.parametrize("contents", ["local", "replicated"])
def test_init_names_the_commands_that_protect_replicated_contents(tmp_path, contents):
    text = here("init", tmp_path / "c", "-b", 0, "--contents", contents)[1]
    found = set(re.findall(r": qunfs (upkeep|snapshot schedule) ", text))
    assert found == ({"upkeep", "snapshot schedule"} if contents == "replicated" else set())


@pytest.mark.full
def test_the_advice_to_a_new_cluster_ends_its_notices(tmp_path, monkeypatch):
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 60.0)
    run_here("init", c := tmp_path / "c", "-b", 0, "--contents", "replicated")
    with started(cluster.load(c), [0]):
        code, report = reported("status", c, "--check", "--timeout", 60)
        assert (code, report["problems"]) == (0, [])
        advice = remedies(c)
        assert advice.keys() == OF_NEW_CLUSTERS
        run_here(*command_in(advice["NO_SNAPSHOTS"]))
        assert command_in(remedies(c)["NO_SNAPSHOTS"])[:2] == ["snapshot", "take"], "the schedule is to stay"
        with subprocess.Popen([*QUNFS, *command_in(advice["UPKEEP_NEVER_RAN"])]) as upkeep:
            try:
                eventually(lambda: not remedies(c))
            finally:
                upkeep.terminate()
        run_here("contents", "gc", c)
        assert not remedies(c), "a job has run, on whichever machine"


@pytest.mark.parametrize(
    ("figures", "is_full"),
    [
        ({}, False),
        ({"f_favail": 0}, True),
        ({"f_bavail": 3}, True),
        ({"f_files": 0, "f_favail": 0}, False),  # btrfs
        ({"f_blocks": 0, "f_bavail": 0}, False),  # ramfs
    ],
)
def test_only_a_file_system_with_a_limit_can_be_full(monkeypatch, figures, is_full):
    roomy = {"f_frsize": 4096, "f_blocks": 9000, "f_bavail": 9000, "f_files": 9, "f_favail": 1}
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(**roomy | figures))
    assert mounts.is_full("/folder") is is_full


@pytest.mark.full
@needs_fuse
def test_a_folder_without_inodes_fails_the_check_until_files_are_removed(tmp_path):
    def check():
        code, report = reported("status", c, "--check", "--timeout", 60)
        return code, [one["code"] for one in report["problem_details"]]

    (m := tmp_path / "m").mkdir()
    with running(c := tmp_path / "c", b=0), disks.disk(tmp_path / "few", "size=40m,nr_inodes=400") as few:
        subprocess.run([*QUNFS, "mount", c, m, "--contents", few / "contents"], check=True)
        try:
            (others := few / "others").mkdir()
            disks.fill_inodes(others)
            eventually(check, (1, ["FOLDER_FULL"]).__eq__)
            assert os.statvfs(m).f_favail == 0
            for path in others.iterdir():
                path.unlink()
            eventually(check, (0, []).__eq__)
            (m / "new").write_bytes(b"fits")
        finally:
            run_here("umount", m)
