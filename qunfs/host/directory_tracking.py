"""Let a daemon follow its cluster's directory when that is moved.

The daemon keeps ``DIR/run`` open.  The kernel's path for an open file follows a move, but never a copy.
Nothing here looks at the first path again, because a mount that waits for this daemon may be there by now.
"""

import contextlib
import os
from pathlib import Path

from qunfs.base.paths import make_folder
from qunfs.host.lock_files import DELETED

_held: dict[Path, tuple[str, str]] = {}
"""Map from each run directory to its link in /proc, and to what that link read at first."""


def hold(run: Path) -> None:
    """Keep a cluster's ``DIR/run`` open until this process exits."""
    with contextlib.suppress(OSError):  # The directory may be read-only.
        make_folder(run)
        link = f"/proc/self/fd/{os.open(run, os.O_PATH | os.O_DIRECTORY)}"
        _held[run] = link, os.readlink(link)


def now(run: Path) -> Path:
    """Return the current path of a run directory that may have moved, or ``run`` if this process does not hold it."""
    return Path(os.readlink(_held[run][0]).removesuffix(DELETED)) if run in _held else run


def has_moved(run: Path) -> bool:
    """Return whether the run directory that this process holds is at another path now."""
    return run in _held and now(run) != Path(_held[run][1])


def is_in_place(run: Path) -> bool:
    """Return whether a run directory was neither moved nor deleted."""
    return run not in _held or os.readlink(_held[run][0]) == _held[run][1]
