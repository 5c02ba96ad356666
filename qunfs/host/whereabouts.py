"""Which cluster directory a process works in, also after that has been moved or copied.

A process that serves keeps ``DIR/run`` open.  The kernel's name for an open file follows a move, and never a copy.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from qunfs.base.paths import make_folder

_DELETED: Final = " (deleted)"

_held: dict[Path, int] = {}


def hold(run: Path) -> None:
    """Keep a run directory open for as long as this process lives."""
    with contextlib.suppress(OSError):  # it is known by its command line then
        make_folder(run)
        _held[run] = os.open(run, os.O_PATH | os.O_DIRECTORY)


def now(run: Path) -> Path:
    """Where a run directory is by now, as far as this process knows."""
    if run not in _held:
        return run
    return Path(os.readlink(f"/proc/self/fd/{_held[run]}").removesuffix(_DELETED))


def holds(pid: int, run: Path) -> bool | None:
    """Whether a process that a file in a run directory names belongs there; None if its open files do not tell."""
    verdict, inside = None, os.path.realpath(run.parent) + "/"
    for link, target in open_files(pid):
        with contextlib.suppress(OSError):
            if target.endswith(f"/{run.name}"):
                if os.path.samefile(link, run):
                    return True
                verdict = False
            elif target.endswith(f"/{run.name}{_DELETED}") and not Path(target).parent.exists():
                return True  # a move to another file system copies and removes
            elif verdict is None and target.startswith(inside):
                verdict = True  # older releases have only their data and their log open
    return verdict


def open_files(pid: int) -> Iterator[tuple[str, str]]:
    """The links in /proc/PID/fd and what they say; none for a process that is gone or another user's."""
    with contextlib.suppress(OSError), os.scandir(f"/proc/{pid}/fd") as links:
        for link in links:
            with contextlib.suppress(OSError):
                yield link.path, os.readlink(link.path)
