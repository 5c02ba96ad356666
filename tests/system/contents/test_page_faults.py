"""What else happens to a file while a write call waits for a page of its buffer."""

import mmap
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.host import mounts
from tests.support.clusters import temporary_replicas
from tests.support.programs import eventually, stopped
from tests.support.replicated_cluster import ReplicatedCluster, opened, running

pytestmark = pytest.mark.full

PAGE = mmap.PAGESIZE
OLD = b"o" * 4 * PAGE
NEW = b"n" * (2 * PAGE - 1)


@pytest.fixture(scope="module")
def tops():
    """Mounts by their kind, whose pages do not expire."""
    patient = "attr_timeout=3600"
    with running(0) as machines, temporary_replicas(0, "async") as local:
        made = {"seen": machines.mount(0, patient), "local": ReplicatedCluster(local).mount(0, patient)}
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(HIDE_CALLERS, "1")
            made["hidden"] = machines.mount(1, patient)
        yield made


@contextmanager
def held(write, top):
    """Start ``write(NEW)``, hold it during the block at the second page of its buffer, and yield its future.

    The buffer begins one byte into a mapping of a file on the mount ``top``, which is stopped meanwhile.
    """
    (source := top / os.urandom(8).hex()).write_bytes(b"." + NEW)
    with ExitStack() as stack:
        fd = stack.enter_context(opened(source, os.O_RDONLY))
        pages = stack.enter_context(mmap.mmap(fd, 0, prot=mmap.PROT_READ))
        pages.read(1)
        pages.madvise(mmap.MADV_DONTNEED, PAGE)
        os.posix_fadvise(fd, PAGE, 0, os.POSIX_FADV_DONTNEED)
        buffer = stack.enter_context(memoryview(pages)[1:])
        pool = stack.enter_context(ThreadPoolExecutor(1))
        status = Path(f"/proc/self/task/{pool.submit(threading.get_native_id).result()}/status")
        with stopped(*mounts.daemons_of(top)):
            writing = pool.submit(write, buffer)
            eventually(lambda: writing.done() or "State:\tD" in status.read_text())
            yield writing


def sync_directory(path):
    """Commit the files in a directory and drop their pages, without the inode's lock that a write call holds."""
    with opened(path, os.O_RDONLY) as fd:
        os.fsync(fd)


@pytest.mark.parametrize("first", [b"o", b"m"], ids=["read", "dirtied"])
@pytest.mark.parametrize("kind", ["seen", "hidden", "local"])
def test_a_write_is_kept_although_its_page_is_dropped_and_read_again(tops, kind, first):
    (path := tops[kind] / os.urandom(8).hex()).write_bytes(OLD)
    with opened(path) as fd, mmap.mmap(fd, 0) as mapped:
        assert mapped[:] == OLD
        with held(lambda buffer: os.pwrite(fd, buffer, 1), tops["seen" if kind == "local" else "local"]) as writing:
            sync_directory(path.parent)
            if mapped[:1] != first:
                mapped[:1] = first
        assert writing.result() == len(NEW)
        mapped.flush()
        for flags in (os.O_RDONLY, os.O_RDONLY | os.O_DIRECT):
            with opened(path, flags) as reader:
                assert os.read(reader, 2 * PAGE) == first + NEW


@pytest.mark.parametrize("flags", [os.O_RDWR, os.O_WRONLY | os.O_SYNC], ids=["O_RDWR", "O_SYNC"])
@pytest.mark.parametrize(("kind", "other"), [("seen", "hidden"), ("hidden", "seen")])
def test_what_an_append_reports_lies_in_one_piece(tops, kind, other, flags):
    (path := tops[kind] / os.urandom(8).hex()).write_bytes(OLD)
    with opened(path, flags | os.O_APPEND) as fd, held(lambda buffer: os.write(fd, buffer), tops["local"]) as writing:
        sync_directory(path.parent)
        with (tops[other] / path.name).open("ab") as file:
            file.write(b"theirs")
    ours = NEW[: writing.result()]
    assert path.read_bytes() in (OLD + ours + b"theirs", OLD + b"theirs" + ours)
