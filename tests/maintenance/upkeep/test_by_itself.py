"""Upkeep as "up" starts it, and the records by which machines take turns."""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.admin.servers import stop_upkeep, upkeep_pid
from qunfs.base.open_files import open_files
from qunfs.base.own_code import arguments_of
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster
from qunfs.cluster.file import text_of
from qunfs.cluster.times import parse_times
from qunfs.daemons import upkeep_run
from qunfs.host import processes
from qunfs.maintenance.upkeep import job_records
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import ASYNC, up
from tests.support.notices import post_fields
from tests.support.programs import QUNFS, done, eventually, qunfs
from tests.support.prometheus import address_in, get
from tests.support.upkeep_cluster import DATA, DAY, UpkeepCluster, User, deleted, record_of

pytestmark = pytest.mark.long


@pytest.fixture
def small(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated", times=parse_times(request.param))
    with up(made.directory, *ASYNC, "--metrics", 0):
        yield made


def problems(made: Cluster) -> list[str]:
    return json.loads(qunfs("status", made.directory, "--check", "--json", "--timeout", 60).stdout)["problems"]


async def blocks_held(user: User) -> int:
    return (await user.blocks.usage(0)).blocks


@pytest.mark.parametrize("small", ["gc_every=1s,gc_grace=4s,scrub_every=off"], indirect=True)
def test_room_comes_back_after_up_and_silence_shows_when_upkeep_is_gone(small: Cluster) -> None:
    house = UpkeepCluster(small)
    pid = upkeep_pid(small)
    house.do(User.store, DATA)
    eventually(lambda: house.do(blocks_held) == 0)
    assert record_of(small, "scrub") is None
    done("up", small.directory, *ASYNC)
    assert upkeep_pid(small) == pid

    stop_upkeep(small)
    assert not arguments_of(pid)
    (line,) = eventually(lambda: problems(small))
    assert line.startswith("no gc has ended since")
    with subprocess.Popen([*QUNFS, "upkeep", small.directory]) as by_hand:
        try:
            eventually(lambda: not problems(small))
        finally:
            by_hand.terminate()
    assert by_hand.returncode == 0


@pytest.mark.parametrize("small", ["gc_every=off,scrub_every=2s"], indirect=True)
def test_a_lost_file_shows_in_the_check_and_the_metrics_until_it_is_removed(small: Cluster) -> None:
    house = UpkeepCluster(small)
    house.do(User.write, b"precious", DATA)
    house.do(User.empty_server, 0)
    (line,) = eventually(lambda: [one for one in problems(small) if one.startswith("scrub failed")])
    assert "precious" not in line
    assert "/precious" in (small.directory / "log/upkeep.log").read_text()
    assert line.endswith(f"qunfs contents scrub {small.directory}")
    page = address_in(small.directory / "log/upkeep.log")
    eventually(lambda: 'task="scrub"} 1.0' in get(page)[1].partition("qunfs_upkeep_late")[0])
    house.do(User.clear)
    eventually(lambda: not problems(small))


@pytest.mark.parametrize("small", ["gc_every=1d"], indirect=True)
def test_a_period_outlasts_a_restart_and_upkeep_does_not_outlast_its_cluster(small: Cluster, tmp_path: Path) -> None:
    assert problems(small) == []
    first = record_of(small)
    pid = upkeep_pid(small)
    done("down", small.directory)
    assert not arguments_of(pid)
    done("up", small.directory, *ASYNC)
    assert upkeep_run.run_if_due(small, "client-1", "gc") == first
    assert not first.has_run

    pid = upkeep_pid(small)
    eventually(lambda: str(small.run_directory) in dict(open_files(pid)).values())
    processes.stop(small, [0])
    shutil.rmtree(small.run_directory)
    assert processes.wait_gone([pid], 120) == []


@pytest.mark.full
def test_of_two_machines_one_runs_and_the_other_takes_over_from_the_dead(
    shared: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts = iter(range(9))
    won = []
    monkeypatch.setattr(job_records.socket, "gethostname", lambda: f"host{next(hosts)}")

    async def claim(client: str) -> None:
        async with open_registers(shared.cluster, client=client) as registers:
            won.append((await job_records.claim(registers, "gc", client, DAY))[1])

    async def both() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(claim, "client-1")
            nursery.start_soon(claim, "client-2")

    record_of(shared.cluster, put=JobRecord(int(time.time()) - DAY - 1))
    trio.run(both)
    assert sorted(won) == [False, True]
    trio.run(claim, "client-3")
    now = time.time
    monkeypatch.setattr(time, "time", lambda: now() + 181)
    trio.run(claim, "client-3")
    assert won[2:] == [False, True]


@pytest.mark.full
def test_a_failure_is_told_to_all_and_a_run_by_hand_ends_it(
    house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    house.do(User.create, b"first")

    async def fail(*_: object) -> None:
        raise LocalError("too few block servers answer")

    monkeypatch.setattr(upkeep_run, "collect", fail)
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    record_of(house.cluster, put=JobRecord(int(time.time()) - DAY - 1))
    assert upkeep_run.run_if_due(house.cluster, "client-1", "gc").failures == 1
    house.text("contents scrub", "--quick")  # An earlier test's scrub may have found losses.
    told = house.json("status", "--check", "--client", "client-2", "--timeout", 60, code=1)
    assert told["problems"][0].startswith("gc failed: too few block servers answer; ")
    house.text("contents gc", "--dry-run")
    assert record_of(house.cluster).failures == 1
    house.text("contents gc")
    assert "last gc, " in house.text("status", "--verbose")
    assert house.json("status", "--check", "--timeout", 60)["problems"] == []


@pytest.mark.full
def test_a_record_holds_no_free_text_even_if_an_earlier_release_wrote_it(house: UpkeepCluster) -> None:
    failed = JobRecord(int(time.time()), failures=1, trouble="1 files cannot be read in full, such as /secret")

    async def run() -> None:
        async with open_registers(house.cluster) as registers:
            await job_records.write(registers, "scrub", "client-1", failed)
            assert b"secret" not in await registers.read("upkeep/scrub")
            await post_fields(registers, "upkeep/scrub", "client-1", failed._asdict() | {"at": failed.since})
            assert b"secret" in await registers.read("upkeep/scrub")
            record = await job_records.read(registers, "scrub")
            assert (record.failures, record.trouble) == (1, "files cannot be read in full")
            assert b"secret" not in await registers.read("upkeep/scrub")
            await job_records.note_end(registers, "scrub", "client-1", time.time())

    trio.run(run)


async def no_sense(*_: object) -> list[None]:
    return [None]


@pytest.mark.full
def test_gc_fails_when_the_root_cannot_be_read(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    house.do(User.create, b"first")
    finished = []

    async def noting(*given):
        finished.append(await collect(*given))
        return finished[-1]

    def gc_that_is_due() -> JobRecord:
        record_of(house.cluster, put=JobRecord(int(time.time()) - DAY - 1))
        return upkeep_run.run_if_due(house.cluster, "client-1", "gc")

    monkeypatch.setattr(upkeep_run, "collect", noting)
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    with monkeypatch.context() as unreadable:
        unreadable.setattr("qunfs.maintenance.upkeep.reference_scan.replies", no_sense)
        refused = gc_that_is_due()
    assert "root directory" in refused.trouble
    assert (refused.failures, len(finished)) == (1, 0)
    assert (gc_that_is_due().failures, len(finished)) == (0, 1)


@pytest.mark.parametrize("small", ["gc_grace=1s"], indirect=True)
@pytest.mark.parametrize("reloads", [True, False])
def test_gc_does_not_go_by_a_grace_that_the_replicas_do_not_have(small: Cluster, reloads: bool) -> None:
    """An older file would delete what a longer grace is to keep, and a newer one what replicas still take."""
    house = UpkeepCluster(small)
    path = small.directory / cluster.FILE_NAME
    house.do(User.store, DATA)
    house.do(deleted, DAY * 10**9)
    held = house.do(blocks_held)
    path.write_text(text_of(replace(small, version=2, times=parse_times("gc_grace=30d" if reloads else "gc_grace=2s"))))
    if reloads:
        done("reload", small.directory)
    here = small if reloads else cluster.load(small.directory)
    eventually(lambda: house.do(deleted_in_dry_run))
    record_of(here, put=JobRecord(int(time.time()) - DAY - 1))
    assert "another version of cluster.toml" in upkeep_run.run_if_due(here, "client-1", "gc").trouble
    assert house.do(blocks_held) == held


async def deleted_in_dry_run(user: User) -> int:
    return (await collect(user.survey, 2 * 10**9, dry_run=True)).servers[0].deleted


def test_a_client_that_may_not_act_for_root_cannot_put_a_job_off(
    shared: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_records, "is_upkeep_client", lambda client: client.name != "client-4")
    fresh = JobRecord(int(time.time()), has_run=True)
    assert record_of(shared.cluster, put=fresh, client="client-4").due(DAY) < time.time()
    assert record_of(shared.cluster, put=fresh._replace(since=1 << 60)).due(DAY) < time.time() + DAY + 2
