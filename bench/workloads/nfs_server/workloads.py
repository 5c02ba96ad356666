"""The getattr, create and PostMark workloads that clients run in a shared directory, and the check of their files."""

import itertools
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from hashlib import blake2b
from pathlib import Path
from typing import Final, Protocol

from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.bench.workloads.postmark.postmark_trace import Action, ActionKind
from qunfs.protocol.model.errors import LocalError

_PATTERN_BYTES: Final = 61
"""Length of the pattern that is repeated in each file.  It is prime, so that a misplaced block is detected."""
_SEEDS_APART: Final = 1 << 16
"""Step between one client's successive seeds.  Clients start at consecutive seeds, so no two ever use the same."""


class Directory(Protocol):
    """Access to a directory over NFS or through a mount.  Methods block, and raise LocalError or OSError."""

    def mkdir(self, name: str) -> None: ...
    def enter(self, name: str) -> None: ...
    def create(self, name: str, data: bytes) -> None: ...
    def size(self, name: str) -> int: ...
    def read(self, name: str) -> bytes: ...
    def append(self, name: str, data: bytes) -> None: ...
    def remove(self, name: str) -> None: ...
    def close(self) -> None: ...


def contents(name: str, size: int) -> bytes:
    """Return the expected contents of a file.  For a given name, shorter contents are a prefix of longer ones."""
    return (blake2b(name.encode(), digest_size=_PATTERN_BYTES).digest() * (size // _PATTERN_BYTES + 1))[:size]


class Worker:
    """One client's workload, with the expected sizes of the files that it has created."""

    def __init__(self, directory: Directory, number: int, files: int) -> None:
        self._directory = directory
        self._number = number
        self._files = files
        self.sizes: dict[str, int] = {}
        self.updates = 0
        """Number of creates, writes and removals since :meth:`prepare`.  Each is one update at the replicas."""

    def prepare(self, operation: str) -> Callable[[], None]:
        """Create the files that an operation needs, and return a function that performs the operation once."""
        steps = {"getattr": self._getattrs, "create": self._creates, "transaction": self._transactions}[operation]()
        next(steps)  # Run the setup: each generator yields just before every operation.
        self.updates = 0
        return steps.__next__

    def _getattrs(self) -> Iterator[None]:
        name = str(self._number)
        size = self._number + 1
        self._create(name, size)
        while True:
            yield
            if (reported := self._directory.size(name)) != size:
                raise LocalError(f"file {name} has {size} bytes, but the server reports {reported}")

    def _creates(self) -> Iterator[None]:
        for count in itertools.count():
            yield
            self._create(f"{self._number}-{count}", 0)

    def _transactions(self) -> Iterator[None]:
        # Restart with a new seed whenever PostMark runs out of files.
        for seed in itertools.count(postmark_trace.SEED + self._number, _SEEDS_APART):
            trace = postmark_trace.actions(self._files, sys.maxsize, seed)
            for transaction, actions in itertools.groupby(trace, lambda action: action.transaction):
                if transaction is not None:
                    yield
                for action in actions:
                    self._do(action)

    def _do(self, action: Action) -> None:
        name = f"{self._number}-{action.name}"
        match action.kind:
            case ActionKind.CREATE:
                self._create(name, action.size)
            case ActionKind.READ:
                _require_contents(name, action.size, self._directory.read(name))
            case ActionKind.APPEND:
                self._directory.append(name, contents(name, action.size)[self.sizes[name] :])
                self.sizes[name] = action.size
                self.updates += 1
            case ActionKind.DELETE:
                self._directory.remove(name)
                del self.sizes[name]
                self.updates += 1

    def _create(self, name: str, size: int) -> None:
        self._directory.create(name, contents(name, size))
        self.sizes[name] = size
        self.updates += 2 if size else 1


def check(directory: Path, sizes: Mapping[str, int]) -> None:
    """Raise LocalError unless the directory holds exactly these files, and all written data is intact."""
    if wrong := sizes.keys() ^ os.listdir(directory):
        raise LocalError(f"{directory}: {len(wrong)} names are missing or too many, such as {min(wrong)}")
    for name, size in sizes.items():
        if size:
            _require_contents(name, size, (directory / name).read_bytes())


def _require_contents(name: str, size: int, found: bytes) -> None:
    if found != contents(name, size):
        raise LocalError(f"the {len(found)} bytes of file {name} are not the {size} that were written")
