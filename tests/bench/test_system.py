import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest

from qunfs.bench import system
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError
from tests.support.disks import disk, format_image
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.full


SLEEP = "import time; time.sleep(60)"
IGNORE_TERM = "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print(flush=True); time.sleep(60)"


def test_everything_that_names_the_directory_is_ended_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "STOP_SECONDS_MAX", 0.3)
    directory = tmp_path / "qunfs-1-abc"
    (directory / "deep").mkdir(parents=True)
    mild = subprocess.Popen([sys.executable, "-c", SLEEP, f"--contents={directory}/x"])
    tough = subprocess.Popen([sys.executable, "-c", IGNORE_TERM, str(directory)], stdout=subprocess.PIPE)
    other = subprocess.Popen([sys.executable, "-c", SLEEP, str(tmp_path)])
    assert tough.stdout is not None
    with tough.stdout:
        tough.stdout.readline()
    try:
        system.tear_down(directory)
        assert mild.poll() is not None
        assert tough.poll() is not None
        assert other.poll() is None
        assert not directory.exists()
        system.tear_down(directory)  # again: no harm
    finally:
        for child in (mild, tough, other):
            child.kill()
            child.wait()


def test_a_system_that_cannot_be_set_up_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "SERVE", "no_such_module")

    def fail(*_: object, **__: object) -> None:
        raise LocalError("server 0 did not start")

    monkeypatch.setattr(processes, "start_and_wait", fail)
    steps: list[str] = []
    with pytest.raises(LocalError, match="server 0"), system.temporary_replicas(1, "sync", tmp_path, steps.append):
        pytest.fail("was set up")
    assert list(tmp_path.iterdir()) == []
    assert steps == [
        "making keys and certificates",
        "starting the replicas, 6 of them",
        "unmounting and stopping everything",
    ]


def test_a_place_that_cannot_be_written_to_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with (
        pytest.raises(LocalError, match="Not a directory; choose another place"),
        system.temporary_replicas(0, "sync", tmp_path / "file"),
    ):
        pytest.fail("was set up")


@needs_fuse
def test_unmounting_waits_a_while_for_whoever_looks_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with system.temporary_replicas(0, "async", tmp_path) as made:
        system.mount(made)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=made.mountpoint) as visitor:
            monkeypatch.setattr(system, "IN_USE_SECONDS_MAX", 0.1)
            with pytest.raises(LocalError, match="in use"):
                system.unmount(made)
            monkeypatch.undo()
            threading.Timer(0.5, visitor.terminate).start()
            system.unmount(made)
        assert mounts.filesystem_at(made.mountpoint) is None


@pytest.mark.parametrize("chosen", [False, True])
def test_clusters_go_to_a_disk_unless_the_user_chooses(tmp_path, monkeypatch, chosen):
    with disk(tmp_path / "memory", "size=1m") as memory:
        monkeypatch.setattr(tempfile, "tempdir", str(memory))
        monkeypatch.setenv("TMPDIR", str(memory) * chosen)
        place = system.default_place()
        assert (place == memory, system.storage_of(place)["in_memory"]) == (chosen, chosen)


@pytest.mark.parametrize("has_journal", [True, False])
def test_results_record_whether_the_disk_has_a_journal(tmp_path, has_journal):
    image = tmp_path / "image"
    format_image(image, "ext4", "16M")
    if not has_journal:
        subprocess.run(["tune2fs", "-O", "^has_journal", image], check=True)
    with disk(tmp_path / "disk", "loop", image) as mounted:
        assert system.storage_of(mounted)["has_journal"] is has_journal
    assert system.storage_of(Path("/proc"))["has_journal"] is None


def test_nohup_protects_a_benchmark():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with system.interruptible():
            assert signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
            assert callable(signal.getsignal(signal.SIGTERM))
    finally:
        signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_during_a_cleanup_takes_effect_after_it(number):
    steps = []
    with pytest.raises(system.Interrupted), system.interruptible():  # noqa: PT012
        with system.uninterrupted():
            with system.uninterrupted():
                signal.raise_signal(number)
                signal.raise_signal(number)
            steps.append("cleanup")
        steps.append("next run")
    assert steps == ["cleanup"]
