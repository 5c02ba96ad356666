"""A program that makes the calls it is told to.

Usage: ``python -m tests.system.checker.scripted_worker FOLDER MOUNT SEED HISTORY``

Each line of its input is a JSON list of a call's kind, its target and further arguments.
"""

import errno
import json
import mmap
import os
import re
import sys
from pathlib import Path

from tests.system.checker.records import record
from tests.system.checker.worker import PAGE_BYTES, SIZES, Worker, opened, sync_names

LOCK_FILE, TABLE = "lockfile.", "table."
"""Prefixes of targets.  A table is written in place, and each write consists of a byte value of its own."""
FOLDER = "."
"""The target of calls that have no result except success or failure."""
WON = "won"
LOST = "lost"


def runs_of(data):
    """Return the value and the end of each run of equal bytes."""
    return [[run[1][0], run.end()] for run in re.finditer(rb"(.)\1*", data, re.DOTALL)]


class ScriptedWorker(Worker):
    def __init__(self, mount, seed, history):
        super().__init__(mount, seed, history, syncs=False)
        self._tables = {}
        """Descriptors by name.  They stay open after an error."""
        self._mappings = []
        """They stay until the next close.  Closing one sends a request to the mount, which would delay a read."""

    def sync(self, _folder):
        sync_names()

    def spend(self, _folder):
        """Store one new page, which shows whether the quota has room."""
        with opened(f"spent-{self._name}", os.O_WRONLY | os.O_CREAT) as fd:
            self._write(fd, self._dice.randbytes(PAGE_BYTES))
            os.fsync(fd)

    def append(self, log):
        """Append without fsync, so that the commit can be queued."""
        with opened(log, os.O_WRONLY | os.O_APPEND) as fd:
            self._write(fd, record(self._name, self._dice.choice(SIZES)))

    def save(self, name, size):
        self._replace(name, record(self._name, size))

    def create(self, lock_file):
        try:
            with opened(lock_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as fd:
                self._tell(found=WON)
                self._write(fd, record(self._name, 1))
        except FileExistsError:
            self._tell(found=LOST)

    def open(self, table, flags):
        self._tables[table] = os.open(table, flags, 0o644)

    def close(self, table):
        while self._mappings:
            self._mappings.pop().close()
        os.close(self._tables.pop(table))

    def patch(self, table, value, start, end):
        """Write and sync through the table's open descriptor, or else open, write and close it."""
        self._tell(value=value, start=start, end=end)
        if table in self._tables:
            self._pwrite(self._tables[table], value, start, end)
            os.fsync(self._tables[table])
        else:
            with opened(table, os.O_WRONLY | os.O_CREAT) as fd:
                self._pwrite(fd, value, start, end)

    def _pwrite(self, fd, value, start, end):
        with mmap.mmap(-1, end - start) as aligned:
            aligned.write(bytes([value]) * len(aligned))
            try:
                self._tell(end=start + os.pwrite(fd, aligned, start))
            except OSError as error:
                self._tell(refused=error.errno == errno.EDQUOT)
                raise

    def map(self, table, value, start, end):
        """Write through a shared mapping.  A refusal shows at msync, as EDQUOT or EIO."""
        self._tell(value=value, start=start, end=end)
        self._mappings.append(mapping := mmap.mmap(self._tables[table], end))
        mapping[start:end] = bytes([value]) * (end - start)
        try:
            mapping.flush()
        except OSError:
            self._tell(refused=True)
            raise

    def scan(self, table, end):
        """Read up to ``end`` through a new descriptor."""
        with opened(table, os.O_RDONLY) as fd:
            self._pread(fd, end)

    def rescan(self, table, end):
        """Read up to ``end`` through the open descriptor."""
        self._pread(self._tables[table], end)

    def _pread(self, fd, end):
        with mmap.mmap(-1, end) as aligned:
            size = os.preadv(fd, [aligned], 0)
            self._tell(end=end, runs=runs_of(aligned[:size]))


def main(folder, mount, seed, history):
    os.chdir(folder)
    worker = ScriptedWorker(int(mount), seed, Path(history))
    for line in sys.stdin:
        worker.call(*json.loads(line))


if __name__ == "__main__":
    main(*sys.argv[1:])
