"""However a program appends, and whether or not /proc shows it, what one call reports lies in one piece."""

import ctypes
import errno
import mmap
import os
import re
import select
import signal
import struct
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from qunfs.fuse_client.binding import KERNEL_RELEASE
from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.server.blocks.supervisor import block_pid
from tests.support.programs import eventually
from tests.support.replicated_cluster import TIMEOUT_S, opened, running

pytestmark = pytest.mark.long


LENGTH = 72 << 20
"""A mount does not hold so much of one file."""
APPEND = os.O_WRONLY | os.O_APPEND
IO_URING_SETUP = 425
IO_URING_ENTER = 426
SQES_AT = 0x1000_0000
OP_WRITE = 23

WRITES_WITH_32_BITS = f"""
.lcomm bytes, {LENGTH}
.globl _start
_start:
    mov $bytes, %edi; mov ${LENGTH}, %ecx; mov $0x41, %al; rep stosb
    mov $4, %eax; mov $1, %ebx; mov $bytes, %ecx; mov ${LENGTH}, %edx; int $0x80
    push %eax; mov $4, %eax; mov $2, %ebx; mov %esp, %ecx; mov $4, %edx; int $0x80
    mov $1, %eax; xor %ebx, %ebx; int $0x80
"""

SUBMITS_AND_EXECS = """
import ctypes, os, signal, struct, sys
here, there, block_server = sys.argv[1:]
fd = os.open(here, os.O_RDWR | os.O_APPEND | os.O_DIRECT)
os.set_inheritable(fd, True)  # Otherwise execve would first wait for the FLUSH.
with open(there, "ab") as other:
    other.write(bytes(8192))
while not os.fstat(fd).st_size:
    pass
with open(here, "rb") as reader:
    reader.read(1)  # The first write will now wait for its commit, and the second for its turn.
setup, submit = (206, 209) if os.uname().machine == "x86_64" else (0, 2)
syscall, context, data = ctypes.CDLL(None).syscall, ctypes.c_ulong(), ctypes.create_string_buffer(b"x" * 4095)
assert syscall(setup, 2, ctypes.byref(context)) == 0
no_append, pwrite = 0x20, 1  # The kernel would wait for a write that extends the file.
os.kill(int(block_server), signal.SIGSTOP)
for offset in (0, 4096):
    iocb = struct.pack("12xihxxiQQq24x", no_append, pwrite, fd, ctypes.addressof(data), len(data), offset)
    assert syscall(submit, context, ctypes.c_long(1), ctypes.byref(ctypes.c_char_p(iocb))) == 1
print(flush=True)
os.execlp("true", "true")
"""


@pytest.fixture(scope="module", params=["seen", "hidden"])
def machines(request):
    with running(0) as made, pytest.MonkeyPatch.context() as patch:
        patch.setenv(HIDE_CALLERS, "1" * (request.param == "hidden"))
        yield made


@pytest.fixture(scope="module")
def tops(machines):
    return [machines.mount(client) for client in range(2)]


@pytest.fixture(scope="module")
def overlapping(machines):
    return machines.mount(2, "asyncdio")


def letters(data=b""):
    buffer = mmap.mmap(-1, len(data) or LENGTH)
    buffer.write(data or b"A" * LENGTH)
    return buffer


def by_write(path, _, flags=APPEND, data=b""):
    with opened(path, flags) as fd:
        return os.write(fd, letters(data))


def with_o_rdwr(path, folder):
    return by_write(path, folder, os.O_RDWR | os.O_APPEND)


def with_o_direct(path, folder):
    return by_write(path, folder, os.O_RDWR | os.O_APPEND | os.O_DIRECT)


def through_the_pages(path, folder):
    """Append with O_DSYNC, without which the mount has the descriptor bypass the page cache."""
    return by_write(path, folder, os.O_RDWR | os.O_APPEND | os.O_DSYNC)


def direct_and_synced(path, folder, data=b""):
    return by_write(path, folder, os.O_RDWR | os.O_APPEND | os.O_DIRECT | os.O_DSYNC, data)


def with_32_bits(path, folder):
    command = ["gcc", "-m32", "-static", "-nostdlib", "-x", "assembler", "-o", folder / "program", "-"]
    if subprocess.run(command, input=WRITES_WITH_32_BITS.encode(), capture_output=True).returncode:
        pytest.skip("needs a compiler for 32-bit x86")
    with opened(path, APPEND) as fd:
        done = subprocess.run([folder / "program"], stdout=fd, stderr=subprocess.PIPE, timeout=TIMEOUT_S, check=True)
    return struct.unpack("i", done.stderr)[0]


def by_io_uring(path, _, data=b""):
    """Submit one write to a ring with one entry.  The offsets are those in ``struct io_uring_params``."""
    syscall = ctypes.CDLL(None).syscall
    params = ctypes.create_string_buffer(120)
    buffer = letters(data)
    ring = syscall(IO_URING_SETUP, 1, params)
    if ring < 0:
        pytest.skip("needs io_uring")
    (tail,) = struct.unpack_from("I", params, 44)
    (completions,) = struct.unpack_from("I", params, 100)
    try:
        with opened(path, APPEND) as fd, mmap.mmap(ring, 512) as rings, mmap.mmap(ring, 64, offset=SQES_AT) as entry:
            address = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
            struct.pack_into("BxxxiqQI", entry, 0, OP_WRITE, fd, -1, address, len(buffer))
            struct.pack_into("I", rings, tail, 1)
            assert syscall(IO_URING_ENTER, ring, 1, 1, 1, None, None) == 1
            return struct.unpack_from("i", rings, completions + 8)[0]
    finally:
        os.close(ring)


@contextmanager
def lines_added_to(path):
    """Keep appending lines, and yield a list with an item for each."""
    stop = threading.Event()
    added = []

    def add_lines():
        while not stop.wait(0.02):
            with opened(path, APPEND) as fd:
                added.append(os.write(fd, b"line\n"))

    with ThreadPoolExecutor(1) as pool:
        lines = pool.submit(add_lines)
        try:
            yield added
        finally:
            stop.set()
        lines.result()


@pytest.mark.full(cases=["hidden-by_write", "seen-by_io_uring"])
@pytest.mark.parametrize(
    "append", [by_write, with_o_rdwr, with_o_direct, through_the_pages, direct_and_synced, with_32_bits, by_io_uring]
)
def test_a_long_append_has_written_what_it_reports(tops, tmp_path, append):
    here, there = (top / append.__name__ for top in tops)
    here.touch()
    with lines_added_to(there):
        count = append(here, tmp_path)
    assert [len(piece) for piece in re.findall(b"A+", there.read_bytes())] == [count]


@pytest.mark.full(cases=["hidden-direct_and_synced-20"])
@pytest.mark.parametrize("mebibytes", [20, LENGTH >> 20])
@pytest.mark.parametrize("append", [direct_and_synced, by_io_uring])
def test_with_asyncdio_a_long_append_is_whole_or_fails_and_harms_no_other(tops, overlapping, append, mebibytes):
    here, there = (top / f"{append.__name__}-{mebibytes}" for top in (overlapping, tops[1]))
    here.touch()
    data = b"".join(bytes([128 + number]) * (1 << 20) for number in range(mebibytes))
    with lines_added_to(there) as added:
        try:
            count = append(here, None, data)
        except OSError as error:
            count = -error.errno
        by_write(here, None, data=b"last\n")
    found = there.read_bytes()
    assert count in (len(data), -errno.EAGAIN)
    assert [data[: max(count, 0)] in found, found.count(b"line\n"), found.count(b"last\n")] == [True, len(added), 1]


@pytest.mark.full(cases=["seen"])
@pytest.mark.skipif(KERNEL_RELEASE < (6, 9), reason="needs RWF_NOAPPEND")
def test_with_asyncdio_a_program_can_exec_before_its_write_is_served(machines, tops, overlapping):
    """On Linux 6.12, execve waits for the write while it holds a lock of /proc.  The newest kernels do not."""
    here, there = (top / "execs" for top in (overlapping, tops[1]))
    here.touch()
    block_server = block_pid(machines.cluster, 0)
    command = [sys.executable, "-c", SUBMITS_AND_EXECS, here, there, str(block_server)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as program:
        try:
            assert select.select([program.stdout], [], [], TIMEOUT_S)[0]
            eventually(lambda: "State:\tD" in Path(f"/proc/{program.pid}/status").read_text())
        finally:
            os.kill(block_server, signal.SIGCONT)
        try:
            assert program.wait(TIMEOUT_S) == 0
        except subprocess.TimeoutExpired:
            machines.end(overlapping)  # Nothing else ends the program.
            raise
