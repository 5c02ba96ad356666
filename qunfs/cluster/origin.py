"""Tell a copy of a cluster's directory from the original.

A copy has the same addresses and keys, so its clients would use the original's servers, and its servers would answer
the original's clients.  The file ``DIR/origin`` therefore records the directory's inode number and path.  A directory
that differs from its record is a copy if the original can still be found, and has been moved or restored otherwise.
Bundles have no record.
"""

import json
import os
import shlex
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.open_files import open_files
from qunfs.base.paths import read_small
from qunfs.cluster import keys
from qunfs.protocol.model.errors import LocalError

ORIGIN: Final = "origin"
_TOML_BYTES_MAX: Final = 16 << 20


class IsCopy(LocalError):
    """A cluster's directory is a copy, and the original still exists."""


class _Place(NamedTuple):
    path: str
    inode: int


def claim(toml: Path, identity: bytes) -> None:
    """Record the directory of a cluster.toml as the original.  Raises IsCopy.  A write error is not fatal."""
    require_original(toml, identity)
    _record(toml.parent)


def require_original(toml: Path, identity: bytes) -> None:
    """Raise IsCopy if a cluster.toml is in a copy of a directory that still holds the cluster ``identity``."""
    directory = toml.parent
    recorded = _recorded(directory)
    present = _present(directory)
    if recorded is None or present is None or recorded == present:
        return
    for other in chain([Path(recorded.path)], _directories_in_use()):
        if _is_source(other, recorded, directory) and _names(other / toml.name, identity):
            retire = shlex.join(["mv", str(other / toml.name), str(other / f"{toml.name}.retired")])
            raise IsCopy(
                f"{directory} is a copy of {other}, and would act on the same servers; for a trial, load a dump into a "
                f"new cluster; to use it in place of the original: qunfs down {shlex.quote(str(other))} && {retire}"
            )
    # If both differ, this may be a copy whose original has moved and is stopped, so the evidence must stay.
    if recorded.path == present.path or recorded.inode == present.inode:
        _record(directory)


def _is_source(other: Path, recorded: _Place, directory: Path) -> bool:
    """Return whether ``other`` is the directory that was recorded, or has been restored in its place."""
    with suppress(OSError):
        if other.samefile(directory) or (theirs := _recorded(other)) is None:
            return False
        inode = other.stat().st_ino
        return inode == recorded.inode or theirs == _Place(recorded.path, inode)
    return False


def _names(toml: Path, identity: bytes) -> bool:
    """Return whether a cluster.toml, in UTF-8 or UTF-16, is that of the cluster ``identity``."""
    try:
        return identity.hex().encode() in read_small(toml, _TOML_BYTES_MAX).replace(b"\0", b"").lower()
    except OSError:
        return False


def _directories_in_use() -> Iterator[Path]:
    """Yield the directories of running servers and mounts.  These keep ``DIR/run`` open, which follows a move."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if b"qunfs" in (process / "cmdline").read_bytes():
                targets = [Path(target) for _, target in open_files(int(process.name))]
                yield from (target.parent for target in targets if target.name == "run")


def _present(directory: Path) -> _Place | None:
    try:
        return _Place(os.path.realpath(directory), directory.stat().st_ino)
    except OSError:
        return None


def _recorded(directory: Path) -> _Place | None:
    """Return a directory's record, or None if it is missing or damaged."""
    with suppress(OSError, ValueError, RecursionError):
        match json.loads(read_small(directory / ORIGIN)):
            case {"path": str(path), "inode": int(inode)} if "\0" not in path:
                return _Place(path, inode)
    return None


def _record(directory: Path) -> None:
    present = _present(directory)
    if present is not None and present != _recorded(directory):
        with suppress(OSError):  # In a container or under systemd, the directory may be read-only.
            keys.replace(directory / ORIGIN, json.dumps(present._asdict()) + "\n", 0o644, writer=os.urandom(4).hex())
