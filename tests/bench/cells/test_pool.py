"""Each kind of cell, with real clusters and mounts."""

import os
import shlex
import signal
import subprocess
import time

import pytest
from msgspec import structs

from qunfs.base.own_code import python_command
from qunfs.bench.cells.pool import site_of
from qunfs.bench.cells.target import Needs
from qunfs.bench.rows import Cell, Fault, Kind
from qunfs.bench.system import mount, processes_of, temporary_replicas
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError
from tests.bench.cells.files_job import B0, B1, Files
from tests.bench.fakes import PLAIN, measured, pool_in
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.full


@pytest.fixture
def place(tmp_path):
    (place := tmp_path / "place").mkdir()
    yield place
    assert ([*place.iterdir()], processes_of(place)) == ([], [])


@needs_fuse
def test_levels_and_faults(place):
    cells = [B0, *(structs.replace(B1, fault=fault) for fault in (Fault.LYING, Fault.DEAD, Fault.HEALTHY))]
    rows = measured([Files()], cells, place).rows
    assert [row.cell for row in rows] == cells
    assert [(row.facts.n, row.facts.struck) for row in rows] == [(1, ()), (6, (1,)), (6, (1,)), (6, ())]
    assert [bool(row.figures.lies and row.figures.block_lies) for row in rows] == [False, True, False, False]
    for row in rows:
        assert row.facts.shares_hosts
        assert min(row.facts.round_trip_ms, row.figures.mount_cpu_us_per_op, row.figures.round_trips_per_op) > 0
        assert row.figures.latency_us.max >= row.figures.latency_us.p99 > 0


@needs_fuse
def test_a_fault_strikes_in_mid_run(place):
    with pool_in(place) as pool:
        target = pool.target(structs.replace(B0, t=1, fault=Fault.DEAD), Needs())
        with target.faulted(strikes_during=True) as strike, target.mounted() as (top,), strike.during():
            while strike.struck_after_s is None:
                (top / os.urandom(8).hex()).mkdir()
            (top / "after").mkdir()
        assert [status is None for status in target.statuses()] == [False, True, False, False]


@needs_fuse
def test_nested_mounts_are_clients_of_their_own(place):
    cell = structs.replace(B0, contents="replicated", kernel_timeout_s=1, mount_options="attr_timeout=2", copy=1)
    with pool_in(place) as pool:
        target = pool.target(cell, Needs(clients=2))
        assert pool.target(structs.replace(cell, also="nocto"), Needs(clients=2)).system is target.system
        with target.mounted() as (writer,):
            (writer / "file").write_text("data")
            outer = {*target.mount_pids()}
            with target.mounted(2) as readers:
                assert [(top / "file").read_text() for top in readers] == ["data"] * 2
                assert outer.isdisjoint(target.mount_pids())
                assert {*outer, *target.mount_pids(), *target.server_pids()} == {*pool.pids()}
                names = {record.client for record in mounts.records(target.system.cluster)}
                assert len(names - {*target.system.clients}) == 3
            assert {*target.mount_pids()} == outer
        assert target.found(set())[0] == structs.replace(cell, copy=0, kernel_timeout_s=2)


@needs_fuse
def test_a_users_cluster_is_described_and_left_as_it_was(place, tmp_path):
    with temporary_replicas(0, "async", tmp_path, t=1) as theirs:
        cell = Cell(cluster=str(theirs.cluster.directory))
        (row,) = measured([Files()], [cell], place).rows
        assert row.cell == structs.replace(B0, t=1, cluster=cell.cluster)
        assert not [*processes.log_directory(theirs.cluster).glob("mount-*")]
        mount(theirs)
        assert not [*theirs.mountpoint.iterdir()]
        processes.send_signal(pid := processes.replica_pid(theirs.cluster, 2), signal.SIGKILL)
        processes.wait_gone([pid], 60)
        with pool_in(place) as pool:
            found, facts = pool.target(cell, Needs()).found(set())
        assert (found.fault, facts.struck, bool(facts.problems)) == (Fault.DEAD, (2,), True)


def test_pbft_has_all_replicas_in_each_operation(place):
    with pool_in(place) as pool:
        target = pool.target(Cell(kind=Kind.PBFT, b=1, t=1, durability="async", delay_ms=5), Needs(clients=2))
        facts = target.found(set())[1]
        assert (facts.n, facts.q, target.servers.q) == (4, 3, 4)
        assert facts.round_trip_ms >= 5


def mount_command(directory):
    return f'{shlex.join(python_command("qunfs.bench.cells.passthrough", str(directory)))} "$MOUNTPOINT" 0'


@needs_fuse
def test_cells_without_servers(place):
    rivals = [Cell(kind=Kind.RIVAL, rival=name, directory=str(place)) for name in "xy"]
    cells = [PLAIN, Cell(kind=Kind.PASSTHROUGH), structs.replace(PLAIN, directory=str(place)), *rivals]
    rows = measured([Files()], cells, place, rival_mounts={"y": mount_command(place)}).rows
    rows.sort(key=lambda row: cells.index(row.cell))
    assert [row.cell for row in rows] == cells
    assert [bool(row.figures.mount_cpu_us_per_op) for row in rows] == [False, True, False, False, True]
    with pool_in(place, rival_pids={"y": [os.getpid()]}) as pool:
        assert [pool.target(cell, Needs()).knows_processes for cell in cells] == [True, True, True, False, True]
        assert pool.pids() == [os.getpid()]


@needs_fuse
@pytest.mark.skipif(os.geteuid() or not os.access("/dev/net/tun", os.W_OK), reason="needs root and /dev/net/tun")
def test_a_delay_line_slows_the_mount_and_not_the_servers(place):
    cell = structs.replace(B0, delay_ms=50, delay_line=True)
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    os.unshare(os.CLONE_NEWNET)  # The line's device and route must not appear in the machine's own network.
    try:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        with pool_in(place) as pool, (target := pool.target(cell, Needs())).mounted() as (top,):
            began = time.monotonic()
            (top / "directory").mkdir()
            assert time.monotonic() - began >= 0.05
            assert target.system.delay_ms == 0
    finally:
        os.setns(before, 0)
        os.close(before)


@pytest.mark.parametrize(
    ("command", "why"),
    [("echo no such volume; false", "failed: no such volume"), ("exit 3", "exit code 3"), ("true", "must mount")],
)
def test_a_mount_command_that_mounts_nothing_is_reported(place, command, why):
    cell = Cell(kind=Kind.RIVAL, rival="x", directory=str(place))
    with pool_in(place, rival_mounts={"x": command}) as pool, pytest.raises(LocalError, match=why):
        pool.enter_context(pool.target(cell, Needs()).mounted())


@pytest.mark.parametrize(
    ("fields", "needs", "remedy"),
    [
        ({"cluster": "c"}, Needs(is_used_up=True), "--cluster"),
        ({"cluster": "c"}, Needs(arguments=("-x",)), "--cluster"),
        ({"cluster": "c", "b": 1, "fault": Fault.DEAD}, Needs(), "temporary"),
        ({"b": 0, "fault": Fault.LYING}, Needs(), "tolerates"),
        ({"kind": Kind.RIVAL, "rival": "x", "mounts": 2}, Needs(), "--rival-mount"),
        ({"kind": Kind.RIVAL, "rival": "x", "delay_ms": 2, "delay_line": True}, Needs(), "--rival-mount"),
    ],
)
def test_what_a_cell_cannot_do_is_refused(place, fields, needs, remedy):
    with pool_in(place) as pool, pytest.raises(LocalError, match=remedy):
        pool.target(Cell(directory=str(place), **fields), needs)


def test_which_cells_share_a_cluster():
    same = [{"fault": Fault.DEAD}, {"mounts": 4}, {"also": "nocto"}, {"delay_ms": 5, "delay_line": True}]
    other = [{"copy": 1}, {"delay_ms": 5}, {"durability": "sync"}]
    assert [change for change in same + other if site_of(structs.replace(B1, **change)) == site_of(B1)] == same
