"""Programs that the tests run on mounts: ``python holder.py WHAT PATH [COUNT]``.  They import nothing of qunfs."""

import ctypes
import fcntl
import mmap
import os
import sqlite3
import sys


def count(path, times, how):
    """Add to a number that stays open, under a lock."""
    fd = os.open(path, os.O_RDWR)
    take = getattr(fcntl, how)
    for _ in range(int(times)):
        take(fd, fcntl.LOCK_EX)
        os.pwrite(fd, b"%d" % (int(os.pread(fd, 20, 0)) + 1), 0)
        take(fd, fcntl.LOCK_UN)


def count_by_name(path, times):
    """The same under a lock file that its holder removes."""
    fd = os.open(path, os.O_RDWR)
    name = f"{path}.lock"
    left = int(times)
    while left:
        with open(name, "a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                is_current = os.path.samestat(os.fstat(lock.fileno()), os.stat(name))
            except FileNotFoundError:
                continue
            if is_current:
                os.pwrite(fd, b"%d" % (int(os.pread(fd, 20, 0)) + 1), 0)
                os.unlink(name)
                left -= 1


def insert(path, times):
    database = sqlite3.connect(path, timeout=600, isolation_level=None)
    for _ in range(int(times)):
        database.execute("insert into t values (?)", (os.urandom(3000),))


def wait(path):
    """Until it has a record lock, and then until its input ends."""
    fd = os.open(path, os.O_RDWR)
    fcntl.lockf(fd, fcntl.LOCK_EX)
    print("locked", flush=True)
    sys.stdin.read()


def peek(path, data, offset):
    """Map a file beyond its end, wait for a line, and print a byte of the mapping under the lock."""
    libc = ctypes.CDLL(None)
    fd = os.open(data, os.O_RDONLY)
    size = ctypes.c_size_t(int(offset) + 1)
    libc.mmap.restype = ctypes.c_void_p
    address = libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, fd, ctypes.c_long(0))
    print("mapped", flush=True)
    sys.stdin.readline()
    fcntl.flock(os.open(path, os.O_RDWR), fcntl.LOCK_EX)
    sys.stdout.buffer.write(ctypes.string_at(address + int(offset), 1))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
