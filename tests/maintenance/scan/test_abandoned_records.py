"""Whatever a client leaves behind, upkeep comes to its end, finds every file, and says who it was."""

from itertools import count
from random import Random
from types import SimpleNamespace

import pytest
import trio

from qunfs.admin.scan_reports import abandoned_record_lines, abandoned_record_objects
from qunfs.maintenance.scan import object_lists
from qunfs.maintenance.scan.abandoned_records import AbandonedRecords
from qunfs.maintenance.scan.histories import histories_of, is_at_rest
from qunfs.maintenance.scan.lagging import settle
from qunfs.objects.ids import ROOT, TOPOLOGY
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Listed, ListObjectsReply, Query, QueryItem, QueryReply, Reply
from tests.support.scan_harness import GUEST, UPKEEP_CLIENT, ScanHarness

pytestmark = pytest.mark.usefixtures("autojump_clock")


FILE = 1 << 61
DIRECTORY = 1 << 62
LEASE = 0x80 << 56
LAST = (1 << 64) - 1
EVERYBODY = range(6)


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_lists, "_PAGE", 4)


@pytest.mark.full
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("down", [set(), {4}])
async def test_long_lists_of_what_no_other_replica_has_end_nothing(down: set[int], autojump_clock) -> None:
    yard = ScanHarness()
    files = {await yard.create(b"%d" % number): b"" for number in range(8)}
    for server in (0, 1, 2):
        for first in range(FILE + server, FILE + 96, 24):
            assert yard.send(yard.on_unused(range(first, first + 24, 3)), [server])
    yard.down = down
    report = await yard.fsck()
    assert (report.faults, report.files, list(report.abandoned_records)) == ([], 8, [GUEST])
    assert (await yard.dump()).files == 8
    for settling in (False, True):
        roots, abandoned_records = await yard.survey(settling)
        assert (roots, list(abandoned_records)) == (files, [GUEST])


@pytest.mark.full
@pytest.mark.parametrize("obj", [1000, FILE, DIRECTORY, LEASE, LAST])
@pytest.mark.parametrize("kind", ["counter", "junk"])
async def test_rival_updates_of_an_unused_id_do_not_hold_up_a_rebuild(obj: int, kind: str, autojump_clock) -> None:
    yard = ScanHarness()
    for server in (0, 1, 2):  # The ids of leases take no other type.
        assert yard.send(yard.on_unused([obj], kind="lease" if obj == LEASE else kind), [server])
    assert await yard.rebuild(5) == {GUEST: 1}


@pytest.mark.parametrize("obj", [FILE, DIRECTORY])
async def test_an_object_of_a_wrong_type_without_a_name_is_litter_and_no_fault(obj: int) -> None:
    yard = ScanHarness()
    assert yard.send(yard.on_unused([obj], "counter.increment", "counter"), EVERYBODY)
    report = await yard.fsck()
    assert (report.faults, report.abandoned_records) == ([], {GUEST: 1})
    assert await yard.survey(settle=True) == ({}, {GUEST: 1} if obj == FILE else {})


async def test_an_object_of_a_wrong_type_is_settled_all_the_same() -> None:
    yard = ScanHarness()
    yard.send(yard.on_unused([FILE]), [0, 1, 2, 3])
    assert await yard.survey(settle=True) == ({}, {GUEST: 1})
    assert is_at_rest(yard.quorums, yard.histories(FILE))


async def test_litter_is_settled_on_full_disks(autojump_clock) -> None:
    """A replica keeps its list and histories to itself but takes part in updates, so a view may show nothing."""
    yard = ScanHarness()
    yard.send(yard.on_unused([FILE]), [0])
    yard.fill_disks()
    yard.lies[1] = lambda _: None
    assert (await yard.survey(settle=True))[0] == {}


async def test_updates_that_few_replicas_have_of_a_file_in_use_are_litter() -> None:
    yard = ScanHarness()
    obj = await yard.create(b"file")
    holders = yard.quorums.rotated(obj)[:5]
    assert len(yard.send(yard.method([yard.view(obj, holders)], kind="attr"), holders[:2])) == 2
    assert (await yard.fsck()).abandoned_records == {GUEST: 1}


async def test_barriers_are_blamed_on_who_sent_them() -> None:
    yard = ScanHarness()
    yard.send(yard.on_unused([FILE]), [0])
    assert len(yard.send(yard.repair(Kind.BARRIER, yard.view(FILE, range(5)), client=8), [1, 2])) == 2
    assert (await yard.fsck()).abandoned_records == {8: 1}


async def test_a_liar_has_nobody_blamed_and_nobody_for_more() -> None:
    def frame(reply: Reply) -> Reply:
        if not isinstance(reply, ListObjectsReply):
            return reply
        first = [
            one.lt._replace(time=1, client=client) for one in reply.listed[:1] for client in (UPKEEP_CLIENT, GUEST)
        ]
        return reply._replace(listed=tuple(Listed(FILE + n, lt, False) for n, lt in enumerate(first * 20)))

    yard = ScanHarness()
    await yard.create(b"file")
    yard.lies[5] = frame
    assert (await yard.fsck()).abandoned_records == {}
    yard.send(yard.on_unused([1000]), [0])
    assert (await yard.fsck()).abandoned_records == {GUEST: 1}


async def test_what_a_liar_denies_of_a_finished_update_is_no_litter() -> None:
    yard = ScanHarness()
    obj = await yard.create(b"file")
    liar = obj % 6
    unused = await yard.ask(0, Query((QueryItem((FILE,), (b"",)),)), 1.0)
    yard.lies[liar] = lambda reply: unused if isinstance(reply, QueryReply) else reply
    abandoned_records = AbandonedRecords(yard, yard.quorums)
    await abandoned_records.examine([obj], EVERYBODY)
    assert abandoned_records.by_client() == {}


async def test_an_update_that_is_under_way_is_no_litter() -> None:
    yard = ScanHarness()
    request = yard.on_unused([FILE])
    replies = []
    yard.send(request, [0, 1])

    def goes_on(reply: Reply) -> Reply:
        replies.append(reply)
        if len(replies) == 6:
            yard.send(request, EVERYBODY)
        return reply

    yard.lies = dict.fromkeys(EVERYBODY, goes_on)
    abandoned_records = AbandonedRecords(yard, yard.quorums)
    await abandoned_records.examine([FILE], EVERYBODY)
    assert abandoned_records.by_client() == {}


async def test_a_silent_replica_is_not_waited_for_long_after_a_quorum(autojump_clock) -> None:
    yard = ScanHarness()
    yard.down = {3}
    (shown,) = await histories_of(yard, yard.quorums, EVERYBODY, [ROOT])
    assert (len(shown), autojump_clock.current_time()) == (5, 1.0)


def test_a_client_that_was_removed_is_told_of_by_its_number() -> None:
    cluster = SimpleNamespace(clients=[SimpleNamespace(index=2, name="guest")])
    named, removed = abandoned_record_lines(cluster, {2: 1, 3: 9})
    assert named.startswith("client guest has abandoned records on at least 1 object;")
    assert removed == "client number 3, which was removed, has abandoned records on at least 9 objects"
    assert abandoned_record_objects(cluster, {3: 9}) == [{"client": 3, "name": None, "objects": 9}]


def strew(yard: ScanHarness, chance: Random, used: list[int]) -> None:
    """Updates, barriers and copies of one or several objects, each with some view and for some replicas."""
    ids = [*used, 1000, FILE, FILE + 1, FILE + 2, DIRECTORY, LEASE, LAST]
    n = yard.quorums.n
    q = yard.quorums.q
    for _ in range(40):
        objects = sorted(chance.sample(ids, chance.choice([1, 1, 2, 3])))
        for kind in (Kind.METHOD, Kind.BARRIER, Kind.COPY)[: chance.randint(1, 3)]:
            shown = chance.sample(range(n), q)
            views = [yard.view(obj, shown) for obj in objects]
            if kind is Kind.METHOD:
                name = chance.choice(["void", "counter.increment"])
                claimed = chance.choice(["attr", "dir", "counter"])
                fresh = chance.random() < 0.5
                request = yard.on_unused(objects, name, claimed) if fresh else yard.method(views, name, claimed)
            else:
                request = yard.repair(kind, *views)
            yard.send(request, chance.sample(range(n), chance.randint(1, n)))


@pytest.mark.full
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("command", ["gc", "scrub", "fsck", "dump", "rebuild"])
@pytest.mark.parametrize("seed", range(4))
async def test_upkeep_ends_whatever_was_strewn(command: str, seed: int, autojump_clock) -> None:
    chance = Random(seed)
    yard = ScanHarness(1, 1 + seed % 2)
    files = {await yard.create(name): b"" for name in (b"a", b"b")}
    strew(yard, chance, [ROOT, TOPOLOGY, *files])
    others = chance.sample(range(yard.quorums.n), yard.quorums.t)
    yard.down = set(others[command == "rebuild" : chance.randint(0, len(others))])
    if command == "rebuild":
        assert set(await yard.rebuild(others[0])) <= {GUEST}
    elif command == "dump":
        written = await yard.dump()
        assert (written.files, written.left_out, written.mended) == (2, 0, 0)
    elif command == "fsck":
        report = await yard.fsck(repair=True)
        assert (report.faults, report.files, list(report.abandoned_records)) == ([], 2, [GUEST])
    else:
        roots, abandoned_records = await yard.survey(settle=command == "gc")
        assert (roots, list(abandoned_records)) == (files, [GUEST])


async def test_creations_that_fail_within_a_group_are_no_litter() -> None:
    """Their ids get a version without state."""
    yard = ScanHarness()
    await yard.create(b"first")
    async with trio.open_nursery() as nursery:
        for number in range(12):
            nursery.start_soon(yard.create, b"%d" % (number // 2))
    report = await yard.fsck()
    assert (report.files, report.abandoned_records) == (7, {})
    assert max(state.objects for state in report.replicas) > 9


@pytest.mark.usefixtures("small_pages")
async def test_replicas_that_were_late_once_are_asked_again_after_the_lists(autojump_clock, monkeypatch) -> None:
    """Else no quorum is left to show that objects are at rest, and a collection rewrites them all."""
    monkeypatch.setattr(object_lists, "_AGAIN_S", 0.0)
    yard = ScanHarness()
    for number in range(24):
        await yard.create(b"%d" % number)

    def late_at(page: int):
        pages = count()
        return lambda reply: None if isinstance(reply, ListObjectsReply) and next(pages) == page else reply

    before = {obj: yard.histories(obj) for obj in (await yard.survey(settle=False))[0]}
    yard.lies = {0: late_at(0), 1: late_at(3)}
    assert (await yard.survey(settle=True))[0].keys() == before.keys()
    assert {obj: yard.histories(obj) for obj in before} == before
    yard.lies = {0: late_at(0), 1: late_at(3)}
    report = await yard.fsck()
    assert all(state.answered for state in report.replicas)
    assert [note for note in report.notes if note.startswith("replica 0 ") and "was slow" in note]


async def test_fsck_waits_for_a_slow_replica_to_say_that_it_is_behind(autojump_clock) -> None:
    yard = ScanHarness()
    obj = await yard.create(b"file")
    slow = yard.quorums.rotated(obj)[0]
    ask = yard.ask
    yard.down = {slow}
    await settle(yard, obj)
    yard.down = set()

    async def slowly(server: int, question, timeout_s: float) -> Reply | None:
        await trio.sleep(2.0 * (server == slow))
        return await ask(server, question, timeout_s)

    yard.ask = slowly
    assert (await yard.fsck()).replicas[slow].due == 1
