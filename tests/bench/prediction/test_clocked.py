"""Real clusters with clocks.  Only lower bounds on their times hold on a busy machine."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from qunfs.bench.prediction.clocks import PAUSED_S, Machines, on_cores
from qunfs.bench.system import mount, temporary_replicas, unmount
from tests.support.programs import needs_fuse

pytestmark = [
    pytest.mark.full,
    needs_fuse,
    pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores"),
]


@contextlib.contextmanager
def mounted_with(system, options):
    mount(system, options)
    yield
    unmount(system)


@contextlib.contextmanager
def clocked(place, b, **settings):
    machines = Machines()
    clocks = machines.clocks(settings.get("delay_ms", 0))
    with on_cores(machines.servers), temporary_replicas(b, "sync", place, clocks=clocks, **settings) as system:
        yield system


@pytest.mark.parametrize("options", ["", "writeback"])
def test_parallel_writers_lose_nothing(tmp_path, options):
    files = {f"{size}": os.urandom(size) for size in (1, 5000, 200_000, 3_000_000)}
    with clocked(tmp_path, 1, contents="replicated") as system:
        with mounted_with(system, options), ThreadPoolExecutor() as pool:
            list(pool.map(lambda name: (system.mountpoint / name).write_bytes(files[name]), files))
        with mounted_with(system, "cache_mb=0"):
            assert {path.name: path.read_bytes() for path in system.mountpoint.iterdir()} == files


def test_the_clock_stops_for_the_servers_and_counts_the_delay(tmp_path):
    with clocked(tmp_path, 0, delay_ms=200) as system, mounted_with(system, ""):
        clocks = system.clocks
        began = clocks.now()
        paused_s = clocks.values[PAUSED_S]
        for number in range(3):
            (system.mountpoint / str(number)).mkdir()
        assert clocks.now() - began > 3 * 0.2
        assert clocks.values[PAUSED_S] > paused_s
        assert clocks.now() < time.monotonic()
