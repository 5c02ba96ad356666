"""Others read and map a new local file while its creator writes to it."""

import mmap
import os
import subprocess
import sys
import threading

import pytest

pytestmark = pytest.mark.full


ROUNDS = 150
FOLLOWER = """
import os, sys
input()
fd, start, zeros, tail = os.open(sys.argv[1], os.O_RDONLY), int(sys.argv[2]), 0, b""
while not tail.endswith(b"!"):
    tail = os.pread(fd, 100, start)
    zeros += tail.count(0)
print(zeros)
"""


def created(path):
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb", buffering=0)


def beside(work, other):
    """Repeat ``other`` for as long as ``work`` takes."""
    thread = threading.Thread(target=work)
    thread.start()
    while thread.is_alive():
        other()
    other()


def test_a_mapping_shows_what_is_written_after_it_was_read(mappable):
    with created(mappable / "f") as writer, (mappable / "f").open("rb") as reader:
        writer.write(b"old")
        with mmap.mmap(reader.fileno(), 3, prot=mmap.PROT_READ) as mapping:
            for text in (b"one", b"two"):
                assert mapping[:] != text
                os.pwrite(writer.fileno(), text, 0)
                assert mapping[:] == text


def test_a_follower_reads_no_zeros(m):
    lines = [b"line %d\n" % number for number in range(ROUNDS)]
    seen = []
    with created(m / "log") as writer, (m / "log").open("rb", buffering=0) as reader:
        beside(lambda: [writer.write(line) for line in lines], lambda: seen.append(reader.read()))
    assert b"".join(seen) == b"".join(lines)


@pytest.mark.long
def test_followers_read_no_zeros_while_many_pages_are_dropped(m):
    """One of them asks for the size meanwhile, and the others still have the last page."""
    start = 32 * 1024 * 1024
    command = [sys.executable, "-S", "-c", FOLLOWER, m / "log", str(start)]
    followers = [subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) for _ in range(3)]
    try:  # they start first: a fork would flush the file while it keeps the namespace's thread from answering
        with created(m / "log") as writer, (m / "log").open("rb", buffering=0) as reader:
            writer.seek(start)
            for follower in followers:
                os.write(follower.stdin.fileno(), b"\n")
            for byte in b"x" * 30 + b"!":
                os.pread(reader.fileno(), start, 0)
                writer.write(bytes([byte]))
        assert [follower.communicate()[0] for follower in followers] == [b"0\n"] * 3
    finally:
        for follower in followers:
            follower.kill()
            follower.wait()


def test_a_mapping_and_the_writer_share_a_page(mappable):
    with created(mappable / "f") as writer, (mappable / "f").open("r+b") as other:
        writer.write(bytes(mmap.PAGESIZE))
        with mmap.mmap(other.fileno(), mmap.PAGESIZE) as mapping:
            beside(
                lambda: [os.pwrite(writer.fileno(), b"w", at) for at in range(ROUNDS)],
                lambda: mapping.__setitem__(slice(-1, None), b"m"),
            )
            os.fsync(other.fileno())
    assert (mappable / "f").read_bytes() == b"w" * ROUNDS + bytes(mmap.PAGESIZE - ROUNDS - 1) + b"m"
