"""What this code is called.  scripts/write-version asks git, at each install and set-up, so that no program has to."""

from pathlib import Path
from typing import Final

FILE: Final = Path(__file__).parent.with_name("version.txt")
UNTAGGED: Final = "0.1.1"
"""What commits are counted from until one has a tag: above 0.1.0, as which the first two releases are installed."""
UNKNOWN: Final = "+unknown"
"""Marks a version whose place in the history is not known."""


def version() -> str:
    """The version that was written last."""
    try:
        return FILE.read_text("utf-8").strip()
    except FileNotFoundError:
        return UNTAGGED + UNKNOWN
