"""A replica's data directory: who may open it, and whether what lies in it can be trusted.

Beside database and log lie ``owner.lock``, held while a process has the store open, and ``unclean``, which names the
durability and the boot of a run that has not been closed properly, and is called ``clean`` after one that has.  When an
``async`` run was cut off by the machine and not only by the process, what it had answered may be gone, and a replica
that forgets is a malevolent one.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.base.system_errors import process_remedy
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.protocol.replica.startup import HAS_PAST, Outdated, is_unused
from qunfs.protocol.store.versions import Genesis, VersionStore
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, Durability
from qunfs.server.rewriting import remove_leftovers

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
ACCEPTED_LOSS: Final = b"accepted loss"
"""The note of a replica that was started although it may have forgotten what it had answered."""
_REPLACEMENT: Final = b"replacement"
"""The note that says for which replacement of its server the data was begun."""
_ROOM_AGAIN: Final = RESERVE_BYTES * 3 // 4
"""Free space needed before a full disk stops counting as full."""
_LEAST: Final = {Room.ENOUGH: RESERVE_BYTES // 2, Room.SHORT: RESERVE_BYTES // 4, Room.LOW: RESERVE_BYTES // 16}
"""How many bytes there are at least.  A removal takes some 400, so that there can be thousands below each."""


class ReplicaStore(VersionStore):
    """The versions a replica holds, on disk; made by :func:`open_store`."""

    def __init__(self, directory: Path, rows: DiskRows, lock: int, genesis: Genesis) -> None:
        self.checkpoint_s_max = 0.0
        super().__init__(rows, genesis)
        self.checkpoint_s_max = 0.0
        """The longest checkpoint since the store was opened."""
        self.directory = directory
        """Where it was when it was opened."""
        self._disk = rows
        self._lock = lock
        self._room = Room.ENOUGH

    @property
    def disk(self) -> DiskRows:
        """Where the versions are kept."""
        return self._disk

    @property
    def fsyncs(self) -> int:
        """How often something was brought to the disk since the store was opened."""
        return self._disk.fsyncs

    @property
    def checkpoints(self) -> int:
        """How many there have been since the store was opened; room does not become less in between."""
        return self._disk.applied

    def checkpoint(self) -> None:
        began, self.time_ms = time.monotonic(), time.time_ns() // 1_000_000
        super().checkpoint()
        self.checkpoint_s_max = max(self.checkpoint_s_max, time.monotonic() - began)

    def sizes(self) -> dict[str, int]:
        """``bytes_used`` by live pages and the log, and ``bytes_on_disk``.  Raises StorageError."""
        used, on_disk = self._disk.sizes()
        return {"bytes_used": used, "bytes_on_disk": on_disk}

    def room(self) -> Room:
        """What the disk has room for, whoever fills it; takes more where it can be had.  Raises StorageError."""
        left = self._disk.room()
        room = next((room for room, least in _LEAST.items() if left >= least), Room.NONE)
        if self._room is not Room.ENOUGH and left < _ROOM_AGAIN:
            room = max(room, Room.SHORT)
        self._room = room
        return room

    def take_place(self, replacement: bytes) -> None:
        """Have the replica learn first if it follows another; ``replacement`` is its server's in cluster.toml.

        Raises Outdated when the data is that of the server which was replaced: it may have been a liar's.
        """
        if is_unused(self):
            self.set_note(_REPLACEMENT, replacement)
            if replacement or _has_older_beside(self.directory):
                self.set_note(HAS_PAST, b"1")
            self.commit()
        elif replacement and replacement != self.note(_REPLACEMENT):
            raise Outdated("the data is from before this server was replaced")

    def wait_for_room(self, wait: Callable[[], bool]) -> None:
        """Instead of failing on a full disk, try again for as long as this, which may sleep, says True."""
        self._disk.wait_for_room(wait)

    def close(self, clean: bool = True) -> None:
        """Commit everything and note that nothing is lost; unless ``clean``, stop as a killed process would.

        Raises StorageError; a second call does nothing.
        """
        if self._lock < 0:
            return
        try:
            if clean:
                self.checkpoint()
                self._disk.sync()
            self._disk.close()
            if clean:
                _remove_mark(Path(os.readlink(f"/proc/self/fd/{self._lock}")).parent)  # it may have been moved
        finally:
            self._disk.close()
            os.close(self._lock)
            self._lock = -1


def open_store(
    directory: Path,
    genesis: Genesis,
    durability: Durability = "sync",
    accept_loss: bool = False,
    boot_id: Path = BOOT_ID,
) -> ReplicaStore:
    """Open the data directory of a replica, made when missing.

    Raises StorageError when another process has it open, when it was made for another cluster, when it may have lost
    what an ``async`` run answered before the machine went down (unless ``accept_loss``), and when the disk fails.
    """
    lock = _lock(directory)
    rows: DiskRows | None = None
    try:
        boot = _boot(boot_id)
        has_lost = False
        try:
            _refuse_loss(directory, boot)
        except DataLost:
            if not accept_loss:
                raise
            has_lost = True
        remove_leftovers(directory)
        rows = DiskRows(directory, durability, accept_loss)
        store = ReplicaStore(directory, rows, lock, genesis)
        if has_lost:
            store.set_note(ACCEPTED_LOSS, b"1")
            store.commit()
        rows.sync()  # what a killed async run left to the kernel, before its mark goes
        _write_mark(directory, durability, boot)
    except BaseException:
        if rows is not None:
            rows.close()
        os.close(lock)
        raise
    return store


def set_aside(directory: Path) -> Path:
    """Give a data directory that is not to be used any more another name beside it, and say which."""
    for number in range(1, 1_000):
        other = directory.with_name(f"{directory.name}.old{number}")
        if not other.exists():
            directory.rename(other)
            sync_directory(directory.parent)
            return other
    raise StorageError(f"{directory.parent} has too many old data directories: remove some")


def _has_older_beside(directory: Path) -> bool:
    return any(directory.parent.glob(f"{directory.name}.old*"))


def _lock(directory: Path) -> int:
    lock = -1
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        sync_directory(directory.parent)  # or a power cut may take the new directory with all that is to be in it
        lock = os.open(directory / "owner.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if lock >= 0:
            os.close(lock)
        if isinstance(error, BlockingIOError):
            raise StorageError(f"{directory} is in use by another server process: stop that one first") from error
        raise StorageError(f"cannot use {directory} ({error.strerror}): check its owner and the disk") from error
    return lock


def _boot(path: Path) -> str:
    """What tells one boot of this machine from the next; empty where the system does not say."""
    try:
        return path.read_text().strip()
    except OSError as error:
        if process_remedy(error):
            raise
        return ""


def _refuse_loss(directory: Path, boot: str) -> None:
    mark = directory / "unclean"
    try:
        durability, _, marked_boot = mark.read_text().strip().partition(" ")
    except FileNotFoundError:
        return
    except (OSError, ValueError) as error:
        if process_remedy(error):  # which says nothing about the mark
            raise
        durability, marked_boot = "", ""
    if durability == "sync" or (durability == "async" and boot and marked_boot == boot):
        return
    what = "the machine went down while this server ran with --durability async"
    if durability != "async":
        what = f"{mark} cannot be read"
    raise DataLost(
        f"{what}, so {directory} may have lost answered updates: rebuild this server from the others (or start it once "
        "with --accept-loss, to go on with what is there)"
    )


def _write_mark(directory: Path, durability: Durability, boot: str) -> None:
    fresh = directory / "unclean.new"
    try:
        for used in ("clean", "unclean"):  # all is on the disk as yet, and a full one has no room for another file
            with contextlib.suppress(FileNotFoundError):
                (directory / used).replace(fresh)
        file = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            size = os.pwrite(file, f"{durability} {boot}\n".encode(), 0)
            os.ftruncate(file, size)
            os.fsync(file)
        finally:
            os.close(file)
        fresh.replace(directory / "unclean")
        sync_directory(directory)
    except OSError as error:
        raise StorageError(f"cannot write to {directory} ({error}): free space or repair the disk") from error


def _remove_mark(directory: Path) -> None:
    """The marker is renamed and not removed: the disk may be full when it is needed again."""
    try:
        with contextlib.suppress(FileNotFoundError):
            (directory / "unclean").replace(directory / "clean")
        sync_directory(directory)
    except OSError as error:
        raise StorageError(f"cannot write to {directory} ({error}): free space or repair the disk") from error
