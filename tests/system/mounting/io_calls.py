"""Every way to read and write a file, behind one signature.  This needs only the standard library.

A call moves data between a descriptor and ``buffer``, and returns the count.  It ignores ``offset`` if it uses the
file's position, and ``flags`` if it takes no ``RWF_*`` flags.
"""

import ctypes
import mmap
import os
import platform
import struct
from contextlib import ExitStack
from functools import cache, partial

from tests.support import libc

PAGE = mmap.PAGESIZE
AIO_NUMBERS = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}
"""The numbers of io_setup, io_submit and io_getevents."""
_libc = ctypes.CDLL(None, use_errno=True)


def _checked(result):
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def _syscall(*words):
    result = _libc.syscall(*(ctypes.c_long(one) if isinstance(one, int) else one for one in words))
    return _checked(-ctypes.get_errno() if result < 0 else result)


def _address(buffer):
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


def plain(fd, writes, buffer, offset, flags):
    return os.write(fd, buffer) if writes else _read(_libc.read, fd, buffer)


def positioned(fd, writes, buffer, offset, flags):
    return os.pwrite(fd, buffer, offset) if writes else _read(_libc.pread, fd, buffer, offset)


def _read(read, fd, buffer, *offset):
    """Read into a buffer.  Python's own calls allocate one, which is not aligned for O_DIRECT."""
    count = read(fd, *map(ctypes.c_long, (_address(buffer), len(buffer), *offset)))
    return _checked(-ctypes.get_errno() if count < 0 else count)


def vectored(fd, writes, buffer, offset, flags):
    view = memoryview(buffer)
    cut = PAGE if len(buffer) >= PAGE else len(buffer) // 2
    return (libc.pwritev2 if writes else libc.preadv2)(fd, [view[:cut], view[cut:]], offset, flags)


@cache
def _aio_context():
    _syscall(AIO_NUMBERS[platform.machine()][0], 1, ctypes.byref(context := ctypes.c_ulong()))
    return context


def aio(fd, writes, buffer, offset, flags):
    _, submit, wait = AIO_NUMBERS[platform.machine()]
    request = struct.pack("=12xIHxxIQQq16x", flags, writes, fd, _address(buffer), len(buffer), offset)
    _syscall(submit, _aio_context(), 1, (ctypes.c_char_p * 1)(request))
    _syscall(wait, _aio_context(), 1, 1, event := (ctypes.c_int64 * 4)(), None)
    return _checked(event[2])


@cache
class _Ring:
    """An io_uring with one entry."""

    def __init__(self):
        self._fd = _syscall(425, 1, params := ctypes.create_string_buffer(120))
        self._submitted, order, self._taken, self._done, self._results = (
            offset // 4 for offset in struct.unpack_from("44xI16xI12xII12xI", params)
        )
        self._words = memoryview(mmap.mmap(self._fd, 4 * order + 4)).cast("i")
        self._entry = mmap.mmap(self._fd, 64, offset=0x1000_0000)

    def run(self, entry):
        words = self._words
        turn = self._words[self._taken]
        self._entry[: len(entry)] = entry
        words[self._submitted] += 1
        while words[self._done] == turn:
            _syscall(426, self._fd, 1, 1, 1, None, 0)
        words[self._taken] += 1
        return _checked(words[self._results + 4 * (turn % 2) + 2])


def io_uring(fd, writes, buffer, offset, flags):
    return _Ring().run(struct.pack("=B3xiqQII", 23 if writes else 22, fd, offset, _address(buffer), len(buffer), flags))


def at_position(call, fd, writes, buffer, offset, flags):
    return call(fd, writes, buffer, -1, flags)


def mapping(fd, writes, buffer, offset, flags):
    """Copy the bytes that lie within the file.  A flag for a synchronous write stands for msync."""
    if (count := min(len(buffer), os.fstat(fd).st_size - offset)) <= 0:
        return 0
    with mmap.mmap(fd, offset + count, prot=mmap.PROT_READ | mmap.PROT_WRITE * writes) as mapped:
        if writes:
            mapped[offset:] = buffer[:count]
        else:
            buffer[:count] = mapped[offset:]
        if flags & (libc.RWF_DSYNC | libc.RWF_SYNC):
            mapped.flush()
    return count


def _with_other_file(copy, fd, writes, buffer, offset, flags):
    """Copy from or to a file in the same directory.  File systems may divide a copy differently, so repeat it."""
    path = os.path.join(os.path.dirname(os.readlink(f"/proc/self/fd/{fd}")), "other")
    done = 0
    with open(path, "w+b", buffering=0) as other:
        if writes:
            os.pwrite(other.fileno(), buffer, 0)
        ends = (other.fileno(), fd) if writes else (fd, other.fileno())
        while done < len(buffer) and (count := copy(*ends, len(buffer) - done)):
            done += count
        buffer[:done] = os.pread(other.fileno(), done, 0)
    return done


def _splice(source, target, size):
    with ExitStack() as stack:
        for end in (pipe := os.pipe()):
            stack.callback(os.close, end)
        left = count = os.splice(source, pipe[1], size)
        while left:
            left -= os.splice(pipe[0], target, left)
        return count


WITH_FLAGS = {
    "vectored": vectored,
    "vectored at the position": partial(at_position, vectored),
    "AIO": aio,
    "io_uring": io_uring,
    "io_uring at the position": partial(at_position, io_uring),
    "mapping": mapping,
}
CALLS = WITH_FLAGS | {
    "plain": plain,
    "positioned": positioned,
    "sendfile": partial(_with_other_file, lambda source, target, size: os.sendfile(target, source, None, size)),
    "splice": partial(_with_other_file, _splice),
    "copy_file_range": partial(_with_other_file, libc.copy_file_range),
}


def why_unavailable():
    """Return why this machine cannot make all calls, or ""."""
    try:
        _aio_context(), _Ring()
    except (KeyError, OSError) as error:
        return f"needs AIO and io_uring on x86-64 or AArch64: {error}"
    return ""
