"""The lists of single replicas, some of which lie, are silent or go on for ever."""

import pytest
import trio
import trio.testing

from qunfs.maintenance.scan import object_lists
from qunfs.maintenance.scan.object_lists import GapSearch, ObjectListComparison
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.messages import Listed, ListObjects, ListObjectsReply, Status
from qunfs.protocol.model.quorum import mask_of, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from tests.support.damage import VERSION, CheckedNamespace

pytestmark = pytest.mark.usefixtures("autojump_clock")


OLDER = LogicalTimestamp(0, 0, 1, bytes(32))
NEWER = LogicalTimestamp(2, 0, 1, bytes(32))
QUORUMS = threshold(1)
LIAR = 2


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_lists, "_PAGE", 3)
    monkeypatch.setattr(object_lists, "_BUSY_S", 0.0)


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_lists, "BUSY_MAX_S", 0.2)
    monkeypatch.setattr(object_lists, "_BUSY_S", 0.05)  # The test's clock runs only during waits.


async def taken(bench: CheckedNamespace, quorums=QUORUMS) -> tuple[ObjectListComparison, list[int]]:
    found: list[int] = []
    counted = ObjectListComparison(bench.replicas, quorums, lambda _: None)
    await counted.take(found.extend)
    return counted, found


def answered(*listed: Listed, more: bool = False) -> ListObjectsReply:
    return ListObjectsReply(Status.ANSWERED, listed, more)


async def test_all_that_is_there_is_listed_once(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    counted, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})
    assert [state.behind for state in counted.states] == [0] * 6
    assert bench.replicas.rolls < 6 * 4


@pytest.mark.parametrize("server", [0, 5])
async def test_what_one_replica_alone_lists_is_not_there(
    bench: CheckedNamespace, tree: dict[str, int], server: int
) -> None:
    ghost = bench.spoil.fresh()

    def lie(question: ListObjects, _: ListObjectsReply) -> ListObjectsReply:
        return answered(*[Listed(ghost + n, VERSION, True) for n in range(3) if ghost + n > question.after])

    bench.replicas.told[server] = lie
    counted, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})
    assert counted.states[server].behind == 7  # the topology too


async def test_what_one_replica_does_not_list_is_there(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    bench.replicas.told[LIAR] = lambda _, reply: answered()
    _, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})


async def test_what_two_replicas_do_not_list_is_there(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    """One lies, and no quorum needed the other."""
    bench.replicas.told |= dict.fromkeys((LIAR, 4), lambda _, reply: answered())
    _, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})


async def test_objects_on_which_no_quorum_agrees_are_told_of(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    def newer(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        listed = [one._replace(lt=NEWER) if one.obj == tree["g"] else one for one in reply.listed]
        return answered(*listed, more=reply.more)

    bench.replicas.told |= {0: newer, 1: newer}
    unsettled: list[int] = []
    await ObjectListComparison(bench.replicas, QUORUMS, lambda _: None, unsettled.append).take(lambda _: None)
    assert unsettled == [tree["g"]]


@pytest.mark.parametrize(
    ("times", "is_suspect"),
    [((9, 9, 9, 9, 0, 0), False), ((1, 1, 1, 1, 0, 9), False), ((9, 9, 9, 0, 0, 0), True), ((1, 2, 3, 4, 5, 6), True)],
    ids=["one lags, one hides", "one lags, one is ahead", "three lack it", "six moments"],
)
async def test_only_a_gap_is_worth_a_query(bench: CheckedNamespace, times: tuple[int, ...], is_suspect: bool) -> None:
    for server, time in enumerate(times):
        listed = [Listed(7, LogicalTimestamp(time, 0, 1, bytes(32)), False)] if time else []
        bench.replicas.told[server] = lambda *_, listed=listed: answered(*listed)
    suspects: list[int] = []
    await GapSearch(bench.replicas, QUORUMS, lambda _: None).take(suspects.extend)
    assert suspects == [7] * is_suspect


def endless(question: ListObjects, _: ListObjectsReply) -> ListObjectsReply:
    return answered(*[Listed(question.after + n, VERSION, True) for n in (1, 2, 3)], more=True)


def counting(bench: CheckedNamespace, most: int) -> None:
    """Fail instead of listing for ever."""
    ask = bench.replicas.ask

    async def counted(*arguments):
        assert bench.replicas.rolls < most
        return await ask(*arguments)

    bench.replicas.ask = counted


async def test_a_list_that_goes_on_for_ever_costs_two_pages_a_step(
    bench: CheckedNamespace, tree: dict[str, int]
) -> None:
    bench.replicas.told[LIAR] = endless
    counting(bench, 5 * 3 + 2 * 3 + 1)
    counted, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})
    assert counted.skipped == {LIAR}


async def test_fsck_says_whose_list_it_has_skipped(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    bench.replicas.told[LIAR] = endless
    report = await bench.check()
    assert (report.faults, report.abandoned_records) == ([], {})
    assert [note for note in report.notes if f"replica {LIAR} lists far more objects" in note]


async def test_a_replica_that_was_late_once_frees_the_census_from_an_endless_list(
    bench: CheckedNamespace, tree: dict[str, int], autojump_clock: trio.testing.MockClock
) -> None:
    def slowly(question: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        autojump_clock.jump(1.0)
        return endless(question, reply)

    bench.replicas.told |= {LIAR: slowly, 0: lambda _, reply: reply if autojump_clock.current_time() > 9 else None}
    counting(bench, 200)
    _, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})


async def test_lists_of_what_quorums_hold_are_not_skipped(
    bench: CheckedNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replica 0 has everything, each of the others lacks a fifth."""
    monkeypatch.setattr(object_lists, "_PAGE", 10)
    ids = range(5000, 5100)
    for server in range(6):
        held = [Listed(obj, VERSION, True) for obj in ids if obj % 5 + 1 != server]

        def listing(question: ListObjects, _: ListObjectsReply, held: list[Listed] = held) -> ListObjectsReply:
            rest = [one for one in held if one.obj > question.after]
            return answered(*rest[:10], more=len(rest) > 10)

        bench.replicas.told[server] = listing
    counted, found = await taken(bench)
    assert (found, counted.skipped) == (list(ids), set())
    assert [state.objects for state in counted.states] == [100, 80, 80, 80, 80, 80]


@pytest.mark.parametrize(
    "lie",
    [
        lambda question, reply: answered(Listed(1, VERSION, True), more=True),
        lambda question, reply: answered(more=True),
        lambda question, reply: answered(*reply.listed[:2], more=True),
        lambda question, reply: ListObjectsReply(Status.REFUSED),
        lambda question, reply: ListObjectsReply(Status.ACCEPTED, reply.listed, True),
        lambda question, reply: None,
    ],
    ids=["the same again", "nothing and more", "few and more", "refused", "odd status", "silent"],
)
async def test_one_replica_that_does_not_list_properly_stops_nothing(bench: CheckedNamespace, tree, lie) -> None:
    bench.replicas.told[LIAR] = lie
    counted, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})
    assert list(counted.failures) == [LIAR]


async def test_two_silent_replicas_leave_no_quorum(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    for server in (1, 4):
        bench.replicas.told[server] = lambda question, reply: None
    with pytest.raises(LocalError, match=r"too few replicas .*1: it did not answer in time; 4: "):
        await taken(bench)


async def test_replicas_that_restart_in_turn_leave_a_quorum(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    for number in range(12):
        tree[str(number)] = await bench.make(ROOT, b"%d" % number)
    found: list[int] = []
    steps: list[str] = []

    def next_goes_down(text: str) -> None:
        steps.append(text)
        bench.replicas.told.clear()
        bench.replicas.told[len(steps) % 6] = lambda question, reply: None

    await ObjectListComparison(bench.replicas, QUORUMS, next_goes_down).take(found.extend)
    assert found == sorted({ROOT, *tree.values()})


async def test_a_busy_replica_is_asked_again(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    turns = iter(range(1000))
    bench.replicas.told[LIAR] = lambda _, reply: reply if next(turns) % 3 == 0 else ListObjectsReply(Status.BUSY)
    counted, _ = await taken(bench)
    assert counted.states[LIAR].answered
    assert counted.failures == {}


async def test_a_replica_that_is_busy_for_ever_is_left_out(
    bench: CheckedNamespace, tree: dict[str, int], hasty: None
) -> None:
    bench.replicas.told[LIAR] = lambda question, reply: ListObjectsReply(Status.BUSY)
    with trio.fail_after(200.0):
        counted, found = await taken(bench)
    assert found == sorted({ROOT, *tree.values()})
    assert counted.failures == {LIAR: "it was busy for too long"}


async def test_a_replica_that_is_busy_for_ever_at_the_second_look(
    bench: CheckedNamespace, tree: dict[str, int], hasty: None
) -> None:
    def lie(question: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        if question.most == 1:
            return ListObjectsReply(Status.BUSY)
        listed = [one._replace(present=one.obj != tree["g"]) for one in reply.listed]
        return answered(*listed, more=reply.more)

    bench.replicas.told[LIAR] = lie
    with trio.fail_after(200.0):
        report = await bench.check()
    assert report.faults == []
    assert f"replica {LIAR} was left out: it was busy for too long" in report.notes


async def test_a_page_may_be_full_and_the_last(bench: CheckedNamespace) -> None:
    """The root and the topology and one object more are three."""
    await bench.make(ROOT, b"f")
    counted, found = await taken(bench)
    assert len(found) == 2
    assert (counted.failures, bench.replicas.rolls) == ({}, 6)


async def test_older_and_unfinished_versions_are_counted(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    def old(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        return answered(*[one._replace(lt=OLDER) for one in reply.listed], more=reply.more)

    def new(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        return answered(*[one._replace(lt=NEWER) for one in reply.listed], more=reply.more)

    bench.replicas.told |= {0: old, 5: new}
    counted, _ = await taken(bench)
    assert counted.states[0].behind == counted.states[5].ahead == 7
    assert all(mask == 1 for mask in counted.due.values())
    # all but those whose ids leave replica 0 out: it is the last that is asked
    assert set(counted.due) == {obj for obj in (ROOT, 2, *tree.values()) if obj % 6 != 1}


async def test_another_state_at_the_same_version_is_a_contradiction(
    bench: CheckedNamespace, tree: dict[str, int]
) -> None:
    def lie(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        listed = [one._replace(present=one.obj != tree["g"]) for one in reply.listed]
        return answered(*listed, more=reply.more)

    bench.replicas.told[LIAR] = lie
    report = await bench.check(repair=True)
    (fault,) = report.faults
    assert (fault.kind.value, fault.obj, fault.seen, fault.fate.value) == (
        "replica-contradicts",
        tree["g"],
        (LIAR,),
        "left",
    )
    assert report.files == 2


async def test_it_is_none_when_it_is_gone_at_the_second_look(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    looks = iter(range(1000))

    def once(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        first = next(looks) < 3
        return answered(*[one._replace(present=one.present and not first) for one in reply.listed], more=reply.more)

    bench.replicas.told[LIAR] = once
    assert (await bench.check()).faults == []


async def test_a_group_that_lies_as_a_whole(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    """More replicas than one can be malevolent when they are the right ones: what they alone list is not there."""
    quorums = recursive_threshold([(1, 1), (0, 1)])
    group = range(4)
    assert not quorums.exceeds_malevolent(mask_of(group))
    ghost = bench.spoil.fresh()

    def lie(question: ListObjects, _: ListObjectsReply) -> ListObjectsReply:
        return answered(*[one for one in (Listed(ghost, VERSION, True),) if one.obj > question.after])

    bench.replicas.told |= dict.fromkeys(group, lie)
    _, found = await taken(bench, quorums)
    assert found == sorted({ROOT, *tree.values()})


async def test_a_name_stays_whose_object_some_replica_still_holds(
    bench: CheckedNamespace, tree: dict[str, int]
) -> None:
    def remembers(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        listed = [one._replace(lt=NEWER, present=True) if one.obj == tree["g"] else one for one in reply.listed]
        return answered(*listed, more=reply.more)

    bench.spoil.absent(tree["g"])
    bench.replicas.told[2] = remembers
    (fault,) = (await bench.check(repair=True)).faults
    assert (fault.path, fault.fate.value) == ("/a/g", "left")
    assert "replicas [2] still hold" in fault.why
    bench.replicas.told.clear()
    await bench.mended()


async def test_who_is_still_learning_is_told_of(bench: CheckedNamespace) -> None:
    bench.replicas.rebuild.add(3)
    report = await bench.check()
    assert [note for note in report.notes if "replica 3 has lost its data" in note]


async def test_a_version_that_a_quorum_may_hide_is_told_of_and_not_given_up(
    bench: CheckedNamespace, tree: dict[str, int]
) -> None:
    def newer(_: ListObjects, reply: ListObjectsReply) -> ListObjectsReply:
        listed = [one._replace(lt=NEWER) if one.obj == tree["g"] else one for one in reply.listed]
        return answered(*listed, more=reply.more)

    bench.replicas.told |= {0: newer, 1: newer}
    bench.replicas.heads |= {0: NEWER, 1: NEWER}
    assert (await bench.check()).unseen == 0, "nobody can have been told of it: the others have forgotten nothing"
    bench.replicas.reborn = {2, 3, 4}
    report = await bench.check(repair=True)
    assert (report.faults, report.unseen) == ([], 1)
    assert [note for note in report.notes if "1, such as /a/g" in note]
    assert not any(state.synchronised for state in report.replicas)
    bench.replicas.told[2] = newer
    assert (await bench.check()).unseen == 0
