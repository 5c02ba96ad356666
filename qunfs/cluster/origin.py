"""Tell a copy of a cluster's directory from the original.

A copy has the same addresses and keys, so its clients would use the original's servers, and its servers would answer
the original's clients.  The file ``DIR/origin`` therefore records the directory's inode number and path, and a random
id that its copies inherit.  A directory that differs from its record is a copy if the original can still be found, and
has been moved or restored otherwise.  Bundles have no record.

So a copy goes unnoticed on another machine or in another container, if the user cannot read the original, or if the
original is stopped and has been moved.

The check looks at other directories, which may be on any mount.  So it belongs where a command or the API is given the
cluster.  A running mount must never repeat it, since it could then wait for itself.
"""

import os
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from qunfs.base import lookups, records
from qunfs.base.formatting import quoted
from qunfs.base.open_files import open_files
from qunfs.base.paths import read_small
from qunfs.cluster import keys
from qunfs.protocol.model.errors import LocalError

ORIGIN: Final = "origin"
_LOOK_S: Final = 2.0
"""Time after which another directory counts as unreadable.  Its mount may be waiting for this very command."""


class IsCopy(LocalError):
    """A cluster's directory is a copy, and the original still exists."""


class _Record(msgspec.Struct):
    id: str
    path: Path
    inode: int


class _Directory(NamedTuple):
    """The state of a directory that has a record, as read at one time."""

    path: Path
    status: os.stat_result
    record: _Record
    has_toml: bool

    @property
    def has_recorded_inode(self) -> bool:
        return self.status.st_ino == self.record.inode


def require_original(toml: Path, *, claims: bool = False) -> None:
    """Raise IsCopy if a cluster.toml is in a copy of a directory that still has one.

    A directory that was only renamed, or restored at its old path, gets an updated record.  With ``claims``, so does
    any other that is no copy.  A write error is not fatal.
    """
    own = _look_at(toml)
    if own is None:
        if claims:
            _record(toml.parent, os.urandom(16).hex())
        return

    def look_at(other: Path) -> _Directory | None:
        return lookups.unless_hung(partial(_look_at, other / toml.name), _LOOK_S)

    at_recorded_path = look_at(own.record.path)
    # Compare files and not text, so that access through a bind mount does not count as a move.
    is_at_path = at_recorded_path is not None and os.path.samestat(at_recorded_path.status, own.status)
    if is_at_path and own.has_recorded_inode:
        return
    for other in chain([at_recorded_path], map(look_at, _directories_in_use())):
        if other is not None and _is_source(other, own):
            retire = quoted("mv", other.path / toml.name, other.path / f"{toml.name}.retired")
            raise IsCopy(
                f"{own.path} is a copy of {other.path}, and would act on the same servers; for a trial, load a dump "
                f"into a new cluster; to use it in place of the original: qunfs down {quoted(other.path)} && {retire}"
            )
    # If both path and inode differ, this may be a copy whose original has moved and is stopped.  So keep the record.
    if claims or is_at_path or own.has_recorded_inode:
        _record(own.path, own.record.id)


def _is_source(other: _Directory, own: _Directory) -> bool:
    """Return whether ``other`` is the original of ``own``."""
    if not other.has_toml or not _are_related(other.record, own.record) or os.path.samestat(other.status, own.status):
        return False
    # A renamed original keeps its inode, and so is not mistaken for a copy of whatever was put at its old path.
    return other.has_recorded_inode or not own.has_recorded_inode


def _are_related(one: _Record, other: _Record) -> bool:
    return one.id == other.id


def _directories_in_use() -> set[Path]:
    """Return the directories that may be those of running servers and mounts.  Their records tell which are.

    These processes keep ``DIR/run`` open, which follows a move.  Reading the links in /proc asks no file system.
    """
    pids = [int(process.name) for process in lookups.glob(Path("/proc"), "[0-9]*")]
    return {Path(target).parent for pid in pids for _, target in open_files(pid) if target.endswith("/run")}


def _look_at(toml: Path) -> _Directory | None:
    """Examine the directory of a cluster.toml.  Return None if it has no valid record, or is unreadable."""
    directory = toml.parent
    with suppress(OSError, records.BadRecord):
        record = records.load(_Record, read_small(directory / ORIGIN))
        return _Directory(directory, directory.stat(), record, os.path.exists(toml))
    return None


def _record(directory: Path, id_: str) -> None:
    with suppress(OSError):  # In a container or under systemd, the directory may be read-only.
        new = _Record(id_, Path(os.path.realpath(directory)), directory.stat().st_ino)
        keys.replace(directory / ORIGIN, records.save(new).decode() + "\n", 0o644, writer=os.urandom(4).hex())
