"""``FOLDER/refused.N``: an ending mount's word to whoever unmounts it, that N acknowledged updates were not made.

The number is in the name because an empty file can be made on a full disk.
"""

from contextlib import suppress
from pathlib import Path


def leave_refused(folder: Path, count: int) -> None:
    """If there were any."""
    if count:
        with suppress(OSError):  # the log has a line for each
            (folder / f"refused.{count}").touch()


def take_refused(folder: Path) -> int:
    """The number, which is told only once."""
    count = 0
    with suppress(OSError):
        for path in folder.glob("refused.*"):
            if path.suffix[1:].isdecimal():
                count += int(path.suffix[1:])
                path.unlink()
    return count
