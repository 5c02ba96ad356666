"""On a soft mount every wait ends, and the mount works again afterwards."""

import errno
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest
import trio
import trio.testing

from qunfs.bench.system import System, mount
from qunfs.client.vfs.cheap_lock import CheapLock
from qunfs.fuse_client.binding import interrupts
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid
from tests.support.clusters import temporary_replicas
from tests.support.mount_namespace import TIMEOUT_S
from tests.support.programs import needs_fuse, stopped

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def system() -> Iterator[System]:
    with temporary_replicas(0, "async", contents="replicated") as system:
        yield system


def patiently(call: Callable, *arguments):
    """On a busy machine, time is up now and then although the servers run."""
    end = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return call(*arguments)
        except (OSError, LocalError) as error:
            if os.strerror(errno.EIO) not in str(error) or time.monotonic() > end:
                raise


@contextmanager
def softly(system: System, options: str) -> Iterator[None]:
    patiently(mount, system, f"soft,timeo=8,attr_timeout=600,entry_timeout=600,{options}")
    try:
        yield
    finally:
        mounts.unmount(system.mountpoint, lazy=True)


def fail_without(pid: int, *calls: Callable) -> None:
    with ThreadPoolExecutor(len(calls)) as threads, stopped(pid):
        errors = [future.exception(TIMEOUT_S) for future in list(map(threads.submit, calls))]
    assert [error and error.errno for error in errors] == [errno.EIO] * len(calls)


@needs_fuse
def test_waits_for_gathered_updates_block_servers_and_replicas_end(system: System) -> None:
    top = system.mountpoint
    data = os.urandom(100_000)
    replica = processes.replica_pid(system.cluster, 0)
    with softly(system, "writeback"):
        patiently(lambda: (top / "d").mkdir(exist_ok=True))
        patiently((top / "d/old").write_bytes, data)
        folder = patiently(os.open, top / "d", os.O_RDONLY)
        fail_without(replica, lambda: ((top / "d/late").mkdir(), os.fsync(folder)))
        patiently(os.fsync, folder)
        os.close(folder)
    with softly(system, "nodeleg,cache_mb=0"), patiently(open, top / "new", "wb", 0) as new:
        new.write(data[::-1])
        sync = partial(os.fsync, new)
        fail_without(block_pid(system.cluster, 0), sync, (top / "d/old").read_bytes)
        fail_without(replica, sync, (top / "d/other").mkdir, partial(os.listdir, top))
        patiently(sync)
        assert patiently((top / "d/old").read_bytes) == data
        assert patiently((top / "new").read_bytes) == data[::-1]


def test_each_request_has_its_own_time_to_wait_for_a_lock() -> None:
    async def main() -> None:
        lock = CheapLock()

        async def request() -> None:
            with interrupts.interruptible(interrupts.NO_THREAD):
                async with lock:
                    pass

        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupts.watch, lambda _: False, 10.0)
            async with lock:
                for _ in range(2):
                    began = trio.current_time()
                    with trio.fail_after(11.1), pytest.raises(OSError, match="-o soft"):
                        await request()
                    assert trio.current_time() - began >= 10
            await request()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
