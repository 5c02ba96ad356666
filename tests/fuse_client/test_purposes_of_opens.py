"""Each system call that opens a file is known for what it is."""

import os

import pytest

from qunfs.fuse_client import caller_syscalls
from qunfs.fuse_client.caller_syscalls import SyscallKind, has_o_trunc, syscall_kind_of

pytestmark = pytest.mark.skipif(os.uname().machine != "x86_64", reason="the numbers are those of x86-64")


@pytest.mark.parametrize(
    ("call", "purpose", "truncates"),
    [
        (b"257 0xffffff9c 0x7ffd 0x241 0x1b6", SyscallKind.OPENS, True),
        (b"257 0xffffff9c 0x7ffd 0x1 0x0", SyscallKind.OPENS, False),
        (b"2 0x7ffd 0x241 0x1b6 0x0", SyscallKind.OPENS, True),
        (b"2 0x7ffd 0xc1 0x3b6 0x0", SyscallKind.OPENS, False),
        (b"85 0x7ffd 0x1b6 0x0 0x0", SyscallKind.UNKNOWN, True),  # A 32-bit program's readlink has the number of creat.
        (b"76 0x7ffd 0x200 0x200 0x0", SyscallKind.USES, None),
        (b"", SyscallKind.UNKNOWN, None),
    ],
)
def test_the_flags_are_read_from_their_place(monkeypatch, call, purpose, truncates):
    monkeypatch.setattr(caller_syscalls, "read_proc", lambda _: call)
    assert (syscall_kind_of(1), has_o_trunc(1, True)) == (purpose, truncates)


@pytest.mark.parametrize(
    ("number", "first", "stack", "purpose"),
    [
        (262, 0xFFFFFF9C, 0x7FFE3C1D2A40, SyscallKind.LOOKS),
        (87, 0x402004, 0x7FFE3C1D2A40, SyscallKind.REMOVES),
        pytest.param(262, 0xFFFFFF9C, 0, SyscallKind.UNKNOWN, id="io_uring after stat"),
        pytest.param(257, 0xFFFFFF9C, 0, SyscallKind.UNKNOWN, id="io_uring after openat"),
        pytest.param(92, 0x804A000, 0xFFD2C3B0, SyscallKind.UNKNOWN, id="32-bit truncate"),
        pytest.param(92, 0x5500402004, 0x7FFE3C1D2A40, SyscallKind.UNKNOWN, id="truncate by int 0x80"),
        pytest.param(4, 3, 0xFFD2C3B0, SyscallKind.UNKNOWN, id="32-bit write"),
        pytest.param(85, 0x804A000, 0xFFD2C3B0, SyscallKind.UNKNOWN, id="32-bit readlink"),
        pytest.param(1 << 30 | 257, 0xFFFFFF9C, 0xFFD2C3B0, SyscallKind.UNKNOWN, id="x32"),
        pytest.param(437, 0xFFFFFF9C, 0x7FFE3C1D2A40, SyscallKind.UNKNOWN, id="openat2"),
    ],
)
def test_only_the_number_of_a_native_call_is_believed(monkeypatch, number, first, stack, purpose):
    call = b"%d %#x 0x0 %#x 0x0 0x0 0x0 %#x 0x401000\n" % (number, first, os.O_TRUNC, stack)
    monkeypatch.setattr(caller_syscalls, "read_proc", lambda _: call)
    assert (syscall_kind_of(1), has_o_trunc(1, True)) == (purpose, None)
