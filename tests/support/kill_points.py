"""A helper that kills a process at a chosen step of its disk writes."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

from qunfs.protocol.store.interface import MemoryRows
from qunfs.server.lmdb_rows import LmdbRows
from qunfs.server.write_ahead_log import WriteAheadLog
from tests.support.kept_rows import KeptRows

COMMITS = 14


def small(directory: Path, durability: str = "async", accept_loss: bool = False) -> KeptRows:
    """A checkpoint every few commits."""
    return KeptRows(directory, durability, accept_loss, rows_max=8, journal_bytes=8_000)


def batch(rows: KeptRows | MemoryRows, number: int) -> None:
    rows.put(b"number", b"%d" % number)
    rows.put(b"row %d" % (number % 5), b"%d " % number * 20)
    rows.put(b"passing %d" % number, b"")
    rows.delete(b"passing %d" % (number - 1))
    if number % 4 == 0:
        rows.put(b"large", b"%d " % number * 4000)  # the log has no room for it


def expected(number: int) -> list[tuple[bytes, bytes]]:
    rows = MemoryRows()
    for i in range(1, number + 1):
        batch(rows, i)
    return list(rows.scan(b""))


def number_of(rows: KeptRows) -> int:
    number = int(rows.get(b"number") or b"0")
    assert list(rows.scan(b"")) == expected(number)
    assert list(rows.scan(b"passing", b"q")) == ([(b"passing %d" % number, b"")] if number else [])
    return number


def commit_many(directory: Path, durability: str, report: Callable[[int], None] = lambda number: None) -> None:
    rows = small(directory, durability)
    for number in range(number_of(rows) + 1, COMMITS + 1):
        batch(rows, number)
        rows.commit()
        report(number)
    rows.sync()
    rows.close()


class Killed:
    """Dies by SIGKILL at the n-th step of what touches the disk: before it, after it, in the middle of a write."""

    def __init__(self, point: int) -> None:
        self._left = point
        self._arm(os, "pwrite")
        self._arm(WriteAheadLog, "_put", self._half)
        self._arm(os, "fdatasync")
        self._arm(os, "fsync")
        self._arm(Path, "replace")
        self._arm(LmdbRows, "apply")
        self._arm(LmdbRows, "_commit")
        self._arm(LmdbRows, "sync")
        self._arm(WriteAheadLog, "restart")

    def _arm(self, owner: object, name: str, middle: Callable[..., None] = lambda *_: None) -> None:
        real = getattr(owner, name)

        def step(*arguments: object) -> object:
            self._pass()
            middle(real, *arguments)
            result = real(*arguments)
            self._pass()
            return result

        setattr(owner, name, step)

    def _half(self, put: Callable[..., None], journal: WriteAheadLog, data: bytes, at: int) -> None:
        if self._left == 1:
            self._left = 1000  # not killed inside
            put(journal, data[: len(data) // 2], at)
            self._left = 1
        self._pass()

    def _pass(self) -> None:
        self._left -= 1
        if self._left == 0:
            os.kill(os.getpid(), signal.SIGKILL)


def killed_at(
    point: int, directory: Path, durability: str, work: Callable[..., None] = commit_many
) -> tuple[bool, int]:
    """Whether a process that commits got killed at a step, and the number that it reported last."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            Killed(point)
            work(directory, durability, lambda number: os.write(writer, b"%c" % number) and None)
            os._exit(0)
        finally:
            os._exit(1)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        reported = pipe.read()
    status = os.waitpid(child, 0)[1]
    assert status in (0, signal.SIGKILL)
    return status != 0, reported[-1] if reported else 0
