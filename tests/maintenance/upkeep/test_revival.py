"""No client can have a dead writer's commit established after gc has found the file without it."""

from contextlib import suppress
from dataclasses import replace

import pytest

from qunfs.maintenance.scan import object_lists
from qunfs.maintenance.scan.histories import histories_of, is_at_rest
from qunfs.maintenance.scan.lagging import settle
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import reference_scan
from qunfs.nfs.calls import changes_of
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT, TOPOLOGY
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.errors import WrongClock
from qunfs.protocol.model.history import ZERO_TIMESTAMP, Kind
from qunfs.protocol.model.messages import Listed, ListObjectsReply, Reply
from qunfs.protocol.model.packing import pack
from tests.support.scan_harness import ScanHarness

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


OLD = b"\0" + b"o" * 32
NEW = b"\0" + b"n" * 32
EVERYBODY = range(6)
FILE = (1 << 61) + 100


async def written(yard: ScanHarness) -> int:
    """A file that all replicas have, and whose readers ask the last replica last."""
    obj = 1
    while obj % 6:
        where = (await yard.service.mkdir(SUPERUSER, 1, b"%d" % obj, sattr3())).obj
        obj = await yard.create(b"file", where)
    await yard.service.commit(SUPERUSER, obj, sattr3(size=1), None, OLD, yard.wall_ns)
    await settle(yard, obj)
    return obj


def commit(yard: ScanHarness, obj: int) -> Request:
    argument = pack((changes_of(sattr3(size=1)), None, None, 0, NEW, yard.wall_ns))
    return yard.method([yard.view(obj, range(5))], "attr.commit", "attr", argument)


async def root_after(yard: ScanHarness, obj: int, copy: Request) -> bytes:
    """What the file has when a copy that was held back is sent, and completed with a view that favours it."""
    takers = yard.send(copy, EVERYBODY)
    shown = sorted(EVERYBODY, key=lambda server: server not in takers)[:5]
    yard.send(yard.repair(Kind.BARRIER, yard.view(obj, EVERYBODY[:5])), EVERYBODY)
    yard.send(yard.repair(Kind.COPY, yard.view(obj, shown)), EVERYBODY)
    return (await yard.service.contents(SUPERUSER, obj))[2]


async def test_a_copy_that_was_held_back_under_a_barrier_revives_nothing() -> None:
    """One barrier allows a copy of either version.  That of the old one makes five lists agree."""
    yard = ScanHarness()
    obj = await written(yard)
    yard.send(commit(yard, obj), [0, 1, 5])
    assert len(yard.send(yard.repair(Kind.BARRIER, yard.view(obj, range(5))), EVERYBODY)) == 6
    held_back = yard.repair(Kind.COPY, yard.view(obj, [0, 1, 2, 3, 5]))
    assert yard.send(yard.repair(Kind.COPY, yard.view(obj, range(5))), [0, 1]) == [0, 1]
    roots, _ = await yard.survey(settle=True)
    assert await root_after(yard, obj, held_back) == roots[obj]


async def test_replicas_refuse_a_commit_whose_blocks_are_older_than_half_the_grace() -> None:
    yard = ScanHarness()
    obj = await written(yard)
    for replica in yard.replicas.values():
        replica.limits = replace(replica.limits, commit_within_s=10.0)

    async def root_with_blocks_of(age_s: int) -> bytes:
        with suppress(WrongClock):
            await yard.service.commit(SUPERUSER, obj, sattr3(size=1), None, NEW, yard.wall_ns - age_s * 10**9)
        return (await yard.service.contents(SUPERUSER, obj))[2]

    assert await root_with_blocks_of(11) == OLD
    assert await root_with_blocks_of(9) == NEW


async def test_a_barrier_that_all_hold_is_no_rest() -> None:
    yard = ScanHarness()
    obj = await written(yard)
    yard.send(commit(yard, obj), [0, 1, 5])
    yard.send(yard.repair(Kind.BARRIER, yard.view(obj, range(5))), EVERYBODY)
    held_back = yard.repair(Kind.COPY, yard.view(obj, [0, 1, 2, 3, 5]))
    await yard.survey(settle=True)
    assert yard.send(held_back, EVERYBODY) == []


async def test_renewals_of_one_version_are_not_one_record() -> None:
    """A replica that has missed barrier and renewal would still take a rival's copy, like the one that is not heard."""
    yard = ScanHarness()
    obj = await written(yard)
    before = yard.stores[4].history(obj)
    yard.send(commit(yard, obj), [0, 1, 5])
    yard.send(yard.repair(Kind.BARRIER, yard.view(obj, range(5))), EVERYBODY)
    yard.send(yard.repair(Kind.COPY, yard.view(obj, range(5))), range(4))
    shown = {server: yard.stores[server].history(obj) for server in range(4)} | {4: before}
    assert len({history.head.src for history in shown.values()}) == 1
    assert not is_at_rest(yard.quorums, shown)


@pytest.mark.parametrize("away", ["down", "skipped"])
async def test_a_new_file_that_one_list_alone_shows_is_decided(
    away: str, monkeypatch: pytest.MonkeyPatch, autojump_clock
) -> None:
    """Three replicas have it: one lists it, one lies, and one is not heard."""
    monkeypatch.setattr(object_lists, "_PAGE", 4)
    yard = ScanHarness()
    obj = FILE
    yard.send(yard.on_unused([obj], kind="attr"), [0, 1, 2])
    if away == "down":
        yard.down = {2}
    else:
        for first in (5000, 5008):
            yard.send(yard.on_unused(range(first, first + 8)), [2])

    def hide(reply: Reply) -> Reply:
        if not isinstance(reply, ListObjectsReply):
            return reply
        return reply._replace(listed=tuple(one for one in reply.listed if one.obj != obj))

    yard.lies[1] = hide
    await yard.survey(settle=True)
    assert is_at_rest(yard.quorums, yard.histories(obj))


def creation(yard: ScanHarness, obj: int) -> Request:
    """An update of a file and a directory, as a group with a commit is."""
    argument = pack((ROOT, b"file", obj, changes_of(sattr3(mode=0o644)), None))
    views = [yard.view(one, range(yard.quorums.q)) for one in (ROOT, obj)]
    return yard.method(views, "dir.create", ("dir", "attr"), argument)


def skip(yard: ScanHarness, obj: int, barred: list[int], server: int) -> None:
    """A repair of one object goes so far that one server drops what was half done, on all its objects."""
    assert yard.send(yard.repair(Kind.BARRIER, yard.view(obj, barred)), barred) == barred
    assert yard.send(yard.repair(Kind.COPY, yard.view(obj, barred)), [server]) == [server]


async def test_an_update_that_the_repair_of_a_directory_hides_on_a_file_is_decided() -> None:
    """Replica 2 may have its vouchers already, and make it repairable with replica 1 and a liar."""
    yard = ScanHarness()
    create = creation(yard, FILE)
    yard.send(create, [0, 1])
    skip(yard, ROOT, [0, 1, 3, 4, 5], 0)
    assert is_at_rest(yard.quorums, yard.histories(FILE))
    await yard.survey(settle=True)
    assert yard.send(create, [2]) == []


async def test_an_update_that_moves_during_one_look_is_decided(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two replicas take it after they have answered, and two drop it before.  Four and a liar are repairable."""
    yard = ScanHarness(1, 3)
    looks = []
    create = creation(yard, FILE)
    rest = list(range(6, 12))
    yard.send(create, range(4))

    async def look(*arguments):
        looks.append(await histories_of(*arguments))
        if len(looks) > 1:
            return looks[-1]
        assert yard.send(create, [4, 5]) == [4, 5]
        skip(yard, ROOT, [0, 1, 2, *rest], 2)
        skip(yard, FILE, [0, 1, 3, *rest], 3)
        late = await histories_of(*arguments)
        shown = [{**early, 2: then[2], 3: then[3]} for early, then in zip(looks[0], late, strict=True)]
        assert all(is_at_rest(yard.quorums, histories) for histories in shown)
        return shown

    monkeypatch.setattr(reference_scan, "histories_of", look)
    await yard.survey(settle=True)
    assert all(is_at_rest(yard.quorums, yard.histories(obj)) for obj in (ROOT, FILE))


async def test_a_replica_lists_an_object_whose_only_record_it_has_dropped() -> None:
    """So a quorum that lists nothing of an id has never accepted anything there."""
    yard = ScanHarness()
    yard.send(creation(yard, FILE), [0, 1])
    skip(yard, ROOT, [0, 1, 3, 4, 5], 0)
    yard.stores[0].checkpoint()
    assert yard.stores[0].list_objects(TOPOLOGY, 9) == ([Listed(FILE, ZERO_TIMESTAMP, False)], False)


async def test_a_file_that_is_completed_after_the_lists_were_made_is_found(autojump_clock) -> None:
    yard = ScanHarness()
    obj = FILE
    replies = []
    create = creation(yard, obj)
    assert yard.send(create, [0]) == [0]

    def complete(reply: Reply) -> Reply:
        replies.append(reply)
        if len(replies) == 5:
            yard.send(create, range(5))
        return reply

    yard.down, yard.lies = {5}, dict.fromkeys(EVERYBODY, complete)
    assert list((await yard.survey(settle=True))[0]) == [obj]


async def test_files_at_rest_are_not_updated() -> None:
    yard = ScanHarness()
    obj = await yard.create(b"file")
    before = yard.histories(obj)
    await yard.survey(settle=True)
    assert yard.histories(obj) == before
