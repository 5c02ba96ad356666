"""Checks of a job's fields, and of the files that it has created."""

import math
import os
from pathlib import Path

from qunfs.protocol.model.errors import LocalError


def counts_in(text: str, field: str, most: int) -> list[int]:
    """Parse a field with numbers that spaces separate, and return them sorted.  Raises LocalError."""
    if not text.split() or not all(word.isdecimal() and 1 <= int(word) <= most for word in text.split()):
        raise LocalError(f"{field}={text}: give from 1 to {most}")
    return sorted({*map(int, text.split())})


def require_times(seconds: float, warm_up: float) -> None:
    """Raise LocalError unless these are lengths of a run and its warm-up."""
    if not (0 < seconds < math.inf and 0 <= warm_up < math.inf):
        raise LocalError("give seconds above 0, and a warm_up of 0 or more")


def require_names(directory: Path, created: int) -> None:
    """Raise LocalError unless a directory lists as many names as were created in it."""
    if (listed := len(os.listdir(directory))) != created:
        raise LocalError(f"a directory lists {listed} names after {created} creates")
