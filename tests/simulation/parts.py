"""Long runs in parts: what earlier ones have seen, in a file, so that one document tells of all.

It counts for as long as the protocol and the objects are the code that was run.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import Final

from qunfs.protocol.model.errors import LocalError

ROOT: Final = Path(__file__).parents[2]
JUDGED: Final = ("qunfs/protocol", "qunfs/objects", "qunfs/client/delegation")


@dataclass
class Parts:
    """What was seen so far."""

    code: str
    next_seed: int
    seconds: float = 0.0
    commits: list[str] = field(default_factory=list)
    kinds: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    """Every count of a configuration, mode and workload, by the options that choose them."""


def code() -> str:
    """What tells one state of the judged code from another."""
    state = blake2b(digest_size=8)
    for path in sorted(path for package in JUDGED for path in (ROOT / package).rglob("*.py")):
        state.update(path.name.encode() + b"\0" + path.read_bytes())
    return state.hexdigest()


def read(file: Path, first: int) -> Parts:
    """What a file has; nothing yet, from the first seed on, when there is none.  Raises LocalError."""
    if not file.exists():
        return Parts(code(), first)
    try:
        parts = Parts(**json.loads(file.read_text()))
    except (ValueError, TypeError) as error:
        raise LocalError(f"{file}: not what a run in parts has written: {error}") from error
    if parts.code != code():
        raise LocalError(f"{file}: seen on other code than this: name a new file, and begin again")
    return parts


def write(file: Path, parts: Parts) -> None:
    """Keep it for the next part."""
    file.write_text(json.dumps(asdict(parts), indent=1) + "\n")
