"""Determine which cluster directory a process belongs to, even after the directory was moved or copied.

A serving process keeps ``DIR/run`` open.  The kernel's path for an open file follows a move, but never a copy.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.open_files import open_files
from qunfs.base.paths import make_folder

_DELETED: Final = " (deleted)"

_held: dict[Path, int] = {}


def hold(run: Path) -> None:
    """Keep a cluster's ``DIR/run`` open until this process exits, so that the process can be matched to its cluster."""
    with contextlib.suppress(OSError):  # On failure, the process is identified by its command line instead.
        make_folder(run)
        _held[run] = os.open(run, os.O_PATH | os.O_DIRECTORY)


def now(run: Path) -> Path:
    """Return the current path of a run directory that may have moved, or ``run`` if this process does not hold it."""
    if run not in _held:
        return run
    return Path(os.readlink(f"/proc/self/fd/{_held[run]}").removesuffix(_DELETED))


def has_moved(run: Path) -> bool:
    """Return whether the run directory that this process holds is at another path now."""
    return run in _held and now(run) != Path(os.path.realpath(run))


def holds(pid: int, run: Path) -> bool | None:
    """Return whether a process's open files tie it to this run directory, or None if they are inconclusive."""
    verdict = None
    inside = os.path.realpath(run.parent) + "/"
    for link, target in open_files(pid):
        with contextlib.suppress(OSError):
            if target.endswith(f"/{run.name}"):
                if os.path.samefile(link, run):
                    return True
                verdict = False
            elif target.endswith(f"/{run.name}{_DELETED}") and not lookups.exists(Path(target).parent):
                return True  # A move to another file system is a copy followed by a delete.
            elif verdict is None and target.startswith(inside):
                verdict = True  # Older releases keep only their data and log files open.
    return verdict


def holds_deleted(pid: int, run: Path) -> bool:
    """Return whether a process holds a run directory that was deleted from this path."""
    deleted = os.path.realpath(run) + _DELETED
    return any(target == deleted for _, target in open_files(pid))
