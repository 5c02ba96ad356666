"""A process whose threads each play one program.  It gets a pickled :class:`Part`, and pickles their reports."""

import errno
import fcntl
import mmap
import os
import pickle
import struct
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

from qunfs.base.libc import memfd_create
from tests.support import libc
from tests.system.shared_file.model import LOG_AT, PAGE, Append, Mismatch, Report, Slots, record, require_equal

ALL = 1 << 20
READING = (os.O_RDONLY, os.O_RDWR, os.O_RDWR, os.O_RDWR | os.O_APPEND)
WRITING = (os.O_WRONLY, os.O_RDWR, os.O_RDWR, os.O_RDWR, os.O_RDWR | os.O_DSYNC)
APPENDING = tuple(
    os.O_APPEND | flags
    for flags in (os.O_WRONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR, os.O_WRONLY | os.O_SYNC, os.O_RDWR | os.O_DIRECT)
)

_OTHERS = {"reopen": 3, "sync": 1, "sync_directory": 1, "change_attributes": 1, "evict": 1}
SCENES = {
    "slots": {"write": 10, "read": 10, "write_mapped": 2, "read_mapped": 2, "read_there": 1, "lock": 1, **_OTHERS},
    "log": {"append": 10, "follow": 1, "write": 2, "read": 2, "write_mapped": 1, "lock": 1, **_OTHERS},
    "failing": {"append": 16, "follow": 1, "write": 2, "read": 2, "reopen": 1, "sync": 1},
    "locked": {"read_locked": 10, "write_locked": 8, "append_locked": 2, "truncate_locked": 4, **_OTHERS},
}
"""For each kind of round, the weights of the methods of :class:`Program`."""


class Part(NamedTuple):
    """What one process is to do in a round."""

    seed: str
    scene: str
    steps: int
    programs: range
    mount: int
    path: Path
    there: Path | None
    """The file on the other mount, if that can read it."""
    copy: Path
    """A local file that gets every change that is made under a lock."""
    has_contents: bool
    """False if the contents are on the other mount's disk, so that only the attributes can be used."""
    keeps_open: bool


def persist[T](call: Callable[[], T], *codes: int) -> T:
    """Repeat a call while it fails with one of these errors."""
    while True:
        try:
            return call()
        except OSError as error:
            if error.errno not in codes:
                raise


class Program:
    """A thread that makes random calls, and checks each result at once if it can."""

    def __init__(self, part: Part, number: int) -> None:
        self._part = part
        self._dice = Random(f"{part.seed} {number}")
        self._slots = Slots.of(number, part.mount)
        self.report = Report(number, {slot: bytearray(len(slot)) for slot in self._slots})
        self._may_fail = part.scene == "failing"
        self._errors = (errno.EIO,) if self._may_fail else ()
        self._descriptors: dict[int, int] = {}
        self._mapping: mmap.mmap | None = None

    def run(self) -> Report:
        weights = SCENES[self._part.scene] if self._part.has_contents else {"change_attributes": 1, "pause": 3}
        step = ""
        try:
            with ExitStack() as stack:
                stack.callback(self._close)
                for step in self._dice.choices(list(weights), list(weights.values()), k=self._part.steps):
                    getattr(self, step)()
                    if not self._part.keeps_open:
                        self._close()
                        self.pause()
        except Exception as error:
            what = str(error) if isinstance(error, Mismatch) else traceback.format_exc()
            self.report.failure = f"program {self.report.program} on mount {self._part.mount}, in {step}: {what}"
        return self.report

    # --- descriptors, buffers and mappings ----------------------------------------------------------------------------

    def _open(self, *kinds: int) -> int:
        flags = self._dice.choice(kinds)
        if flags not in self._descriptors:
            self._descriptors[flags] = persist(lambda: os.open(self._part.path, flags), *self._errors)
        return self._descriptors[flags]

    def _close(self) -> None:
        if self._mapping is not None:
            self._mapping.close()
            self._mapping = None
        while self._descriptors:
            with self._failures():
                os.close(self._descriptors.popitem()[1])

    @contextmanager
    def _failures(self) -> Iterator[None]:
        """Count and suppress the errors that the round explains."""
        try:
            yield
        except OSError as error:
            if error.errno not in self._errors:
                raise
            self.report.counts["calls that failed"] += 1

    @contextmanager
    def _buffer(self, data: bytes, *, may_end: bool = True) -> Iterator[tuple[bytes | memoryview, int]]:
        """Yield the data in memory of some kind, and how many of its bytes can be read there.

        From some page on, the memory may not be paged in, may have to be read from the mount, or may be missing.
        """
        kind = self._dice.choice(["plain"] * 3 + ["cold"] * 3 + ["slow"] * (not self._may_fail) + ["missing"] * may_end)
        if kind == "plain":
            yield data, len(data)
            return
        lead = self._dice.randrange(max(0, PAGE + 1 - len(data)), PAGE)
        edge = self._dice.randrange(PAGE, lead + len(data), PAGE)
        source = self._part.path.with_name(f"source-{self.report.program}")
        with open(source if kind == "slow" else memfd_create("source"), "w+b", buffering=0) as file:
            file.write(bytes(lead) + data)
            with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages, memoryview(pages)[lead:] as view:
                pages.read(edge)
                pages.madvise(mmap.MADV_DONTNEED, edge)
                os.posix_fadvise(file.fileno(), edge, 0, os.POSIX_FADV_DONTNEED)
                if kind == "missing":
                    file.truncate(edge)
                yield view, edge - lead if kind == "missing" else len(data)

    def _mapped(self) -> mmap.mmap:
        if self._mapping is None:
            self._mapping = mmap.mmap(self._open(os.O_RDWR), LOG_AT)
        return self._mapping

    def _copy(self, source: mmap.mmap, start: int, end: int) -> bytes:
        """Read memory by a system call, so that a page fault lets other threads run, and cannot end in SIGBUS."""
        with open(memfd_create("copy"), "rb") as file, memoryview(source)[start:end] as view:
            return os.pread(file.fileno(), os.write(file.fileno(), view), 0)

    def _store(self, target: mmap.mmap, start: int, data: bytes) -> None:
        """Write memory by a system call, for the same reasons."""
        with open(memfd_create("copy"), "rb") as file, memoryview(target)[start : start + len(data)] as view:
            os.write(file.fileno(), data)
            assert os.preadv(file.fileno(), [view], 0) == len(data)

    def _check(self, found: bytes, expected: bytes, what: str) -> None:
        require_equal(found, expected, what)
        self.report.counts["reads checked"] += 1

    # --- separate bytes -----------------------------------------------------------------------------------------------

    def _direct(self, slot: range, access: int) -> tuple[int, ...]:
        """Return O_DIRECT unless the page may be mapped, which no file system keeps coherent with direct writes."""
        return () if slot == self._slots.mapped else (access | os.O_DIRECT,)

    def write(self) -> None:
        slot = self._dice.choice([*self._slots, self._slots.small])
        fd = self._open(*WRITING, *self._direct(slot, os.O_RDWR))
        data = self._dice.randbytes(len(slot))
        with self._buffer(data) as (buffer, readable):
            count = 0
            while count != readable:  # What a failed call has written is unknown, so write it all again.
                with self._failures():
                    count = os.pwrite(fd, buffer, slot.start)
                assert count == readable or self._may_fail, f"wrote {count} of {readable} bytes"
        self.report.slots[slot][:count] = data[:count]
        if self._dice.random() < 0.5:
            self.read(slot)

    def read(self, slot: range | None = None) -> None:
        slot = slot or self._dice.choice(self._slots)
        fd = self._open(*READING, *self._direct(slot, os.O_RDONLY))
        found = b""
        while len(found) < len(slot):  # An error after the first page shows as a short count.
            found = persist(lambda: os.pread(fd, len(slot), slot.start), *self._errors)
            if not self._may_fail:
                break
        self._check(found, self.report.slots[slot], f"its own {slot}")

    def write_mapped(self) -> None:
        slot = self._slots.mapped
        self.report.slots[slot][:] = data = self._dice.randbytes(len(slot))
        self._store(self._mapped(), slot.start, data)

    def read_mapped(self) -> None:
        slot = self._dice.choice(self._slots)
        self._check(self._copy(self._mapped(), slot.start, slot.stop), self.report.slots[slot], f"its mapped {slot}")

    def read_there(self) -> None:
        """Read the program's slots on the other mount, whose open must see what was synced."""
        if self._part.there is not None:
            os.fsync(self._open(os.O_RDWR))
            with self._part.there.open("rb", buffering=0) as file:
                for slot, last in self.report.slots.items():
                    self._check(os.pread(file.fileno(), len(slot), slot.start), last, f"{slot} on the other mount")

    # --- appended records ---------------------------------------------------------------------------------------------

    def append(self) -> None:
        fd = self._open(*APPENDING)
        size = self._dice.choice([30, 30, 200, 200, 3000, 5000, 20_000, 150_000])
        flags = libc.RWF_DSYNC * (self._dice.random() < (0.5 if self._may_fail else 0.1))
        with self._buffer(record(self.report.program, len(self.report.appends), size)) as (buffer, readable):
            count = 0
            with self._failures():
                count = libc.pwritev2(fd, [buffer], -1, flags)
        self.report.appends.append(Append(size, count, readable if self._may_fail else count))
        self.report.counts["appends" if count == readable else "short appends" if count else "failed appends"] += 1

    def follow(self) -> None:
        """Read more of the log.  Through the page cache, that would race with the appends.

        The kernel continues a short direct read from its cache, so ask only for what is there, in one request.
        """
        with self._failures():
            fd = self._open(os.O_RDONLY | os.O_DIRECT)
            followed = self.report.followed
            start = LOG_AT + len(followed)
            followed += os.pread(fd, max(0, min(ALL // 2, os.fstat(fd).st_size - start)), start)
            self.report.counts["reads checked"] += 1

    # --- under locks --------------------------------------------------------------------------------------------------

    @contextmanager
    def _locked(self, kind: int, start: int) -> Iterator[int]:
        """Lock the first page or all the rest, and yield a descriptor of the local copy."""
        fd = self._open(os.O_RDWR)

        def request(kind: int) -> None:
            fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", kind, os.SEEK_SET, start, PAGE - start, 0))

        request(kind)
        try:
            with self._part.copy.open("r+b", buffering=0) as copy:
                yield copy.fileno()
        finally:
            request(fcntl.F_UNLCK)

    def _compare(self, copy: int, start: int) -> None:
        size = ALL if start else PAGE
        expected = os.pread(copy, size, start)
        if self._dice.random() < 0.2:
            with mmap.mmap(self._open(os.O_RDONLY), start + len(expected), prot=mmap.PROT_READ) as mapping:
                found = self._copy(mapping, start, len(mapping))
        else:
            found = os.pread(self._open(*READING, os.O_RDONLY | os.O_DIRECT), size, start)
        self._check(found, expected, f"the locked bytes from {start}")

    def read_locked(self) -> None:
        with self._locked(fcntl.F_RDLCK, start := self._dice.choice([0, PAGE, PAGE])) as copy:
            self._compare(copy, start)

    def write_locked(self) -> None:
        with self._locked(fcntl.F_WRLCK, start := self._dice.choice([0, 0, PAGE])) as copy:
            data = self._dice.randbytes(self._dice.choice([8, 2000, 3 * PAGE] if start else [8, 2000, PAGE]))
            offset = start + self._dice.randint(0, 8 * PAGE if start else PAGE - len(data))
            if self._dice.random() < 0.2 and offset + len(data) <= os.fstat(copy).st_size:
                with mmap.mmap(self._open(os.O_RDWR), offset + len(data)) as mapping:
                    self._store(mapping, offset, data)
            else:
                with self._buffer(data, may_end=False) as (buffer, _):
                    assert os.pwrite(self._open(*WRITING), buffer, offset) == len(data)
            os.pwrite(copy, data, offset)
            if self._dice.random() < 0.5:
                self._compare(copy, start)

    def append_locked(self) -> None:
        with self._locked(fcntl.F_WRLCK, PAGE) as copy:
            data = self._dice.randbytes(self._dice.choice([30, 5000]))
            with self._buffer(data) as (buffer, _):
                count = os.write(self._open(*APPENDING), buffer)
            os.pwrite(copy, data[:count], os.fstat(copy).st_size)
            self._compare(copy, PAGE)

    def truncate_locked(self) -> None:
        with self._locked(fcntl.F_WRLCK, PAGE) as copy:
            size = PAGE + self._dice.randrange(8 * PAGE)
            for fd in (self._open(*WRITING), copy):
                os.ftruncate(fd, size)

    # --- calls that change no bytes, but may commit the file or drop its pages ----------------------------------------

    def reopen(self) -> None:
        self._close()
        self._open(*READING)

    def sync(self) -> None:
        with self._failures():
            os.fsync(self._open(*WRITING))

    def sync_directory(self) -> None:
        fd = os.open(self._part.path.parent, os.O_RDONLY)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def change_attributes(self) -> None:
        with self._failures():
            if self._dice.random() < 0.5:
                os.utime(self._part.path)
            else:
                self._part.path.chmod(self._dice.choice([0o600, 0o644]))
            self._part.path.stat()

    def evict(self) -> None:
        os.posix_fadvise(self._open(*READING), 0, 0, os.POSIX_FADV_DONTNEED)

    def lock(self) -> None:
        """Lock another file, which refreshes all open ones."""
        with self._part.path.with_name("lock").open("rb") as file, suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def pause(self) -> None:
        time.sleep(self._dice.random() / 50)


if __name__ == "__main__":
    given = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent process
    with ThreadPoolExecutor(len(given.programs)) as pool:
        reports = list(pool.map(Program.run, [Program(given, number) for number in given.programs]))
    pickle.dump(reports, sys.stdout.buffer)
