"""What programs have tried and were told.  Each writes lines of JSON to a file of its own, which outlasts a kill."""

import json
import math
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Call:
    """Several system calls that belong together, such as open, write and close."""

    name: str
    mount: int
    kind: str
    target: str
    began: float
    ended: float = math.inf
    error: str | None = "killed"
    """None if it was acknowledged.  Otherwise it is in doubt, unless it was ``refused``."""
    caller: str = ""
    """The unusual caller that has made its opens, and what else it can.  The model takes no notice of this."""
    refused: bool = False
    """A write has failed for lack of space, and so must have had no effect."""
    records: list[str] = field(default_factory=list)
    rest: str = ""
    """What it has read, as records.parse gives it."""
    found: str | None = None
    leaves: list[str] = field(default_factory=list)
    """The state of a counter when it was locked, and after each step of the change.  A shape's is its type."""

    tried: list[str] = field(default_factory=list)
    """A claim has tried for these jobs and won its ``records``.  A tally has found these left and those taken."""

    start: int = 0
    end: int = 0
    """The range of a table that it has written or asked for.  A short write has only the part that was accepted."""
    value: int | None = None
    """The byte that it has written throughout that range."""
    runs: list[list[int]] = field(default_factory=list)
    """What it has read from a table: the value and the end of each run of equal bytes."""

    @property
    def done(self) -> float:
        """By when it has surely taken effect."""
        return self.ended if self.error is None else math.inf

    def __str__(self) -> str:
        by = f" by {self.caller}" if self.caller else ""
        return f"{self.kind} {self.name}{by} on mount {self.mount} ({self.error or 'acknowledged'})"


def calls_in(file: Path) -> list[Call]:
    told: dict[str, dict] = {}
    for line in file.read_text().split("\n")[:-1]:
        more = json.loads(line)
        told.setdefault(more["name"], {}).update(more)
    return [Call(**fields) for fields in told.values()]
