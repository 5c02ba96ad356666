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
from itertools import count, filterfalse, groupby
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


def actions(files: int, transactions: int) -> Iterator[Action]:
    """Yield all actions of a PostMark run, in order."""
    draw = twister(SEED)
    for _ in range(_FILLER):
        draw()
    slots = 2 * files
    table: dict[int, tuple[str, int]] = {}  # The name and size of the file in each used slot.
    names = map(str, count(1))
    following = 0

    def create() -> tuple[str, int]:
        nonlocal following
        is_free = following < slots and following not in table
        slot = following if is_free else next(filterfalse(table.__contains__, range(slots)))
        following = slot + 1
        table[slot] = next(names), BYTES_MIN + draw() % (BYTES_MAX - BYTES_MIN)
        return table[slot]

    def used_slot() -> int:
        return next(slot for number in iter(draw, None) if (slot := number % slots) in table)

    for _ in range(files):
        yield Action(Phase.CREATION, ActionKind.CREATE, *create())
    # Each transaction is a read or an append, and then a creation or a deletion.
    for number in range(transactions):
        if not table:  # PostMark stops its transactions here with "out of files!".
            break
        is_read = draw() % 10 < _BIAS
        name, size = table[slot := used_slot()]
        if is_read:
            yield Action(Phase.TRANSACTIONS, ActionKind.READ, name, size, number)
        elif size < BYTES_MAX:
            table[slot] = name, size + draw() % (BYTES_MAX - size) + 1
            yield Action(Phase.TRANSACTIONS, ActionKind.APPEND, *table[slot], number)
        if draw() % 10 >= _BIAS:
            yield Action(Phase.TRANSACTIONS, ActionKind.DELETE, table.pop(used_slot())[0], 0, number)
        elif len(table) < slots:
            yield Action(Phase.TRANSACTIONS, ActionKind.CREATE, *create(), number)
    for slot in sorted(table):
        yield Action(Phase.DELETION, ActionKind.DELETE, table[slot][0], 0)


def endless(files: int) -> Iterator[list[Action]]:
    """Yield the creation of all files, then each transaction, and begin again when PostMark runs out of files."""
    while True:
        for _, together in groupby(actions(files, sys.maxsize), lambda action: action.transaction):
            yield list(together)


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
