"""Checks of a job's fields, and of the files that it has created."""

import os
from pathlib import Path
from typing import Annotated

from msgspec import Meta

from qunfs.bench.cells.target import Target
from qunfs.bench.rows import Kind
from qunfs.protocol.model.errors import LocalError

# ``compare --job`` refuses a value that is outside the range of its field's type.
Count = Annotated[int, Meta(ge=1, le=10**9)]
Natural = Annotated[int, Meta(ge=0, le=10**9)]
Amount = Annotated[float, Meta(ge=0, le=10**9)]
ClientCount = Annotated[int, Meta(ge=1, le=1024)]
Seconds = Annotated[float, Meta(gt=0, le=3600)]
WarmUp = Annotated[float, Meta(ge=0, le=600)]


def require(condition: object, remedy: str) -> None:
    """Raise LocalError unless a condition holds."""
    if not condition:
        raise LocalError(remedy)


def counts_in(text: str, field: str, most: int) -> list[int]:
    """Parse a field with numbers that spaces separate, and return them sorted.  Raises LocalError."""
    if not text.split() or not all(word.isdecimal() and 1 <= int(word) <= most for word in text.split()):
        raise LocalError(f"{field}={text}: give from 1 to {most}")
    return sorted({*map(int, text.split())})


def require_replicated(target: Target) -> None:
    """Raise LocalError if the contents are local.  Those of a user's cluster are known only once it is in use."""
    if target.cell.kind is Kind.QUNFS and not target.system.cluster.replicates_contents:
        raise LocalError("this job needs replicated contents")


def require_names(directory: Path, created: int) -> None:
    """Raise LocalError unless a directory lists as many names as were created in it."""
    if (listed := len(os.listdir(directory))) != created:
        raise LocalError(f"a directory lists {listed} names after {created} creates")
