"""A scrub resumes, rests and shows its progress, and a repair reads only what it needs."""

import os
import time
from collections import Counter

import pytest
import trio

from qunfs.cli.contents_status import ContentsStatus
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.draft import ContentsVersion
from qunfs.client.driver.registers import open_registers
from qunfs.daemons import upkeep_run
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.maintenance.upkeep import job_progress, job_records, notices, reference_scan, scrubbing
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.net.blocks.names import name_of
from qunfs.net.blocks.placing import preference
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import temporary_replicas
from tests.support.notices import post_fields
from tests.support.upkeep_cluster import DATA, DAY, UpkeepCluster, User, record_of, total

pytestmark = pytest.mark.full

POSITION = "upkeep/scrub-position"


@pytest.fixture
def names(house, monkeypatch):
    """Write twelve files of one block each, and return the sorted block names."""

    async def write(user):
        return sorted([(await user.write(b"%d" % i, os.urandom(99))).root[1:] for i in range(12)])

    monkeypatch.setattr(scrubbing, "_PAGE", 4)
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    put_position(house, "")
    return house.do(write)


@pytest.fixture
def reads(monkeypatch):
    """Count the copies of each block that servers are asked for."""
    counts = Counter()
    get_from = BlockClient.get_from
    monkeypatch.setattr(
        BlockClient, "get_from", lambda self, s, names: counts.update(names) or get_from(self, s, names)
    )
    return counts


def with_registers(house, work):
    async def run():
        async with open_registers(house.cluster) as registers:
            return await work(registers)

    return trio.run(run)


def put_position(house, prefix, **more):
    fields = {"prefix": prefix, "paused_s": 0, "began_ns": time.time_ns(), **more}
    with_registers(house, lambda r: post_fields(r, POSITION, "client-1", fields))


async def delete(user, name, servers):
    for server in servers:
        await user.blocks.condemn(server, [name], time.time_ns())
        await user.blocks.delete(server, [name], time.time_ns())


def scrub_until(house, last):
    save = job_progress.ScrubPosition.save

    async def save_and_stop(self, name, *more):
        await save(self, name, *more)
        if name == last:
            raise LocalError("interrupted")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(job_progress.ScrubPosition, "save", save_and_stop)
        house.text("contents scrub", code=1)


def test_a_resumed_scrub_reads_the_copies_of_a_server_that_was_left_out(house, names, reads, monkeypatch):
    async def run_without_server(self, position):
        self._holders.exclude(server, "it is down")
        return await run(self, position)

    house.json("contents scrub")
    server = preference(names[0], house.cluster.n)[0]
    run = scrubbing.Scrub.run
    with monkeypatch.context() as patch:
        patch.setattr(scrubbing.Scrub, "run", run_without_server)
        patch.setattr(scrubbing.Scrub, "_takers", lambda *_: [])  # Surplus copies would get the blocks read anyway.
        scrub_until(house, names[7])
    reads.clear()
    assert house.json("contents scrub")["resumed"] == 7
    assert sorted(reads) == [name for name in names[:7] if server in preference(name, house.cluster.n)[:3]] + names[7:]


def test_another_client_resumes_and_reports_earlier_losses(house, names, reads):
    scrub_until(house, names[7])
    assert names[7][:5].hex().encode() not in with_registers(house, lambda r: r.read(POSITION))
    for option in ("--quick", "--dry-run"):
        assert house.json("contents scrub", option)["resumed"] == 0
    house.do(delete, names[0], range(house.cluster.n))
    reads.clear()
    done = house.json("contents scrub", "--client", "client-2", code=4)
    assert (done["resumed"], len(done["lost"]), sorted(reads)) == (7, 1, [names[0], *names[7:]])
    assert house.json("contents scrub", code=4)["resumed"] == 0


def test_a_resumed_scrub_reads_the_files_that_have_changed(house, names, reads):
    scrub_until(house, names[-1])
    house.do(User.write, b"new", DATA)
    reads.clear()
    assert house.json("contents scrub")["resumed"] == 11
    assert len(reads.keys() - names) == 4


def test_a_stale_or_forged_position_is_ignored(house, names, monkeypatch):
    put_position(house, "ffffffff", at=int(time.time()) - 4 * DAY, paused_s=4 * DAY)
    assert house.json("contents scrub")["resumed"] == 0
    put_position(house, "no hex")
    assert house.json("contents scrub")["resumed"] == 0
    put_position(house, "ffffffff")
    monkeypatch.setattr(job_progress, "is_upkeep_client", lambda _: False)
    assert house.json("contents scrub")["resumed"] == 0


def test_resuming_does_not_renew_a_position(house, names):
    async def resume(registers):
        await (position := job_progress.ScrubPosition(registers)).load()
        await position.save(names[-1])
        return await notices.read(registers, POSITION, job_progress._Position)

    put_position(house, "80", at=int(time.time()) - DAY, paused_s=DAY)
    assert with_registers(house, resume).paused_s >= 2 * DAY
    put_position(house, "")


def test_an_early_scrub_reads_one_copy_and_does_not_postpone_the_full_one(house, names, reads, monkeypatch):
    duties = set()
    rest = reference_scan.ReferenceScan.rest
    monkeypatch.setattr(reference_scan.ReferenceScan, "rest", lambda self: duties.add(self.duty_percent) or rest(self))
    monkeypatch.setattr(upkeep_run, "_has_losses", lambda *_: True)
    monkeypatch.setattr("qunfs.maintenance.upkeep.schedule._HURRIED_S", 0.0)
    house.do(delete, names[0], preference(names[0], house.cluster.n)[:1])
    since = record_of(house.cluster, "scrub", JobRecord(int(time.time()) - DAY)).since
    record = upkeep_run.run_if_due(house.cluster, "client-1", "scrub")
    assert (record.since, record.failures, duties) == (since, 0, {100})
    assert reads == {names[0]: 2}  # One good copy, and the new one.
    duties.clear()
    record_of(house.cluster, "scrub", JobRecord(since - 7 * DAY))
    assert upkeep_run.run_if_due(house.cluster, "client-1", "scrub").since > since
    assert (sorted(reads), duties) == (names, {25})


def test_a_forged_record_starts_a_full_scrub(house, names, reads):
    with_registers(house, lambda registers: registers.write("upkeep/scrub", b"forged"))
    assert upkeep_run.run_if_due(house.cluster, "client-1", "scrub").has_run
    assert sorted(reads) == names


def test_a_loss_is_repaired_while_the_full_scrub_runs(house, monkeypatch):
    async def run(user):
        async def scrub(survey, _, registers, quick=True):
            duties.append(survey.duty_percent)
            if quick:
                repaired.set()
            await repaired.wait()

        async def with_loss(self, server):
            return (await condition(self, server))._replace(losses=1)

        duties = []
        repaired = trio.Event()
        condition = BlockClient.condition
        monkeypatch.setattr(BlockClient, "condition", with_loss)
        monkeypatch.setattr(upkeep_run, "_scrub", scrub)
        monkeypatch.setattr(upkeep_run, "_LOSS_CHECK_S", 0.0)
        await upkeep_run._scrub_in_full(user.survey, "client-1", object())
        return duties

    assert house.do(run) == [25, 100]


def test_a_repair_falls_back_to_the_next_copy(house, names):
    first, second, third = preference(names[0], house.cluster.n)[:3]

    async def read(user):
        claimed = await user.survey.holders.claims(names[:1])
        await delete(user, names[0], [first, second])
        return await user.survey.holders.read_one(claimed)

    (copies,) = house.do(read)
    assert (copies.servers, copies.sealed is None) == ({third}, False)


def test_filling_a_server_reads_back_one_copy_of_a_batch(house, names, reads, monkeypatch):
    monkeypatch.setattr(scrubbing, "_PAGE", 12)
    server = Counter(s for name in names for s in preference(name, house.cluster.n)[:3]).most_common(1)[0][0]
    house.json("contents scrub")
    house.do(User.empty_server, server)
    reads.clear()
    assert total(house.json("contents scrub", "--quick"), "made") + 1 == reads.total() > 2


def test_a_rest_is_three_times_the_work_at_a_quarter(monkeypatch):
    pauses = []

    async def sleep(seconds):
        pauses.append(seconds)

    survey = reference_scan.ReferenceScan(*[None] * 5, duty_percent=25, _rested_at=5.0)
    with monkeypatch.context() as patch:
        patch.setattr(trio, "sleep", sleep)
        patch.setattr(time, "monotonic", lambda: 7.0)
        trio.run(survey.rest)
    assert pauses == [6.0]


def test_status_shows_a_job_only_while_it_runs(house):
    async def run(user):
        async with open_registers(house.cluster) as registers, job_progress.publishing(registers, "scrub", user.survey):
            user.survey.progress("blocks", 3, 8)
            while not await job_progress.running(registers, "scrub"):
                await trio.lowlevel.checkpoint()
            assert "3 of 8" in await trio.to_thread.run_sync(house.text, "status")
            return await trio.to_thread.run_sync(house.json, "status")

    shown = house.do(run)["contents"]["running"]
    assert [(job, one["done"], one["total"]) for job, one in shown.items()] == [("scrub", 3, 8)]
    assert house.json("status")["contents"]["running"] == {}


def test_a_resumed_scrub_removes_surplus_copies_before_its_position(house, names):
    async def misplace(user):
        for copies in await user.survey.holders.read(names[:2]):
            await user.blocks.put_to(preference(copies.name, house.cluster.n)[-1], {copies.name: copies.sealed})
        await delete(user, names[0], preference(names[0], house.cluster.n)[:1])

    house.do(misplace)
    put_position(house, "ffffffff")
    done = house.json("contents scrub")
    assert (done["resumed"], total(done, "made"), done["removed"]) == (12, 1, 2)


def test_an_early_scrub_still_reports_a_block_that_cannot_be_decrypted(house, names, reads, monkeypatch):
    async def write(user):
        await user.blocks.put({name_of(junk): junk})
        await user.commit(b"junk", ContentsVersion((await user.store(b"x")).root[:1] + name_of(junk), 9))

    junk = os.urandom(99)
    monkeypatch.setattr("qunfs.maintenance.upkeep.schedule._HURRIED_S", 0.0)
    house.do(write)
    assert house.json("contents scrub", code=4)["lost"] == ["/junk"]
    record_of(house.cluster, "scrub", JobRecord(int(time.time()) - DAY))
    reads.clear()
    assert upkeep_run.run_if_due(house.cluster, "client-1", "scrub").failures == 1
    assert list(reads) == [name_of(junk)]
    assert house.json("status")["contents"]["scrub"]["lost_files"] == 1
    house.do(User.clear)
    house.json("contents scrub", "--quick")


def test_prefixes_cover_any_number_of_undecryptable_blocks(house):
    async def save(registers):
        await job_progress.save_undecryptable(registers, many)
        prefixes = await job_progress.undecryptable(registers)
        await job_progress.save_undecryptable(registers, [])
        return prefixes

    many = [os.urandom(32) for _ in range(999)]
    prefixes = with_registers(house, save)
    assert all(name.hex().startswith(prefixes) for name in many)


def test_failing_repairs_do_not_postpone_the_full_scrub():
    record = JobRecord(DAY, DAY)
    full_days = []
    for now in range(DAY + 1800, 23 * DAY, 3600):
        full_days += [now // DAY] * record.is_full_due(7 * DAY, now)
        record = record.after(now, now + 10, "a disk is full")
    assert full_days == [8, 15, 22]


def test_an_early_scrub_repairs_a_block_that_only_a_snapshot_holds(monkeypatch):
    async def write(user):
        name = (await user.write(b"f", b"x" * 99)).root[1:]
        return name, bytes((await user.survey.holders.read([name]))[0].sealed)

    async def state(user):
        (copies,) = await user.survey.holders.read([name])
        return server in copies.servers, (await user.blocks.condition(server)).losses

    monkeypatch.setattr("qunfs.maintenance.upkeep.schedule._HURRIED_S", 0.0)
    with temporary_replicas(1, "async", contents="replicated") as system:
        site = UpkeepCluster(system.cluster)
        name, sealed = site.do(write)
        site.text("snapshot take")
        site.do(lambda user: user.service.remove(SUPERUSER, ROOT, b"f"))
        server = preference(name, site.cluster.n)[0]
        for segment in site.cluster.directory.glob(f"servers/{server}/blocks/*.segment"):
            with segment.open("r+b") as file:
                if (at := file.read().find(sealed)) >= 0:
                    os.pwrite(file.fileno(), bytes(8), at + 50)
        assert site.do(state) == (False, 1)
        since = record_of(site.cluster, "scrub", JobRecord(int(time.time()) - DAY)).since
        record = upkeep_run.run_if_due(site.cluster, "client-1", "scrub")
        assert (record.since, record.failures, site.do(state)) == (since, 0, (True, 0))


def test_status_shows_a_snapshot_while_it_is_taken(house, monkeypatch):
    shown = []

    async def take(*_):
        async with open_registers(house.cluster) as registers:
            while not await job_progress.running(registers, "snapshot"):
                await trio.lowlevel.checkpoint()
        shown.extend((await trio.to_thread.run_sync(status))["contents"]["running"])
        raise LocalError("interrupted")

    def status():
        return ContentsStatus(house.cluster, None).as_object()

    monkeypatch.setattr(SnapshotCreator, "take", take)
    house.text("snapshot take", code=1)
    assert (shown, status()["contents"]["running"]) == (["snapshot"], {})
