"""Closes new files and syncs a growing log until its mount dies, and prints a dot after each close or sync.

It is a process of its own: a server that inherited its descriptors would wait for a quorum before it could start.
"""

import os
import random
import sys
from itertools import count
from pathlib import Path


def text_of(folder, number):
    dice = random.Random(f"{folder.name} {number}")
    return dice.randbytes(dice.choice([10, 5000, 5000, 300_000]))


def work(folder):
    folder.mkdir()
    log = os.open(folder / "log", os.O_WRONLY | os.O_CREAT)
    for number in count():
        (folder / str(number)).write_bytes(text_of(folder, number))
        os.write(1, b".")
        os.write(log, b"%d\n" % number)
        os.fsync(log)
        os.write(1, b".")


def check(folder, dots):
    closed = (dots + 1) // 2
    synced = dots // 2
    assert (folder / "log").read_bytes().startswith(b"".join(b"%d\n" % number for number in range(synced)))
    for number in range(closed):
        assert (folder / str(number)).read_bytes() == text_of(folder, number), number
    if (last := folder / str(closed)).exists():
        assert text_of(folder, closed).startswith(last.read_bytes())


if __name__ == "__main__":
    work(Path(sys.argv[1]))
