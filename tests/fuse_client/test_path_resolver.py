"""What only a real kernel shows of opens: that their paths can be read, and that lookups run in parallel."""

import ctypes
import mmap
import os
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from qunfs.fuse_client import caller_memory, caller_syscalls
from tests.support.fuse_mounts import needs_calls
from tests.support.programs import TIMEOUT_S, eventually

pytestmark = pytest.mark.full


def open_call(address):
    return max(caller_syscalls._FLAGS_AT, key=int) + b" 0xffffff9c %#x 0x0 0x0" % address


@pytest.mark.parametrize("before_page_end", [2000, 5, 1])
def test_a_path_is_read_from_memory_also_across_pages(before_page_end):
    path = b"some/long/path"
    start = mmap.PAGESIZE - before_page_end
    memory = mmap.mmap(-1, 2 * mmap.PAGESIZE)
    memory[start : start + len(path)] = path
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory)) + start
    assert trio.run(caller_memory.path_of_call, threading.get_native_id(), open_call(address)) == path


@pytest.mark.parametrize("address", [0, (1 << 64) - 8])
def test_a_bad_address_gives_no_path(address):
    assert trio.run(caller_memory.path_of_call, threading.get_native_id(), open_call(address)) == b""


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
            assert await caller_memory.path_of_call(1, open_call(4096)) == b"path"

    trio.run(main)


@needs_calls
def test_the_components_of_an_open_are_asked_for_together(mounter, namespace):
    """Nothing is answered, so only queries that wait for no earlier one can arrive."""
    mount = mounter(namespace, "m", "attr_timeout=1000", "entry_timeout=0.000001")
    path = mount.path / "a" / "b" / "c" / "d" / "f"
    path.parent.mkdir(parents=True)
    path.write_text("text")
    namespace.hold(answers_only=True)
    before = namespace.calls()
    with ThreadPoolExecutor() as pool:
        try:
            reading = pool.submit(path.read_text)
            # The queries arrive in any order, and a dir.lookup also runs a getattr, so their sum proves nothing.
            expected = Counter({"dir.find": 4, "dir.lookup": 1})
            calls = eventually(lambda: Counter(namespace.calls()) - Counter(before), lambda calls: calls >= expected)
            assert calls["dir.find"] == 4
        finally:
            namespace.go_on()
        assert reading.result(TIMEOUT_S) == "text"


@needs_calls
def test_so_are_the_directories_of_a_creation_or_removal(mounter, namespace):
    """One by one, each would take a dir.lookup."""
    mount = mounter(namespace, "m", "attr_timeout=1000")
    path = mount.path / "a" / "b" / "c" / "d" / "x"
    path.parent.mkdir(parents=True)
    for call in (os.mkdir, os.rmdir, lambda new: new.touch(exist_ok=False), os.unlink):
        before = namespace.calls().get("dir.find", 0)
        call(path)
        assert namespace.calls()["dir.find"] - before == 3


@needs_calls
def test_an_open_after_a_pause_fetches_no_attributes_one_by_one(mounter, namespace):
    """Only the top's are fetched alone, because the kernel asks for them before it sends a name."""
    writer = mounter(namespace, "w")
    reader = mounter(namespace, "r")
    (writer.path / "a/b/c/d").mkdir(parents=True)
    (writer.path / "a/b/c/d/f").touch()
    os.close(os.open(reader.path / "a/b/c/d/f", os.O_RDONLY))
    time.sleep(1.1)
    before = namespace.calls().get("attr.getattr", 0)
    with pytest.raises(FileNotFoundError):
        os.open(reader.path / "a/b/c/d/missing", os.O_RDONLY)
    assert namespace.calls().get("attr.getattr", 0) - before == 1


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
