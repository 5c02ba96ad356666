"""The version of qunfs. scripts/write-version gets it from git at install or setup, so programs never run git."""

from pathlib import Path
from typing import Final

FILE: Final = Path(__file__).parent.with_name("version.txt")
UNTAGGED: Final = "0.1.1"
"""Base version until a commit has a release tag.  It is above 0.1.0, the version of the first two releases."""
UNKNOWN: Final = "+unknown"
"""Suffix for a version whose position in the git history is unknown."""


def version() -> str:
    """Return the version from ``version.txt``, or a placeholder if that file is missing."""
    try:
        return FILE.read_text("utf-8").strip()
    except FileNotFoundError:
        return UNTAGGED + UNKNOWN
