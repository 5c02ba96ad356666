"""Moves lose nothing, wherever a crash ends them."""

import os
import random
from contextlib import closing, nullcontext
from itertools import count
from pathlib import Path

import pytest

from qunfs.client.vfs.content_file import START, ContentFile, Header
from qunfs.upgrade import file_moves
from qunfs.upgrade.file_moves import Mover

NAME = "1000000000000001"
MTIME = 1_234_567_890_123_456_789
PIECE = 16 * 1024
LARGE = random.Random(1).randbytes(5 * PIECE + 7)


class Crash(BaseException):
    pass


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(file_moves, "_PIECE_BYTES", PIECE)
    monkeypatch.setattr(file_moves, "_STEP_BYTES_MAX", 2 * PIECE)
    monkeypatch.setattr(file_moves, "sync_file_system", lambda _: None)
    monkeypatch.setattr(os, "fsync", lambda _: None)


def move(source, target, header=None, on_copied=lambda _: None):
    """Do what a conversion does with one file, also after a crash."""

    def label(_, new):
        if header is not None:
            with closing(ContentFile(os.dup(new), int(NAME, 16), f"{target}.new")) as contents:
                contents.put(header)

    disk = os.open(source.parent, os.O_RDONLY)
    try:
        mover = Mover(disk, nullcontext(), on_copied, lambda _: None)
        mover.clear([path for path in source.parent.iterdir() if file_moves.LEFTOVER.fullmatch(path.name)])
        if source.exists():
            mover.move(source, target, source.stat().st_size + (START if target.suffix == ".q" else -START), label)
        mover.flush()
    finally:
        os.close(disk)


class Disk:
    """A directory whose power fails at a given change.  Unsynced bytes are then lost, but no truncation is undone."""

    def __init__(self, top, patch, changes):
        self._top = top
        self._left = changes
        self._sync()
        for name in ("pwrite", "ftruncate", "utime", "rename", "replace", "unlink"):
            patch.setattr(os, name, self._counting(getattr(os, name)))
        patch.setattr(file_moves, "sync_file_system", self._counting(lambda _: self._sync()))
        patch.setattr(os, "fsync", self._counting(self._fsync))

    def _counting(self, call):
        def counted(*arguments, **options):
            self._left -= 1
            if self._left < 0:
                raise Crash
            return call(*arguments, **options)

        return counted

    def _sync(self):
        self._names = {path: path.stat().st_ino for path in self._top.iterdir()}
        self._bytes = {inode: path.read_bytes() for path, inode in self._names.items()}

    def _fsync(self, fd):
        self._bytes[os.fstat(fd).st_ino] = Path(f"/proc/self/fd/{fd}").read_bytes()

    def lose_power(self, undoes_renames):
        before = {inode: path for path, inode in self._names.items()}
        for path in list(self._top.iterdir()):
            status = path.stat()
            synced = self._bytes.get(status.st_ino, b"")[: status.st_size]
            if path.read_bytes() != synced:
                path.write_bytes(synced)
            if undoes_renames and status.st_ino in before:
                path.rename(before[status.st_ino])


@pytest.mark.parametrize("crash", ["kill", "power cut", "power cut that undoes renames"])
@pytest.mark.parametrize("data", [b"", b"small", LARGE], ids=len)
@pytest.mark.parametrize("is_back", [False, True])
def test_a_crash_at_any_point_loses_nothing(tmp_path, crash, data, is_back):
    for changes in count():
        (top := tmp_path / str(changes)).mkdir()
        source, target = (top / f"{NAME}.q", top / NAME) if is_back else (top / NAME, top / f"{NAME}.q")
        source.write_bytes(bytes(START * is_back) + data)
        os.utime(source, ns=(MTIME, MTIME))
        with pytest.MonkeyPatch.context() as patch:
            disk = Disk(top, patch, changes)
            try:
                move(source, target)
                break
            except Crash:
                pass
        if crash != "kill":
            disk.lose_power(undoes_renames="renames" in crash)
        move(source, target)
        assert list(top.iterdir()) == [target]
        assert target.read_bytes() == bytes(START * (not is_back)) + data
        assert target.stat().st_mtime_ns == MTIME
    assert changes > 5


def test_a_large_file_is_never_there_twice(tmp_path):
    def measure(_):
        used.append(sum(path.stat().st_blocks * 512 for path in tmp_path.iterdir()))

    used = []
    (tmp_path / NAME).write_bytes(4 * LARGE)
    move(tmp_path / NAME, tmp_path / f"{NAME}.q", on_copied=measure)
    assert max(used) <= 4 * len(LARGE) + 4 * PIECE


def test_holes_stay_and_a_linked_backup_is_not_changed(tmp_path):
    with (tmp_path / NAME).open("wb") as file:
        file.write(LARGE)
        file.seek(1 << 40)
        file.write(LARGE)
    (tmp_path / "backup").hardlink_to(tmp_path / NAME)
    move(tmp_path / NAME, tmp_path / f"{NAME}.q")
    for path, start in ((tmp_path / "backup", 0), (tmp_path / f"{NAME}.q", START)):
        assert path.stat().st_blocks * 512 < 3 * len(LARGE)
        with path.open("rb") as file:
            assert [os.pread(file.fileno(), len(LARGE), start + at) for at in (0, 1 << 40)] == [LARGE, LARGE]


def test_a_source_that_is_restored_after_a_crash_is_not_taken_for_the_rest(tmp_path):
    def crash(_):
        if any(path.stat().st_size < len(LARGE) for path in tmp_path.glob("*.rest")):
            raise Crash

    (tmp_path / NAME).write_bytes(LARGE)
    with pytest.raises(Crash):
        move(tmp_path / NAME, tmp_path / f"{NAME}.q", Header(version=2), crash)
    (tmp_path / NAME).write_bytes(b"older")
    move(tmp_path / NAME, tmp_path / f"{NAME}.q", Header(version=1))
    assert [path.read_bytes()[START:] for path in tmp_path.iterdir()] == [LARGE]


@pytest.mark.parametrize(
    ("present", "restored", "stays"),
    [
        (Header(version=2), Header(version=1), b"present"),
        (Header(version=1), Header(version=2), b"restored"),
        (Header(version=1), Header(version=1), b"restored"),
        (Header(version=1, is_dirty=True), Header(version=1), b"present"),
        (None, Header(), b"restored"),
        (Header(), None, b"present"),
    ],
)
def test_of_two_files_the_later_one_stays(tmp_path, present, restored, stays):
    for data, header in ((b"present", present), (b"restored", restored)):
        (tmp_path / NAME).write_bytes(data)
        move(tmp_path / NAME, tmp_path / f"{NAME}.q", header)
    assert [path.read_bytes()[START:] for path in tmp_path.iterdir()] == [stays]
