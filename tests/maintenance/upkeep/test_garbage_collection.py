import errno
import time

import pytest
import trio

from qunfs.cli.confirmation import NotConfirmed
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.draft import ContentsVersion
from qunfs.client.blocks.encrypted_store import BlockBatch
from qunfs.client.driver.client import QuClient
from qunfs.cluster.times import SAFE_GRACE_S
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import server_group
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.net.blocks.messages import Listed
from qunfs.objects.contents import FRESH_NS
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import pack
from tests.support.clusters import temporary_replicas
from tests.support.upkeep_cluster import AT_ONCE, DATA, UpkeepCluster, User, deleted, total

pytestmark = pytest.mark.full


@pytest.mark.usefixtures("patient_clients")
def test_garbage_goes_after_the_grace_and_nothing_else_does(house: UpkeepCluster) -> None:
    house.do(User.write, b"file", DATA + b"old")
    house.do(User.write, b"file", DATA)
    garbage = total(house.collect_at_once("--dry-run"), "deleted")
    assert garbage >= 2 * 3
    assert house.do(deleted) == 0, "the dry run has marked nothing"
    assert "1 file in 4 blocks; 0 bytes deleted" in house.text("contents gc")
    assert house.do(deleted) == garbage
    assert house.do(User.read, b"file") == DATA


@pytest.mark.parametrize("grace", ["24", "-1h", "nan"])
def test_a_senseless_grace_is_refused(shared: UpkeepCluster, grace: str) -> None:
    assert "--grace" in shared.text("contents gc", "--grace", grace, code=2)


@pytest.mark.parametrize("grace", ["59m", "0"])
def test_a_short_grace_needs_consent(shared: UpkeepCluster, grace: str) -> None:
    with pytest.raises(NotConfirmed):
        shared.text("contents gc", "--grace", grace)
    shared.text("contents gc", "--grace", grace, "--dry-run")
    assert FRESH_NS + 2 * DEFAULT_LIMITS.client_time_window_ns < SAFE_GRACE_S * 10**9


def test_a_root_that_comes_late_gets_a_whole_new_grace(house: UpkeepCluster) -> None:
    version = house.do(User.store, DATA)
    house.do(deleted)
    house.do(User.commit, b"late", version)
    assert house.do(deleted) == 0
    house.do(User.commit, b"late", ContentsVersion())
    assert house.do(deleted) == 0
    assert house.do(deleted) >= 4 * 3


@pytest.mark.parametrize("grace_ns", [0, 1])
def test_what_is_written_behind_the_survey_stays(
    house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch, grace_ns: int
) -> None:
    house.do(User.store, DATA)
    house.do(deleted)
    find = ReferenceScan.find_blocks

    async def race(user: User) -> None:
        async def find_and_write(survey: ReferenceScan, settle: bool) -> None:
            await find(survey, settle)
            await user.write(b"again", DATA)

        monkeypatch.setattr(ReferenceScan, "find_blocks", find_and_write)
        await deleted(user, grace_ns)

    house.do(race)
    assert house.do(User.read, b"again") == DATA


def test_the_marks_of_a_collector_that_overtakes_are_not_due(
    house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    version = house.do(User.store, DATA)
    find = ReferenceScan.find_blocks

    async def overtaken(survey: ReferenceScan, settle: bool) -> None:
        await find(survey, settle)
        monkeypatch.undo()
        await trio.to_thread.run_sync(house.do, deleted)
        await trio.to_thread.run_sync(house.do, User.commit, b"late", version)

    monkeypatch.setattr(ReferenceScan, "find_blocks", overtaken)
    assert house.do(deleted) == 0
    assert house.do(User.read, b"late") == DATA


def test_a_scrub_that_a_collector_overtakes_takes_no_file_for_lost(
    house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    house.do(User.write, b"file", DATA)
    find = ReferenceScan.find_blocks

    async def overtaken(survey: ReferenceScan) -> None:
        await find(survey)
        monkeypatch.undo()
        await trio.to_thread.run_sync(house.do, User.write, b"file", b"new")
        assert await trio.to_thread.run_sync(house.do, deleted, 0)

    monkeypatch.setattr(ReferenceScan, "find_blocks", overtaken)
    assert house.json("contents scrub")["lost"] == []


def test_a_slow_survey_does_not_count_as_grace(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    version = house.do(User.store, DATA)
    find = ReferenceScan.find_blocks
    usage = BlockClient.usage
    house.do(deleted)

    async def a_day_later(blocks: BlockClient, server: int) -> object:
        told = await usage(blocks, server)
        return told._replace(now_ns=told.now_ns + 86400 * 10**9)

    async def slowly(survey: ReferenceScan, settle: bool) -> None:
        await find(survey, settle)
        monkeypatch.setattr(BlockClient, "usage", a_day_later)
        monkeypatch.setattr(JobClock, "now", lambda _: time.time_ns() + 86400 * 10**9)

    monkeypatch.setattr(ReferenceScan, "find_blocks", slowly)
    assert house.do(deleted, 3600 * 10**9) == 0
    house.do(User.commit, b"late", version)
    assert house.do(User.read, b"late") == DATA


def test_a_malevolent_clients_files_neither_stop_it_nor_hurt_others(house: UpkeepCluster) -> None:
    async def mischief(user: User) -> None:
        honest = (await user.write(b"honest", DATA)).root[1:]
        batch = BlockBatch(user.encrypted_store)
        alike = batch.add(b"leaf")
        for _ in range(6):
            alike = batch.add(alike * 256)
        await batch.store()
        roots = {b"alike": b"\6" + alike, b"flat": b"\0" + honest, b"deep": b"\2" + honest, b"gone\x1b": b"\3" * 33}
        for name, root in roots.items():
            await user.commit(name, ContentsVersion(root, 1))
        await user.store(b"garbage")

    house.json("contents scrub", "--quick")  # Forget the losses of earlier tests.
    house.do(mischief)
    assert total(house.collect_at_once(), "deleted") >= 3
    assert house.do(User.read, b"honest") == DATA
    assert house.do(User.read, b"alike") == b"l"
    assert house.json("contents scrub", code=4)["lost"] == ["/deep", "/gone\\x1b"]


def test_an_object_of_another_type_is_no_file() -> None:
    async def count(user: User) -> None:
        obj = (1 << 61) + 12345
        await user.survey.core.update(Call("counter.increment", ((obj, "counter"),), pack(1), SUPERUSER, home=obj))
        await user.store(b"garbage")
        assert await deleted(user, 0) == 1

    with temporary_replicas(0, "async", contents="replicated") as system:  # a counter cannot be removed
        UpkeepCluster(system.cluster).do(count)


def test_nothing_goes_after_an_incomplete_survey(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    house.do(User.write, b"file", DATA)
    query = QuClient.query
    get_from = BlockClient.get_from

    async def refusing(core: QuClient, *calls: Call) -> object:
        if calls[0].method == "attr.contents":
            raise OperationRefused("no")
        return await query(core, *calls)

    async def holders_are_away(blocks: BlockClient, server: int, names: list[bytes]) -> object:
        if any(found := await get_from(blocks, server, names)):
            raise OSError(errno.EHOSTUNREACH, "away")
        return found

    with monkeypatch.context() as patch:
        patch.setattr(BlockClient, "get_from", holders_are_away)
        assert "too few block servers answer" in house.text("contents gc", *AT_ONCE, code=1)
        patch.setattr(QuClient, "query", refusing)
        assert "its blocks are unknown" in house.text("contents gc", *AT_ONCE, code=1)
    assert house.do(User.read, b"file") == DATA


def test_an_endless_listing_is_given_up(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    listing = BlockClient.listing

    async def endless(blocks: BlockClient, server: int, after: bytes = b"") -> list[Listed]:
        monkeypatch.setattr(server_group, "TIMEOUT_S", 0.0)
        if server != 2:
            return await listing(blocks, server, after)
        await trio.sleep(0.01)
        return [Listed((int.from_bytes(after) + 1).to_bytes(32), 1, 0)]

    monkeypatch.setattr(BlockClient, "listing", endless)
    assert list(house.collect_at_once(code=4)["left_out"]) == ["2"]
