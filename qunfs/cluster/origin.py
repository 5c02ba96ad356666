"""Tell a copy of a cluster's directory from the original.

A copy has the same addresses and keys, so its clients would use the original's servers, and its servers would answer
the original's clients.  The file ``DIR/origin`` therefore records the directory's inode number and path, and a random
id that its copies inherit.  A directory that differs from its record is a copy if the original can still be found, and
has been moved or restored otherwise.  Bundles have no record.
"""

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.open_files import open_files
from qunfs.base.paths import read_small
from qunfs.cluster import keys
from qunfs.protocol.model.errors import LocalError

ORIGIN: Final = "origin"


class IsCopy(LocalError):
    """A cluster's directory is a copy, and the original still exists."""


class _Record(NamedTuple):
    id: str
    path: str
    inode: int


def claim(toml: Path) -> None:
    """Record the directory of a cluster.toml as the original.  Raises IsCopy.  A write error is not fatal."""
    require_original(toml)
    _record(toml.parent)


def require_original(toml: Path) -> None:
    """Raise IsCopy if a cluster.toml is in a copy of a directory that still has one.

    A directory that was only renamed, or restored at its old path, gets an updated record.
    """
    directory = toml.parent
    recorded = _recorded(directory)
    if recorded is None or _is_accurate(recorded, directory):
        return
    for other in chain([Path(recorded.path)], _directories_in_use()):
        if _is_source(other, recorded, directory) and os.path.exists(other / toml.name):
            retire = quoted("mv", other / toml.name, other / f"{toml.name}.retired")
            raise IsCopy(
                f"{directory} is a copy of {other}, and would act on the same servers; for a trial, load a dump into a "
                f"new cluster; to use it in place of the original: qunfs down {quoted(other)} && {retire}"
            )
    # If both path and inode differ, this may be a copy whose original has moved and is stopped.  So keep the record.
    if _is_at_path(recorded, directory) or _has_inode(recorded, directory):
        _record(directory)


def _is_source(other: Path, recorded: _Record, directory: Path) -> bool:
    """Return whether ``other`` is the original of ``directory``, whose record is ``recorded``."""
    theirs = _recorded(other)
    if theirs is None or not _are_related(theirs, recorded) or _are_same(other, directory):
        return False
    # A renamed original keeps its inode, and so is not mistaken for a copy of whatever was put at its old path.
    return _has_inode(theirs, other) or not _has_inode(recorded, directory)


def _are_related(one: _Record, other: _Record) -> bool:
    return one.id == other.id


def _directories_in_use() -> Iterator[Path]:
    """Yield the directories of running servers and mounts.  These keep ``DIR/run`` open, which follows a move."""
    for process in lookups.glob(Path("/proc"), "[0-9]*"):
        with suppress(OSError):
            # A mount must not read cmdline: that waits for a process that is itself waiting for the mount.
            if (process / "exe").readlink().name.startswith("python"):
                targets = [Path(target) for _, target in open_files(int(process.name))]
                yield from (target.parent for target in targets if target.name == "run")


def _is_accurate(record: _Record, directory: Path) -> bool:
    return _is_at_path(record, directory) and _has_inode(record, directory)


def _is_at_path(record: _Record, directory: Path) -> bool:
    """Return whether the recorded path leads to this directory.

    The two are compared as files and not as text, so that access through a bind mount does not count as a move.
    """
    return _are_same(Path(record.path), directory)


def _are_same(one: Path, other: Path) -> bool:
    with suppress(OSError):
        return one.samefile(other)
    return False


def _has_inode(record: _Record, directory: Path) -> bool:
    with suppress(OSError):
        return directory.stat().st_ino == record.inode
    return False


def _recorded(directory: Path) -> _Record | None:
    """Return a directory's record, or None if it is missing or damaged."""
    with suppress(OSError, ValueError, RecursionError):
        match json.loads(read_small(directory / ORIGIN)):
            case {"id": str(id_), "path": str(path), "inode": int(inode)} if "\0" not in path:
                return _Record(id_, os.fsdecode(path.encode(errors="surrogateescape")), inode)
    return None


def _record(directory: Path) -> None:
    old = _recorded(directory)
    if old is not None and _is_accurate(old, directory):
        return
    with suppress(OSError):  # In a container or under systemd, the directory may be read-only.
        path = os.fsencode(os.path.realpath(directory)).decode(errors="surrogateescape")  # The same in every locale.
        new = _Record(old.id if old else os.urandom(16).hex(), path, directory.stat().st_ino)
        keys.replace(directory / ORIGIN, json.dumps(new._asdict()) + "\n", 0o644, writer=os.urandom(4).hex())
