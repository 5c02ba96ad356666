"""The daemons of the previous release lock no record, and are known by the files that they keep open."""

import json
import subprocess

import pytest

from qunfs import cluster
from qunfs.base.own_code import arguments_of
from qunfs.host import deaths, mounts, processes, serve_options
from qunfs.host.daemon_records import Cause
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import eventually


@pytest.fixture
def made(tmp_path):
    """A cluster with the files that d1668c99 leaves when its replica has crashed."""
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    made.run_directory.mkdir(exist_ok=True)
    life = '{"pid": 7, "since": 1.5, "stage": "serving", "deaths": 0, "cause": "", "boot": "b", "oom_kills": 0}'
    options = '{"options": ["--durability", "async"], "variables": {}, "failure": "no disk", "message": "m"}'
    (made.run_directory / "server-0.life").write_text(f"{life:255}\nFatal Python error: Bus error\n")
    (made.run_directory / "options-0.json").write_text(options)
    (made.run_directory / "server-0.json").write_text('{"pid": 7, "reads": 2, "version": 3, "refused": null}')
    return made


def test_its_three_files_are_one_record_until_this_release_replaces_them(made):
    found = processes.replica(made, 0)
    assert (found.pid, found.record.failure, found.record.reads) == (None, Cause.NO_DISK, 2)
    assert deaths.death_of(found).cause == "Bus error"
    assert serve_options.adopt(made, 0) == ["--durability", "async"]
    with processes.registered(made, 0) as last:
        assert last == found
    assert sorted(path.name for path in made.run_directory.iterdir()) == ["server-0.json", "server-0.pid"]
    assert processes.replica(made, 0).record.failure is Cause.OTHER


@pytest.mark.parametrize(("kept_open", "runs"), [("server-0.life", True), ("options-0.json", False)])
def test_a_replica_runs_if_its_process_has_its_file_open(made, kept_open, runs):
    with (made.run_directory / kept_open).open() as file, subprocess.Popen(["sleep", "600"], stdin=file) as child:
        try:
            eventually(lambda: arguments_of(child.pid))
            (made.run_directory / "server-0.pid").write_text(f"{child.pid}\n")
            if runs:
                with pytest.raises(LocalError), processes.registered(made, 0):
                    pass
            assert list(processes.stop(made, [0])) == [0] * runs
            assert (child.poll() is not None) == runs
        finally:
            child.kill()


def test_a_mount_runs_if_its_process_has_the_directory_open(made):
    script = 'exec 3<"$0"; echo; read line'
    with subprocess.Popen(["sh", "-c", script, made.run_directory], stdin=-1, stdout=-1) as child:
        child.stdout.readline()
        record = {"pid": child.pid, "mountpoint": "/m", "client": "c", "contents": "", "log": "", "since": 1}
        (made.run_directory / f"mount-{child.pid}.json").write_text(json.dumps(record))
        assert [one.pid for one in mounts.records(made)] == [child.pid]
        child.communicate(b"\n")
    assert mounts.records(made) == []
