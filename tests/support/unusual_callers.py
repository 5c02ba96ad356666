"""Ways to make file system calls that a mount could mistake for others.  This imports nothing of qunfs."""

import ctypes
import mmap
import os
import socket
import struct
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tests.support.libc import AT_FDCWD

_MODE = 0o644
_libc = ctypes.CDLL(None, use_errno=True)


def _checked(result):
    """Return a result in the kernel's convention, or raise its error."""
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def _of_libc(result):
    return _checked(-ctypes.get_errno() if result < 0 else result)


class Native:
    """The usual calls.  Each subclass replaces those that it can make.  ``programs`` is the folder of :func:`build`."""

    rename, truncate, write = map(staticmethod, (os.rename, os.truncate, os.write))

    def __init__(self, programs=None):
        self._programs = programs

    def open(self, path, flags):
        return os.open(path, flags, _MODE)


class Openat2(Native):
    def open(self, path, flags):
        how = struct.pack("QQQ", flags, _MODE if flags & os.O_CREAT else 0, 0)
        return _of_libc(_libc.syscall(437, AT_FDCWD, os.fsencode(path), how, ctypes.c_size_t(len(how))))


class BelowOPath(Native):
    """A caller that first opens the directory with O_PATH, as cp does."""

    def open(self, path, flags):
        directory = os.open(Path(path).parent, os.O_PATH | os.O_DIRECTORY)
        try:
            return os.open(Path(path).name, flags, _MODE, dir_fd=directory)
        finally:
            os.close(directory)


class IoUring(Native):
    """A caller whose ring starts its worker thread during a chmod, so that /proc shows chmod as the worker's call."""

    _SETUP = 425
    _ENTER = 426
    _ENTRIES_AT = 0x1000_0000
    _LINK = 4
    _IN_ATTRIB = 4
    _POLL = 6
    _OPENAT = 18
    _WRITE = 23
    _RENAMEAT = 35
    _ENTRY = struct.Struct("BBxxiqQiIQ24x")
    """Opcode, flags, descriptor, offset, address, length, the operation's flags and a tag."""

    def open(self, path, flags):
        return self._submit(self._OPENAT, AT_FDCWD, 0, os.fsencode(path), _MODE, flags)

    def rename(self, source, target):
        self._submit(self._RENAMEAT, AT_FDCWD, os.fsencode(target), os.fsencode(source), AT_FDCWD, 0)

    def write(self, fd, data):
        return self._submit(self._WRITE, fd, -1, data, len(data), 0)

    def _submit(self, opcode, *fields):
        words = [ctypes.cast(each, ctypes.c_void_p).value if isinstance(each, bytes) else each for each in fields]
        with ThreadPoolExecutor(1) as thread:  # A new thread has no workers yet.
            return _checked(thread.submit(self._run, self._ENTRY.pack(opcode, 0, *words, 1)).result())

    def _run(self, entry):
        """Link the entry to a poll that the chmod ends.  The kernel then starts it before the chmod returns."""
        with ExitStack() as stack:
            params = ctypes.create_string_buffer(120)
            stack.callback(os.close, ring := _of_libc(_libc.syscall(self._SETUP, 2, params)))
            stack.callback(os.close, events := _of_libc(_libc.inotify_init()))
            local = f"/proc/self/fd/{stack.enter_context(tempfile.TemporaryFile()).fileno()}"
            _of_libc(_libc.inotify_add_watch(events, local.encode(), self._IN_ATTRIB))
            tail, order, completions = struct.unpack_from("44xI16xI32xI", params)
            rings = stack.enter_context(mmap.mmap(ring, order + 8))
            entries = stack.enter_context(mmap.mmap(ring, 2 * len(entry), offset=self._ENTRIES_AT))
            entries.write(self._ENTRY.pack(self._POLL, self._LINK, events, 0, 0, 0, 1, 0) + entry)
            struct.pack_into("II", rings, order, 0, 1)
            struct.pack_into("I", rings, tail, 2)
            assert _of_libc(_libc.syscall(self._ENTER, ring, 2, 0, 0, None, None)) == 2
            os.chmod(local, _MODE)
            while struct.unpack_from("Q", rings, completions + 16) != (1,):
                _of_libc(_libc.syscall(self._ENTER, ring, 0, 2, 1, None, None))
            return struct.unpack_from("i", rings, completions + 24)[0]


class I386(Native):
    """A caller that runs an i386 program for each call.  It makes no writes, whose errors its exit would swallow."""

    def open(self, path, flags):
        return self._call(5, os.fsencode(path), flags, _MODE)

    def rename(self, source, target):
        self._call(38, os.fsencode(source), os.fsencode(target), 0)

    def truncate(self, path, size):
        self._call(92, os.fsencode(path), size, 0)

    def _call(self, number, *arguments):
        text = b""
        words = []
        for each in arguments:
            words.append(len(text) if isinstance(each, bytes) else each)
            text += each + b"\0" if isinstance(each, bytes) else b""
        are_text = [isinstance(each, bytes) for each in arguments]
        return _checked(self._make(struct.pack("7i", number, *are_text, *words) + text))

    def _make(self, call):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.send(call)
            subprocess.run([self._programs / "i386"], stdin=theirs, check=True)
            result, fds, _, _ = socket.recv_fds(ours, 4, 1)
        return fds[0] if fds else struct.unpack("i", result)[0]


class Int80(I386):
    """A 64-bit caller that enters the kernel by ``int 0x80``, and so has the numbers of i386 but a high stack."""

    _MAP_32BIT = 0x40

    def write(self, fd, data):
        return self._call(4, fd, data, len(data))

    def _make(self, call):
        with mmap.mmap(-1, len(call), mmap.MAP_PRIVATE | self._MAP_32BIT) as low:
            low.write(call)
            address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(low)))
            return ctypes.CDLL(self._programs / "int80.so").make(address)


CALLERS = {"io_uring": IoUring, "i386": I386, "int80": Int80, "openat2": Openat2, "O_PATH": BelowOPath}


def build(programs):
    """Compile into a folder and try each caller.  Return a map from those that do not work here to the reason."""
    gcc = ["gcc", "-nostdlib", "-fno-stack-protector", Path(__file__).with_name("abi32.c"), "-o"]
    lacking = {}
    try:
        subprocess.run([*gcc, programs / "i386", "-m32", "-static"], check=True)
        subprocess.run([*gcc, programs / "int80.so", "-shared", "-fPIC"], check=True)
        subprocess.run([programs / "i386"], input=b"")  # Only a failure to start matters.
    except (OSError, subprocess.CalledProcessError) as error:
        lacking = dict.fromkeys(("i386", "int80"), f"needs gcc and a kernel for 32-bit x86: {error}")
    for name in ("io_uring", "openat2"):
        try:
            os.close(CALLERS[name]().open("/", os.O_RDONLY))
        except OSError as error:
            lacking[name] = f"needs {name}: {error.strerror}"
    return lacking
