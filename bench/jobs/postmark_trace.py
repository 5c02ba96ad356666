"""Generate PostMark's exact sequence of file operations in Python, with the same names and sizes.

PostMark 1.53 uses a Mersenne Twister with the 1998 seeding algorithm.  With the same settings, this module produces the
same actions, as the four counts in any run's report confirm.
"""

import random
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from itertools import groupby
from typing import Final

from qunfs.bench.jobs.postmark_program import Counts, Phase
from qunfs.protocol.model.errors import LocalError

SEED: Final = 42
BYTES_MIN: Final = 500
BYTES_MAX: Final = 10_000
_BIAS: Final = 5
"""Chance out of ten that a transaction reads instead of appending, and that it creates instead of deleting."""
_FILLER: Final = 2 * BYTES_MAX
"""Number of random bytes that PostMark draws at startup as the data for all files."""


class ActionKind(StrEnum):
    """The kinds of file operation that PostMark performs."""

    CREATE = "create"
    READ = "read"
    APPEND = "append"
    DELETE = "delete"


@dataclass(frozen=True, slots=True)
class Action:
    """One file operation.

    ``size`` is the file's size afterwards.  ``transaction`` counts from 0, and is None outside the transaction phase.
    """

    phase: Phase
    kind: ActionKind
    name: str
    size: int
    transaction: int | None = None


def twister(seed: int) -> Callable[[], int]:
    """Return a function that generates PostMark's sequence of 32-bit random numbers for ``seed``."""
    # Fill the 624 words of state as the 1998 algorithm does.  Python's generator is the same Mersenne Twister but seeds
    # differently, so the state is set directly, as (format version, words and position, cached Gaussian).
    state = []
    for _ in range(624):
        high = seed & 0xFFFF0000
        seed = (69069 * seed + 1) & 0xFFFFFFFF
        state.append(high | seed >> 16)
        seed = (69069 * seed + 1) & 0xFFFFFFFF
    generator = random.Random()  # noqa: S311 - reproduces PostMark's generator
    generator.setstate((3, (*state, 624), None))
    return lambda: generator.getrandbits(32)


class _PostmarkFileTable:
    """PostMark's file table, which has twice as many slots as there are initial files."""

    def __init__(self, files: int, seed: int) -> None:
        self._draw = twister(seed)
        for _ in range(_FILLER):
            self._draw()
        self._entries = 2 * files
        self._names = [""] * self._entries
        self._sizes = [0] * self._entries
        """The size of the file in each slot.  0 marks a free slot, because no file is empty."""
        self._next_free = 0
        self._created = 0
        self.live = 0
        """Number of files that currently exist."""

    def below(self, bound: int) -> int:
        """Return the next random number in ``range(bound)``."""
        return self._draw() % bound

    def create(self) -> tuple[str, int] | None:
        """Add a file, and return its name and size, or None if the table is full."""
        entry = self._free_entry()
        if entry is None:
            return None
        self._created += 1
        self.live += 1
        self._names[entry] = str(self._created)
        self._sizes[entry] = BYTES_MIN + self.below(BYTES_MAX - BYTES_MIN)
        return self._names[entry], self._sizes[entry]

    def _free_entry(self) -> int | None:
        entry = self._next_free
        if entry >= self._entries or self._sizes[entry]:
            try:
                entry = self._sizes.index(0)
            except ValueError:
                return None
        self._next_free = entry + 1
        return entry

    def used_entry(self) -> int:
        """Return the index of a randomly chosen slot that holds a file."""
        while True:
            entry = self.below(self._entries)
            if self._sizes[entry]:
                return entry

    def name_and_size(self, entry: int) -> tuple[str, int]:
        """Return the name and size of the file in a slot."""
        return self._names[entry], self._sizes[entry]

    def append(self, entry: int) -> bool:
        """Grow a file by a random amount.  Return False if it already has the maximum size."""
        growth_max = BYTES_MAX - self._sizes[entry]
        if growth_max > 0:
            self._sizes[entry] += self.below(growth_max) + 1
        return growth_max > 0

    def delete(self, entry: int) -> str:
        """Remove the file in a slot, and return its name."""
        self._sizes[entry] = 0
        self.live -= 1
        return self._names[entry]

    def used_entries(self) -> list[int]:
        """Return the indexes of all slots that hold a file."""
        return [entry for entry, size in enumerate(self._sizes) if size]


def actions(files: int, transactions: int, seed: int = SEED) -> Iterator[Action]:
    """Yield all actions of a PostMark run, in order."""
    table = _PostmarkFileTable(files, seed)
    for _ in range(files):
        created = table.create()
        assert created is not None
        yield Action(Phase.CREATION, ActionKind.CREATE, *created)
    for number in range(transactions):
        if not table.live:  # PostMark stops its transactions here with "out of files!".
            break
        yield from _transaction(table, number)
    for entry in table.used_entries():
        yield Action(Phase.DELETION, ActionKind.DELETE, table.delete(entry), 0)


def endless(files: int) -> Iterator[list[Action]]:
    """Yield the creation of all files, then each transaction, and begin again when PostMark runs out of files."""
    while True:
        for _, together in groupby(actions(files, sys.maxsize), lambda action: action.transaction):
            yield list(together)


def _transaction(table: _PostmarkFileTable, number: int) -> Iterator[Action]:
    """Yield one transaction's actions: a read or an append, then a creation or a deletion."""
    is_read = table.below(10) < _BIAS
    entry = table.used_entry()
    if is_read or table.append(entry):
        kind = ActionKind.READ if is_read else ActionKind.APPEND
        yield Action(Phase.TRANSACTIONS, kind, *table.name_and_size(entry), number)
    if table.below(10) < _BIAS:
        created = table.create()
        if created is not None:
            yield Action(Phase.TRANSACTIONS, ActionKind.CREATE, *created, number)
    else:
        yield Action(Phase.TRANSACTIONS, ActionKind.DELETE, table.delete(table.used_entry()), 0, number)


def counts(files: int, transactions: int) -> Counts:
    """Return the counts that PostMark must report.  Raises LocalError if it would run out of files at this size."""
    done = Counter[ActionKind]()
    for action in actions(files, transactions):
        done[action.kind] += 1
    # The trace ended early, because this transaction deleted the last file.
    if action.transaction is not None and action.transaction + 1 < transactions:
        most = action.transaction + 1
        raise LocalError(
            f"PostMark runs out of files after {most:,} transactions if it begins with {files:,}; "
            "give fewer transactions or more files"
        )
    return as_counts(done)


def as_counts(done: Counter[ActionKind]) -> Counts:
    """Return the numbers of actions as PostMark reports them."""
    return Counts(done[ActionKind.CREATE], done[ActionKind.READ], done[ActionKind.APPEND], done[ActionKind.DELETE])
