"""Who may open a data directory, and when what lies in it is not to be trusted."""

import errno
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import pytest

from qunfs.protocol.model.errors import LocalError, StorageError
from qunfs.protocol.model.history import ZERO, ZERO_TIMESTAMP, method
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.startup_state import HAS_PAST
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.disk_rows import DiskRows
from qunfs.server.store import RECOVERY, ReplicaStore, advice_on_old_data, open_store, set_aside
from tests.support import disks
from tests.support.records import barrier_at, history_of, timestamp

pytestmark = pytest.mark.full


GENESIS = {1: {b"mode": b"0755"}}
LT = timestamp(1)
HISTORY = history_of(ZERO, method(LT, (7,), (ZERO_TIMESTAMP,)))

KILLED = """
import os, signal, sys
from pathlib import Path
from tests.server.test_store import GENESIS, fill
from qunfs.server.store import open_store

store = open_store(Path(sys.argv[1]), GENESIS, sys.argv[2])
fill(store)
store.commit()
os.kill(os.getpid(), signal.SIGKILL)
"""


def fill(store: VersionStore) -> None:
    store.add_version(7, LT, ZERO_TIMESTAMP, {b"a": b"1"}, b"done")
    store.set_history(7, HISTORY)


def is_filled(store: ReplicaStore) -> bool:
    return store.history(7) == HISTORY and store.open(7, LT).get(b"a") == b"1" and store.answer(7, LT) == b"done"


def killed(data: Path, durability: str) -> None:
    command = [sys.executable, "-c", KILLED, str(data), durability]
    assert subprocess.run(command, cwd=Path(__file__).parents[2]).returncode == -9


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "servers" / "0" / "data"


@pytest.fixture
def another_boot(tmp_path: Path) -> Path:
    path = tmp_path / "boot_id"
    path.write_text("00000000-0000-0000-0000-000000000000\n")
    return path


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_a_closed_store_opens_again_with_everything(data, durability, another_boot):
    store = open_store(data, GENESIS, durability)
    fill(store)
    store.close()
    store.close()
    store = open_store(data, GENESIS, durability, boot_id=another_boot)
    assert is_filled(store)
    store.close()


def test_a_new_data_directory_is_on_the_disk_with_its_name_in_the_one_above(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or a power cut could take all of it, and what then starts in its place has forgotten what it answered."""
    synced: set[str] = set()
    sync = os.fsync

    def noted(file: int) -> None:
        synced.add(os.readlink(f"/proc/self/fd/{file}"))
        sync(file)

    monkeypatch.setattr(os, "fsync", noted)
    open_store(data, GENESIS).close()
    assert {str(data), str(data.parent)} <= synced


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_a_killed_store_opens_again_with_everything(data, durability):
    killed(data, durability)
    store = open_store(data, GENESIS, durability)
    assert is_filled(store)
    store.close()


def test_a_sync_store_trusts_itself_after_a_reboot(data, another_boot):
    killed(data, "sync")
    store = open_store(data, GENESIS, "async", boot_id=another_boot)
    assert is_filled(store)
    store.close()


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_an_async_store_does_not_trust_itself_after_a_reboot(data, durability, another_boot):
    killed(data, "async")
    for _ in range(2):
        with pytest.raises(StorageError, match=r"rebuild.*--accept-loss"):
            open_store(data, GENESIS, durability, boot_id=another_boot)
    store = open_store(data, GENESIS, durability, accept_loss=True, boot_id=another_boot)
    store.close(clean=False)
    open_store(data, GENESIS, durability, boot_id=another_boot).close()


def test_only_a_start_after_an_unclean_stop_changes_the_recovery_number(data):
    numbers = []
    for clean in (False, True, False, True):
        store = open_store(data, GENESIS)
        numbers.append(store.note(RECOVERY))
        store.close(clean)
    assert [numbers.index(number) for number in numbers] == [0, 1, 1, 3]


def test_a_killed_async_store_is_safe_once_a_sync_one_had_it(data, another_boot):
    killed(data, "async")
    open_store(data, GENESIS, "sync").close(clean=False)
    store = open_store(data, GENESIS, "sync", boot_id=another_boot)
    assert is_filled(store)
    store.close()


@pytest.mark.quick
def test_where_the_system_does_not_tell_its_boots_apart_nothing_is_trusted(data, tmp_path):
    open_store(data, GENESIS, "async", boot_id=tmp_path / "none").close(clean=False)
    with pytest.raises(StorageError, match="--accept-loss"):
        open_store(data, GENESIS, "async", boot_id=tmp_path / "none")


@pytest.mark.parametrize("mark", [b"", b"nonsense", b"\xff\xfe"])
def test_a_damaged_mark_is_not_trusted(data, mark):
    open_store(data, GENESIS, "sync").close(clean=False)
    (data / "unclean").write_bytes(mark)
    with pytest.raises(StorageError, match=r"unclean.*--accept-loss"):
        open_store(data, GENESIS, "sync")
    open_store(data, GENESIS, "sync", accept_loss=True).close()


def test_closing_uncleanly_drops_what_was_not_committed(data):
    store = open_store(data, GENESIS)
    fill(store)
    store.close(clean=False)
    store = open_store(data, GENESIS)
    assert not is_filled(store)
    store.close()


def test_closing_does_not_hide_the_loss_on_a_disk_that_was_mounted_meanwhile(data):
    store = open_store(data, GENESIS)
    with disks.disk(data, "size=64m"):
        open_store(data, GENESIS).close(clean=False)
        (data / "unclean").write_text("async another-boot\n")
        store.close()
        with pytest.raises(StorageError, match="the machine went down"):
            open_store(data, GENESIS)


def test_two_processes_cannot_have_the_same_data(data):
    store = open_store(data, GENESIS)
    with pytest.raises(StorageError, match="in use by another server process"):
        open_store(data, GENESIS)
    script = (
        "import sys; from pathlib import Path; from qunfs.server.store import open_store; "
        "open_store(Path(sys.argv[1]), {})"
    )
    command = [sys.executable, "-c", script, str(data)]
    other = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert "in use by another server process" in other.stderr
    store.close()
    open_store(data, GENESIS).close()


def test_data_of_another_cluster_is_refused_and_let_go_of(data):
    open_store(data, GENESIS).close()
    with pytest.raises(StorageError, match="another genesis"):
        open_store(data, {1: {b"mode": b"0700"}})
    open_store(data, GENESIS).close()


@pytest.mark.quick
def test_a_place_where_nothing_can_be_kept(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match="cannot use"):
        open_store(tmp_path / "file" / "data", GENESIS)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "data.mdb").write_bytes(b"nonsense")
    with pytest.raises(StorageError, match="is damaged"):
        open_store(tmp_path / "data", GENESIS)


def test_a_damaged_log_is_refused_unless_loss_is_accepted(data):
    killed(data, "sync")
    (data / "journal").write_bytes(b"nonsense")
    for _ in range(2):
        with pytest.raises(StorageError, match="rebuild"):
            open_store(data, GENESIS)
    open_store(data, GENESIS, accept_loss=True).close()
    open_store(data, GENESIS).close()


# ---- taking another server's place


def _has_past(directory: Path, replacement: bytes) -> bool:
    """Open a store for a server with this replacement, and use it."""
    store = open_store(directory, {})
    try:
        store.take_place(replacement)
        store.set_history(7, history_of(ZERO, barrier_at(1, 7)))
        store.commit()
        return store.note(HAS_PAST) != b""
    finally:
        store.close()


def test_data_from_before_a_replacement_is_not_used(tmp_path: Path) -> None:
    data = tmp_path / "data"
    assert not _has_past(data, b"")
    for replacement in (b"first", b"second"):
        with pytest.raises(Outdated, match="before this server was replaced"):
            _has_past(data, replacement)
        shutil.rmtree(data)
        assert _has_past(data, replacement)
        assert _has_past(data, replacement), "it is its own from then on"
    assert _has_past(data, b""), "a line that is lost from cluster.toml costs no data"


def test_data_that_was_set_aside_is_a_past(tmp_path: Path) -> None:
    assert not _has_past(tmp_path / "data", b"")
    set_aside(tmp_path / "data")
    assert _has_past(tmp_path / "data", b"")


def test_data_that_an_earlier_release_set_aside_is_a_past(tmp_path: Path) -> None:
    (tmp_path / "data.old1").mkdir()
    assert _has_past(tmp_path / "data", b"")


def _used(data: Path) -> dict[str, bytes]:
    """Leave a killed server's data, with registers and with an update that only the log has.  Return its files."""
    store = open_store(data, GENESIS)
    fill(store)
    store.commit()
    store.close(clean=False)
    DiskRows(data / "registers", "sync", journal_bytes=8192).close()
    return {name: content for name, content in _files(data).items() if name != "owner.lock"}


def _files(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): _digest(path) for path in directory.rglob("*") if path.is_file()}


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.sha256(file.read(1 << 16)).digest()


@pytest.mark.quick
def test_setting_aside_keeps_the_link_and_whatever_else_is_on_the_disk(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    data = tmp_path / "data"
    for name in ("lost+found", "blocks"):
        (disk / name).mkdir(parents=True)
    data.symlink_to(disk)
    for name in ("old1", "old2"):
        files = {path: digest for path, digest in _used(data).items() if not path.startswith("old1/")}
        assert set_aside(data) == data / name
        assert _files(disk / name) == files
    assert data.is_symlink()
    assert sorted(os.listdir(disk)) == ["blocks", "lost+found", "old1", "old2", "owner.lock"]


def test_a_mount_point_is_set_aside_with_advice_that_depends_on_its_space(tmp_path: Path) -> None:
    with disks.disk(tmp_path / "data", "size=64m") as data:
        files = _used(data)
        aside = set_aside(data)
        assert _files(aside) == files
        assert advice_on_old_data(aside).startswith("remove")
        disks.fill(data / "ballast")
        assert advice_on_old_data(aside).startswith("move")


def test_open_data_is_not_set_aside(tmp_path: Path) -> None:
    with closing(open_store(tmp_path, GENESIS)):
        before = os.listdir(tmp_path)
        with pytest.raises(StorageError, match="in use"):
            set_aside(tmp_path)
        assert os.listdir(tmp_path) == before


@pytest.mark.parametrize("act", [set_aside, lambda data: open_store(data, GENESIS)])
def test_a_link_to_a_missing_disk_is_refused_and_nothing_is_created(
    tmp_path: Path, act: Callable[[Path], object]
) -> None:
    (tmp_path / "data").symlink_to(tmp_path / "disk")
    with pytest.raises(LocalError, match="mount its disk"):
        act(tmp_path / "data")
    assert os.listdir(tmp_path) == ["data"]


class _Crash(BaseException):
    """The end of the process."""


def _set_aside_in_steps(data: Path, steps_max: int) -> list[str]:
    """Set data aside, but crash after so many changes and flushes of directories.  Return the steps taken."""
    steps: list[str] = []

    def counted(call: str) -> Callable[..., None]:
        real = getattr(os, call)

        def step(what: Path | int, *more: object) -> None:
            if len(steps) == steps_max:
                raise _Crash
            real(what, *more)
            steps.append(
                f"{call} {(Path(f'/proc/self/fd/{what}').resolve() if call == 'fsync' else Path(str(what))).name}"
            )

        return step

    with pytest.MonkeyPatch.context() as patch, suppress(_Crash):
        for call in ("mkdir", "rename", "fsync"):
            patch.setattr(os, call, counted(call))
        set_aside(data)
    return steps


@pytest.mark.parametrize("resumed_by", ["start", "command"])
def test_setting_aside_survives_a_crash_at_each_step(tmp_path: Path, resumed_by: str) -> None:
    _used(tmp_path / "data")
    steps = _set_aside_in_steps(tmp_path / "data", -1)
    for taken in range(len(steps)):
        files = _used(data := tmp_path / str(taken) / "data")
        _set_aside_in_steps(data, taken)
        if resumed_by == "command":
            set_aside(data)
        elif "mkdir old.part" not in steps[:taken]:
            with closing(open_store(data, GENESIS)) as store:
                assert store.history(7) == HISTORY
            continue
        assert _has_past(data, b""), steps[:taken]
        assert _files(data / "old1") == files
        assert not (data / "old.part").exists()
        assert not (data / "registers").exists()


def test_a_power_cut_cannot_reorder_the_steps_of_setting_aside(tmp_path: Path) -> None:
    _used(tmp_path / "data")
    steps = _set_aside_in_steps(tmp_path / "data", -1)
    assert steps[1:4] == ["mkdir old.part", "fsync data", "rename data.mdb"]
    assert steps[-4:] == ["fsync old.part", "fsync data", "rename old.part", "fsync data"]


@pytest.mark.quick
@pytest.mark.parametrize("unreadable", ["unclean", "boot_id"])
def test_a_lack_of_descriptors_is_no_lost_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unreadable: str
) -> None:
    open_store(tmp_path, {}, "async").close(clean=False)
    read_text = Path.read_text

    def without_descriptor(path: Path) -> str:
        if path.name == unreadable:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return read_text(path)

    monkeypatch.setattr(Path, "read_text", without_descriptor)
    with pytest.raises(OSError, match="Too many open files"):
        open_store(tmp_path, {}, "async")
