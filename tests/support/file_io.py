"""Less usual ways to read and write a file."""

import errno
import mmap
import os

import pytest

from qunfs.base.libc import memfd_create
from qunfs.net.blocks.names import BLOCK_BYTES
from tests.support import libc


def write_in_place(fd: int, data: bytes, offset: int) -> None:
    try:
        libc.pwritev2(fd, [data], offset, libc.RWF_NOAPPEND)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        pytest.skip("this kernel has no RWF_NOAPPEND")


ALL = 1 << 23


def by_read(fd, _size):
    return os.read(fd, ALL)


def by_sendfile(fd, _size):
    with open(memfd_create("copy"), "rb") as copy:
        while os.sendfile(copy.fileno(), fd, None, ALL):
            pass
        return os.pread(copy.fileno(), ALL, 0)


def by_mapping(fd, size):
    assert os.fstat(fd).st_size == size
    with mmap.mmap(fd, 0, prot=mmap.PROT_READ) as mapped:
        return mapped[:]


READERS = [by_read, by_sendfile, by_mapping]


def change(fd, model, dice):
    start = max(1, dice.randrange(4) * BLOCK_BYTES + dice.choice([0, -1, 4096, dice.randrange(-9000, 9000)]))
    data = dice.choice([dice.randbytes, dice.randbytes, bytes])(dice.choice([1, 4096, 9001, BLOCK_BYTES]))
    how = dice.choice(["write", "truncate", "map"])
    if how == "truncate":
        os.ftruncate(fd, start)
        model[:] = model[:start].ljust(start, b"\0")
        return
    if how == "map" and start + len(data) <= len(model):
        with mmap.mmap(fd, 0) as mapped:
            mapped[start : start + len(data)] = data
    else:
        os.pwrite(fd, data, start)
    model[:] = model[:start].ljust(start, b"\0") + data + model[start + len(data) :]
