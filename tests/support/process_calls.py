"""The system calls with which a forked process passes for a newly started one.  Python wraps none of them."""

import ctypes
import os
import signal
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.base import libc

_NUMBERS: Final = {"x86_64": (56, 274, 273), "aarch64": (220, 100, 99)}
"""The numbers of clone, get_robust_list and set_robust_list on each processor."""
_CLONE_PARENT: Final = 0x8000
_CLONE_CHILD_CLEARTID: Final = 0x200000
_CLONE_CHILD_SETTID: Final = 0x1000000
_PR_SET_MM: Final = 35
_PR_SET_MM_MAP: Final = 14
_PR_GET_TID_ADDRESS: Final = 40
_MM_MAP: Final = struct.Struct("12QIi")
"""The kernel's ``struct prctl_mm_map``."""
_sbrk: Final = ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_long)(("sbrk", ctypes.CDLL(None)))
_shown: Final = []
"""The memory from which the kernel reads this process's command line and environment."""


def _call(name: str, *arguments: object) -> int:
    wide = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    return libc.call(name, *wide, holds_gil=True)


def fork_sibling() -> int:
    """Fork like ``os.fork``, but make the new process a child of this one's parent.  There must be only one thread.

    The C library's fork cannot do that.  So this repeats its work: it has the kernel store the new thread's id, and
    registers the list of robust mutexes, by which LMDB survives a killed process.
    """
    clone, get_robust_list, set_robust_list = _NUMBERS[os.uname().machine]
    thread_id = ctypes.c_void_p()
    _call("prctl", _PR_GET_TID_ADDRESS, ctypes.byref(thread_id), 0, 0, 0)
    mutexes = ctypes.c_void_p()
    length = ctypes.c_size_t()
    _call("syscall", get_robust_list, 0, ctypes.byref(mutexes), ctypes.byref(length))
    flags = _CLONE_PARENT | _CLONE_CHILD_SETTID | _CLONE_CHILD_CLEARTID | signal.SIGCHLD
    ctypes.pythonapi.PyOS_BeforeFork()
    # Processors differ in which of the last two arguments is the address, and ignore the other.
    if pid := _call("syscall", clone, flags, 0, 0, thread_id, thread_id):
        ctypes.pythonapi.PyOS_AfterFork_Parent()
        return pid
    ctypes.pythonapi.PyOS_AfterFork_Child()
    _call("syscall", set_robust_list, mutexes, length)
    return 0


def show_in_proc(arguments: Sequence[bytes], variables: Sequence[bytes]) -> None:
    """Set this process's ``cmdline`` and ``environ`` in /proc.  That needs no privilege."""
    command_line = b"".join(word + b"\0" for word in arguments)
    environment = b"".join(entry + b"\0" for entry in variables)
    memory = ctypes.create_string_buffer(command_line + environment)
    _shown.append(memory)
    start = ctypes.addressof(memory)
    middle = start + len(command_line)
    end = middle + len(environment)
    field = dict(enumerate(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split(), 3))  # As in proc(5).
    code_data_and_heap = [int(field[number]) for number in (26, 27, 45, 46, 47)]
    stack = int(field[28])
    layout = _MM_MAP.pack(*code_data_and_heap, _sbrk(0), stack, start, middle, middle, end, 0, 0, -1)
    _call("prctl", _PR_SET_MM, _PR_SET_MM_MAP, layout, len(layout), 0)
