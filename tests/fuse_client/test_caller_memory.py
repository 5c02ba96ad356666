"""What only a real kernel shows: that the path of an unlink can be read, and that lookups run in parallel."""

import ctypes
import mmap
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from qunfs.fuse_client import caller_memory, caller_syscalls
from tests.support.programs import TIMEOUT_S, eventually

pytestmark = pytest.mark.full


def unlink_call(address):
    return caller_syscalls._UNLINKAT + b" 0xffffff9c %#x 0x0 0x0" % address


@pytest.mark.parametrize("before_page_end", [2000, 5, 1])
def test_a_path_is_read_from_memory_also_across_pages(before_page_end):
    path = b"some/long/path"
    start = mmap.PAGESIZE - before_page_end
    memory = mmap.mmap(-1, 2 * mmap.PAGESIZE)
    memory[start : start + len(path)] = path
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory)) + start
    assert trio.run(caller_memory.path_of_call, threading.get_native_id(), unlink_call(address)) == path


@pytest.mark.parametrize("address", [0, (1 << 64) - 8])
def test_a_bad_address_gives_no_path(address):
    assert trio.run(caller_memory.path_of_call, threading.get_native_id(), unlink_call(address)) == b""


def test_a_read_that_blocks_leaves_the_mount_running(monkeypatch):
    """The memory may be a page of a file that the mount itself has to supply."""
    supplied = threading.Event()
    monkeypatch.setattr(caller_memory, "read_string", lambda *_: supplied.wait(TIMEOUT_S) and b"path")
    monkeypatch.setattr(caller_memory, "_TIMEOUT_S", TIMEOUT_S)

    async def supply():
        supplied.set()

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supply)
            assert await caller_memory.path_of_call(1, unlink_call(4096)) == b"path"

    trio.run(main)


def test_lookups_in_one_directory_run_in_parallel(frozen, namespace):
    os.stat(frozen.path)
    namespace.hold()
    before = namespace.asked()
    with ThreadPoolExecutor(4) as pool:
        try:
            found = pool.map(os.path.exists, [frozen.path / f"f{number}" for number in range(4)])
            eventually(lambda: namespace.asked() >= before + 4)
        finally:
            namespace.go_on()
        assert not any(found)
