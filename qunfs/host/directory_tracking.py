"""Let a daemon follow its cluster's directory when that is moved.

The daemon keeps ``DIR/run`` open.  The kernel's path for an open file follows a move, but never a copy.
"""

import contextlib
import os
from pathlib import Path

from qunfs.base.paths import make_folder
from qunfs.host.lock_files import DELETED

_held: dict[Path, int] = {}


def hold(run: Path) -> None:
    """Keep a cluster's ``DIR/run`` open until this process exits."""
    with contextlib.suppress(OSError):  # The directory may be read-only.
        make_folder(run)
        _held[run] = os.open(run, os.O_PATH | os.O_DIRECTORY)


def now(run: Path) -> Path:
    """Return the current path of a run directory that may have moved, or ``run`` if this process does not hold it."""
    if run not in _held:
        return run
    return Path(os.readlink(f"/proc/self/fd/{_held[run]}").removesuffix(DELETED))


def has_moved(run: Path) -> bool:
    """Return whether the run directory that this process holds is at another path now."""
    return run in _held and now(run) != Path(os.path.realpath(run))


def parent_now(run: Path) -> Path:
    """Return the present path of the cluster's directory.  ``run`` may be a link to somewhere else."""
    return (now(run) if has_moved(run) else run).parent
