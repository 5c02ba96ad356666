"""The record of a replica, a block server or upkeep: how it was started, what it is doing, and how it has ended.

Each is in a locked file (:mod:`.lock_files`), ``DIR/run/NAME.json``, and stays there when the daemon has ended.
``NAME.pid`` beside it is for people and their scripts, as in ``kill $(cat ...)``.
"""

import faulthandler
import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from copy import replace
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from qunfs.base import btrfs, records
from qunfs.base.records import Natural
from qunfs.host import lock_files
from qunfs.host.lock_files import LockFile, State

type _Text = Annotated[str, msgspec.Meta(pattern=r"^[^\x00]*$")]
"""A string that can be an argument or an environment variable."""

_PID_BYTES: Final = 8
"""Length of the largest pid plus a newline."""


class Stage(StrEnum):
    """How far a process has come.  A process that no longer runs, and never reached ENDED, has died of a signal."""

    STARTING = "starting"
    SERVING = "serving"
    ENDED = "ended"
    GIVEN_UP = "given up"


class Cause(StrEnum):
    """Why a replica has stopped.  NEWEST_LOST: its data is usable, but may lack the newest operations."""

    OTHER = ""
    NO_DISK = "no disk"  # Only the records of protocol 18 have this.
    UNREADABLE = "unreadable"
    NEWEST_LOST = "newest lost"


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state that a daemon's latest process has recorded."""

    pid: Natural = 0
    """The id in the process's own pid namespace.  Signals go to the holder of the lock instead."""
    since: float = 0.0
    stage: Stage = Stage.ENDED
    progress: str = ""
    """How far a replica has come with the conversion of its data, while that delays its start."""

    launch: tuple[_Text, ...] = ()
    """The module and the arguments with which a command of qunfs has started it, or () if something else has."""
    options: tuple[_Text, ...] = ()
    """The arguments that a later start should repeat."""
    variables: dict[_Text, _Text] = {}

    version: Natural = 0
    """The version of cluster.toml that it uses."""
    reads: Natural = 0
    """How often it was told to reload that file.  This tells the answer to a reload from the previous one."""
    refused: str | None = None
    """The reason for which it rejected the file that it last read."""
    type_reads: Natural | None = None
    """How often a replica was told to load its user-defined types, or None if it takes no such order."""
    types_refused: str | None = None
    """The reason for which it kept its old code the last time."""
    files_gone: bool = False
    """True while a replica's data exists only in its open files."""

    failure: Cause = Cause.OTHER
    message: str = ""
    """The error that has ended it."""
    deaths: Natural = 0
    """How many processes in a row have died of the signal ``cause`` before this one."""
    cause: str = ""
    boot: str = ""
    oom_kills: Natural = 0
    """How many processes the kernel had killed for lack of memory when this one started."""


class Daemon(NamedTuple):
    """A daemon as others see it."""

    state: State
    record: Record

    @property
    def pid(self) -> int | None:
        """Its process, 0 if that is out of this process's sight, or None if it does not run."""
        return self.state.pid


class _Own:
    """The record of this process, which is at most one daemon."""

    file: LockFile | None = None
    record = Record()
    notes_crashes = False


def read(path: Path) -> Daemon:
    """Return the daemon whose file is ``path``."""
    return parsed(lock_files.look(path))


def parsed(state: State) -> Daemon:
    """Return the daemon with this file.  A missing or damaged record has the defaults."""
    with suppress(records.BadRecord):
        return Daemon(state, records.load(Record, state.line))
    return Daemon(state, Record())


@contextmanager
def claimed(path: Path, *, wait: bool = False, **fields: Any) -> Iterator[None]:
    """Be the daemon of a file within the block.  Raises OSError, which is BlockingIOError if another process is."""
    with closing(LockFile(path, wait=wait)) as file:
        _Own.file = file
        _Own.record = Record(pid=os.getpid(), since=time.time(), stage=Stage.STARTING)
        note(**fields)
        try:
            with _pid_file(path.with_suffix(".pid")):
                yield
        finally:
            if _Own.notes_crashes:
                faulthandler.disable()
            if _Own.record.stage is not Stage.GIVEN_UP:
                note(stage=Stage.ENDED)
            _Own.file = None


def note(**fields: Any) -> None:
    """Change fields of this process's record, if it has one.  A daemon goes on even if its disk takes no writes."""
    if _Own.file is not None:
        _Own.record = replace(_Own.record, **fields)
        with suppress(OSError):
            _Own.file.write(_Own.record)


def note_listening() -> None:
    """Record that this process accepts connections and handles its signals."""
    if _Own.file is not None:
        _Own.file.note_listening()


def note_crashes() -> None:
    """Have the cause and the stacks of a crash written after this process's record."""
    if _Own.file is not None:
        _Own.notes_crashes = True
        faulthandler.enable(_Own.file.descriptor)


def leave(path: Path, record: Record) -> None:
    """Replace the record of a daemon that does not run.  Raises OSError, also if it runs."""
    with closing(LockFile(path)) as file:
        file.write(record)


@contextmanager
def _pid_file(path: Path) -> Iterator[None]:
    """Keep this process's id in a file within the block.  Then blank it, since a full disk would take no new file."""
    with ExitStack() as stack:
        with suppress(OSError):
            size = _PID_BYTES if btrfs.uuid_of(path.parent) is None else btrfs.NOT_INLINE_BYTES
            descriptor = lock_files.open_in_place(path)
            stack.callback(os.close, descriptor)
            stack.callback(_overwrite, descriptor, b"", size)
            _overwrite(descriptor, b"%d" % os.getpid(), size)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)  # Protocol 18 knows upkeep by this.
        yield


def _overwrite(descriptor: int, data: bytes, size: int) -> None:
    with suppress(OSError):
        os.pwrite(descriptor, data.ljust(size, b"\n"), 0)
