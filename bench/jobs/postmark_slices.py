"""Replay PostMark's actions as system calls.  Unlike the program, a replay can pause between transactions."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import ClassVar, Final

from qunfs.base.trees import remove_tree
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.postmark import PostMark, case_of
from qunfs.bench.jobs.postmark_program import require_size
from qunfs.bench.jobs.postmark_trace import Action, ActionKind, endless
from qunfs.bench.measure.job import Job, Run
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Cell, Kind
from qunfs.bench.system import scratch_name
from qunfs.protocol.model.errors import LocalError

_TRANSACTIONS: Final = 6
"""Transactions in a slice.  A fixed number gives all clusters the same work."""
_WARM_UP_TRANSACTIONS: Final = 2
"""Untimed transactions before a slice.  The servers have been idle, and others have filled the processors' caches."""
_BUFFER_BYTES: Final = 4096
"""Size of each read and write.  PostMark uses C stdio, whose buffer has the file system's block size."""


@dataclass
class PostMarkSlices(Job):
    """PostMark's transactions, replayed in time slices.  They give the speeds of the PostMark of the same size."""

    is_sliced: ClassVar[bool] = True

    files: int = PostMark.files
    transactions: int = PostMark.transactions

    @property
    def case(self) -> Case:
        return case_of(self.files, self.transactions)

    def suits(self, cell: Cell) -> bool:
        # On a faster file system, the replay's own time in Python would dominate.
        return cell.kind is Kind.QUNFS and cell.mounts == 1

    def check(self) -> None:
        require_size(self.files, self.transactions)

    @contextmanager
    def start(self, target: Target) -> Iterator[Run]:
        with target.mounted() as (top,):
            directory = top / scratch_name()
            directory.mkdir()
            replay = PostmarkReplay(directory, self.files)
            replay.run(1)

            def run(meter: Meter) -> None:
                replay.run(_WARM_UP_TRANSACTIONS)
                meter.slice(_TRANSACTIONS, replay.run(_TRANSACTIONS))

            yield run
            remove_tree(directory)


class PostmarkReplay:
    """PostMark's endless transactions in a directory.  The very first one creates all the initial files."""

    def __init__(self, directory: Path, files: int) -> None:
        self._directory = directory
        self._transactions = endless(files)
        self._sizes: dict[str, int] = {}

    def run(self, count: int) -> float:
        """Run the next ``count`` transactions, and return their seconds.  Raises LocalError or OSError."""
        actions = [action for transaction in islice(self._transactions, count) for action in transaction]
        # Write random bytes, because block servers do not store all-zero blocks.
        contents = [os.urandom(action.size) for action in actions]
        began = time.monotonic()
        for action, data in zip(actions, contents, strict=True):
            self._perform(action, data)
        return time.monotonic() - began

    def _perform(self, action: Action, data: bytes) -> None:
        path = self._directory / action.name
        if action.kind is ActionKind.DELETE:
            path.unlink()
            del self._sizes[action.name]
        elif action.kind is ActionKind.READ:
            with path.open("rb", buffering=0) as file:
                size = sum(len(file.read(_BUFFER_BYTES)) for _ in range(0, action.size, _BUFFER_BYTES))
            if size < action.size:
                raise LocalError(f"{path} has {size} bytes instead of {action.size}")
        else:
            with path.open("wb" if action.kind is ActionKind.CREATE else "ab", buffering=0) as file:
                for offset in range(self._sizes.get(action.name, 0), action.size, _BUFFER_BYTES):
                    file.write(data[offset : offset + _BUFFER_BYTES])
            self._sizes[action.name] = action.size
