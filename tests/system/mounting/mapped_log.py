"""Add records to a file whose first byte is changed through a shared mapping, while another process writes it back.

Usage: ``python mapped_log.py FILE...``.  For each file and kind of writer it prints the number of records that were
lost although no call failed, and the number of calls that failed.
"""

import errno
import mmap
import os
import random
import signal
import sys
import time
from collections.abc import Callable

RECORDS = 10
RECORD = b"record\n" * 100
"""One of the records crosses into a new page."""


def _repeat_in_child(step: Callable[[], object]) -> int:
    if child := os.fork():
        return child
    try:
        while True:
            step()
            time.sleep(random.uniform(0, 0.005))
    finally:
        os._exit(1)


def _fails(call: Callable[..., object], *arguments: object) -> bool:
    try:
        call(*arguments)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return True
    return False


def _run(path: str, *, stores_meanwhile: bool) -> tuple[int, int]:
    def store() -> None:
        page[0] = random.randrange(256)

    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
    os.write(fd, RECORD)
    written = []
    with mmap.mmap(fd, 1, trackfd=False) as page:
        # This starts a write-back as a close does, but keeps the mount less busy.
        children = [_repeat_in_child(lambda: os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED))]
        if stores_meanwhile:
            children.append(_repeat_in_child(store))
        for offset in range(len(RECORD), (RECORDS + 1) * len(RECORD), len(RECORD)):
            store()
            if not _fails(os.pwrite, fd, RECORD, offset):
                written.append(offset)
        store()
        for child in children:
            os.kill(child, signal.SIGKILL)
            assert os.waitpid(child, 0)[1] == signal.SIGKILL
    late_failures = _fails(os.fsync, fd) + _fails(os.close, fd)
    stored = os.read(os.open(path, os.O_RDONLY | os.O_DIRECT), 1 << 16)
    lost = sum(not stored.startswith(RECORD, offset) for offset in written)
    return 0 if late_failures else lost, RECORDS - len(written) + late_failures


if __name__ == "__main__":
    for name in sys.argv[1:]:
        print(*_run(f"{name}.alone", stores_meanwhile=False), *_run(f"{name}.racing", stores_meanwhile=True))
