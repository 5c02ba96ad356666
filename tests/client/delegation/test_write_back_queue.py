"""The rules of docs/internals/leases.md, "Write-back"."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.nfs.types import nfsstat3
from qunfs.objects.acl import ACCESS_NAME
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.repair_plan import Planner
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import (
    LocalError,
    NoSpace,
    OutcomeUnknown,
    UnknownMethod,
    Unrepairable,
    WrongClock,
    cause_of,
)
from qunfs.protocol.model.lease import LEASE_S
from qunfs.protocol.model.packing import pack
from tests.support.acls import encode
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEIGHBOUR,
    NEW,
    SERVERS,
    USER,
    by,
    chmod,
    commit,
    create,
    file,
    link,
    lookup,
    mkdir,
    note,
    note_synced,
    remove,
    rename,
    setattr_,
    setxattr,
    stat,
    take_over,
    touch,
    wrote,
)
from tests.support.delegation_harness import Actor, DelegationHarness


@pytest.fixture
def holder(stage: DelegationHarness) -> Actor:
    return stage.holder(Mode.ASYNC)


def test_by_default_nothing_is_queued(stage: DelegationHarness) -> None:
    holder = stage.holder()
    assert not holder.knows(chmod(FILE, 0o600))
    assert not holder.knows(create(DIR, b"new"))
    assert not holder.journal.records


@pytest.mark.parametrize(
    ("change", "restricts"),
    [
        (chmod(FILE, 0o666), False),
        (touch(FILE, 7), False),
        (setattr_(FILE, uid=USER.uid, gid=USER.gid), False),
        (chmod(FILE, 0o606), True),
        (chmod(FILE, 0o2660), True),
    ],
)
def test_the_queue_records_what_takes_rights_away(holder: Actor, change: Call, restricts: bool) -> None:
    holder.do(chmod(FILE, 0o660))
    holder.flush()
    assert holder.knows(change)
    assert (holder.client.last_restriction > holder.client.backlog.done) == restricts


def test_a_new_mask_can_take_rights_away(holder: Actor) -> None:
    """User 9 may read like all others for as long as the mask is empty."""
    shut_out = (ACCESS_NAME, encode("u::rw u:9: g:: m:: o::r"), 0)
    assert holder.do(replace(setxattr(FILE, b""), argument=pack(shut_out))).ok
    holder.flush()
    assert holder.knows(chmod(FILE, 0o644))
    assert holder.client.last_restriction > holder.client.backlog.done


def test_an_inherited_journal_goes_once_it_is_sent(holder: Actor) -> None:
    holder.do(link(FILE, DIR, b"second"))
    successor = holder.restart()
    assert successor.journal.records
    assert successor.flush().error is None
    assert not successor.journal.records


def test_a_root_is_never_queued_without_its_blocks(holder: Actor) -> None:
    assert holder.knows(chmod(FILE, 0o600))
    assert not holder.knows(commit(FILE))


def test_what_the_journal_refuses_is_not_queued(holder: Actor) -> None:
    holder.journal.fails = lambda _: True
    assert not holder.knows(chmod(FILE, 0o600))


def test_queued_updates_leave_together_and_in_order(stage: DelegationHarness, holder: Actor) -> None:
    chains = holder.counters["chains"]
    assert all(holder.knows(chmod(FILE, mode)) for mode in (0o600, 0o640, 0o644))
    stage.wait(0.02)
    assert stage.other.mode_of(FILE) == 0o777
    stage.wait(0.02)
    assert stage.other.mode_of(FILE) == 0o644
    assert holder.counters["chains"] == chains + 1
    assert holder.lease


def test_the_backlog_is_bounded(holder: Actor) -> None:
    assert sum(holder.knows(chmod((FILE, DIR)[count % 2], 0o700)) for count in range(520)) == 512


@pytest.mark.full
def test_a_full_backlog_need_not_be_empty_first(stage: DelegationHarness, holder: Actor) -> None:
    tickets = [holder.begin(create(DIR, b"%d" % number, file(2000 + number))) for number in range(514)]
    assert [ticket in holder.completions for ticket in tickets[-3:]] == [True, False, False]
    assert holder.reply(tickets[-1]).ok
    assert len(holder.client.backlog.entries) > 500
    assert holder.restart().do(lookup(DIR, b"513")).ok


@pytest.mark.full
def test_updates_that_wait_keep_their_order(stage: DelegationHarness, holder: Actor) -> None:
    for number in range(512):
        holder.do(create(DIR, b"%d" % number, file(2000 + number)))
    calls = (chmod(FILE, 0o400), by(NEIGHBOUR, note(FILE)), chmod(FILE, 0o666))
    statuses = [holder.reply(ticket).status for ticket in [holder.begin(call) for call in calls]]
    assert statuses == [nfsstat3.NFS3_OK, nfsstat3.NFS3ERR_ACCES, nfsstat3.NFS3_OK]


@pytest.mark.full
def test_an_update_whose_locks_are_in_doubt_is_not_queued_late(holder: Actor) -> None:
    for number in range(512):
        holder.do(create(DIR, b"%d" % number, file(2000 + number)))
    ticket = holder.begin(replace(chmod(FILE, 0o600), only_if=lambda: False))
    assert isinstance(holder.end(ticket).error, OutcomeUnknown)


@pytest.mark.full
def test_a_distant_holder_unpacks_six_files_in_a_round_trip(stage: DelegationHarness) -> None:
    """From the start of the mount, into directories of ten entries."""
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.request_s = 0.01
    began = stage.now
    holder.do(mkdir(ROOT, b"top", DIR))
    for number in range(300):
        if number % 10 == 0:
            calls = [mkdir(DIR, b"%d" % number, where := DIR + SERVERS * (number + 1))]
        else:
            new = file(number)
            calls = [create(where, b"%d" % number, new), wrote(new, 9, mtime=5), chmod(new, 0o600), chmod(new, 0o644)]
        for call in calls:
            assert holder.do(call).ok
            stage.wait(0.0003)
    holder.flush()
    assert (stage.now - began) / (holder.request_s + holder.reply_s) < 300 / 6 + 12


@pytest.mark.full
@pytest.mark.parametrize(("round_trip_s", "users"), [(0.02, (USER, NEIGHBOUR)), (0.1, (USER, USER))])
def test_a_distant_holder_queues_no_more_than_it_can_send(
    stage: DelegationHarness, round_trip_s: float, users: tuple
) -> None:
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.request_s = round_trip_s
    holder.get_busy()
    holder.do(by(NEIGHBOUR, mkdir(ROOT, b"dir", DIR)))
    count = 0
    while holder.knows(by(users[count % 2], create(DIR, b"%d" % count, file(count)))):
        count += 1
    assert count > 16
    began = stage.now
    assert stage.other.do(create(DIR, b"%d" % (count - 1))).status is nfsstat3.NFS3ERR_EXIST
    assert stage.now - began < LEASE_S, "the queue is sent without drawing on the budget for slow holders"


def test_one_quick_chain_does_not_let_the_backlog_swell(stage: DelegationHarness, holder: Actor) -> None:
    for round_trip_s in (0.1, 0.001):
        holder.request_s = round_trip_s
        holder.do(chmod(FILE, 0o600))
        holder.flush()
    holder.request_s = 0.1
    count = 0
    while holder.knows(create(DIR, b"%d" % count, file(2000 + count))):
        count += 1
    began = stage.now
    assert stage.other.do(create(DIR, b"%d" % (count - 1))).status is nfsstat3.NFS3ERR_EXIST
    assert stage.now - began < LEASE_S, "the queue is sent without drawing on the budget for slow holders"


def test_nothing_is_queued_while_disks_are_full(stage: DelegationHarness, holder: Actor) -> None:
    stage.set_space(SpaceLevel.SHORT)
    with pytest.raises(NoSpace):
        holder.do(create(DIR, b"new"))


def test_no_update_overtakes_the_backlog(stage: DelegationHarness, holder: Actor) -> None:
    holder.do(chmod(FILE, 0o600))
    holder.do(create(ROOT, b"new"))
    assert stage.other.mode_of(FILE) == 0o600


def test_a_query_waits_for_its_objects(holder: Actor) -> None:
    holder.do(remove(DIR, b"file", FILE))
    assert not holder.do(stat(FILE)).ok


def test_a_lookup_brings_no_outdated_attributes(holder: Actor) -> None:
    holder.do(chmod(DIR, 0o700))
    assert holder.end(holder.begin(lookup(ROOT, b"dir"))).result[0].followed is None


@pytest.mark.parametrize("killed_after_s", [0.0, 0.0301, 0.0307, 0.05])
def test_the_next_mount_sends_the_rest_once(stage: DelegationHarness, holder: Actor, killed_after_s: float) -> None:
    holder.do(link(FILE, DIR, b"second"))
    stage.wait(killed_after_s)
    successor = holder.restart()
    assert successor.do(stat(FILE)).attributes(FILE).nlink == 2
    assert not successor.log


def test_a_full_journal_repeats_nothing(holder: Actor) -> None:
    holder.do(link(FILE, DIR, b"second"))
    holder.journal.fails = bool
    assert holder.flush().error is None
    assert not Backlog(None, holder.journal.records).entries
    assert holder.restart().do(stat(FILE)).attributes(FILE).nlink == 2


def test_a_broken_journal_holds_the_backlog_up(stage: DelegationHarness, holder: Actor) -> None:
    holder.do(chmod(FILE, 0o600))
    holder.journal.fails = lambda _: True
    assert isinstance(holder.flush().error, LocalError)
    holder.journal.fails = lambda _: False
    stage.wait(1.1)
    assert stage.other.mode_of(FILE) == 0o600


def test_other_answers_end_the_lease(stage: DelegationHarness, holder: Actor) -> None:
    stage.other.client._context.exemptions.add(holder.lease)
    stage.other.do(create(DIR, b"new"))
    holder.do(create(DIR, b"other", file(1)))
    holder.flush()
    assert not holder.lease


def test_both_files_of_one_name_are_kept(stage: DelegationHarness, holder: Actor) -> None:
    holder.do(create(DIR, b"new"))
    holder.do(chmod(NEW, 0o600))
    holder.is_stopped = True
    assert stage.other.do(create(DIR, b"new", file(1))).ok
    successor = holder.restart()
    assert successor.do(lookup(DIR, b"new.conflict-%x" % NEW)).ok
    assert successor.mode_of(NEW) == 0o600
    assert len(successor.log) == successor.client.sender.refused == 1


def test_a_refused_removal_is_told_and_spares_the_contents(stage: DelegationHarness, holder: Actor) -> None:
    holder.do(create(DIR, b"new"))
    holder.flush()
    holder.do(remove(DIR, b"file", FILE))
    holder.do(chmod(NEW, 0o550))
    holder.is_stopped = True
    stage.other.do(chmod(DIR, 0o500))
    successor = holder.restart()
    deleted = []
    successor.client.afterwards(FILE, lambda: deleted.append(FILE))
    assert successor.mode_of(NEW) == 0o550
    assert len(successor.log) == successor.client.sender.refused == 1
    assert not deleted


@pytest.mark.parametrize("between", [[], [chmod(DIR, 0o770)]])
def test_a_file_whose_commit_is_refused_gets_no_new_name(
    stage: DelegationHarness, holder: Actor, between: list
) -> None:
    holder.do(create(DIR, b"tmp"))
    holder.flush()
    for call in (wrote(NEW, 4), *between, link(NEW, DIR, b"also"), rename(DIR, b"tmp", NEW, b"file", FILE)):
        assert holder.do(call).ok
    holder.is_stopped = True
    assert stage.other.do(take_over(NEW)).ok
    successor = holder.restart()
    lost = []
    successor.client.sender.on_lost_writes = lost.append
    successor.flush()
    assert [successor.do(lookup(DIR, name)).ok for name in (b"tmp", b"also")] == [True, False]
    assert successor.do(stat(FILE)).ok
    assert successor.mode_of(DIR) == (0o770 if between else 0o777)
    assert (lost, successor.client.sender.refused) == ([NEW], 3)


def come_back(holder: Actor, how: str) -> Actor:
    holder.is_stopped = how == "killed"
    holder = holder.restart() if how == "killed" else holder
    holder.flush()
    return holder


@pytest.mark.parametrize("how", ["killed", "cut off"])
@pytest.mark.parametrize("theirs", [0o600, 0o777], ids=["another mode", "the former mode"])
def test_a_late_chmod_undoes_nothing(stage: DelegationHarness, holder: Actor, how: str, theirs: int) -> None:
    assert holder.knows(chmod(FILE, 0o666))
    holder.is_stopped = True
    assert stage.other.do(chmod(FILE, theirs)).ok
    assert come_back(holder, how).client.sender.refused == 1
    assert stage.other.mode_of(FILE) == theirs


@pytest.mark.parametrize("how", ["killed", "cut off"])
@pytest.mark.parametrize(
    ("theirs", "mode", "mtime"), [(chmod(FILE, 0o600), 0o600, 6), (touch(FILE, 9), 0o777, 9)], ids=["chmod", "touch"]
)
def test_late_writes_bring_their_size_and_undo_nothing(
    stage: DelegationHarness, holder: Actor, how: str, theirs, mode: int, mtime: int
) -> None:
    assert holder.knows(wrote(FILE, 4, mtime=5))
    assert holder.knows(wrote(FILE, 8, mtime=6, mode=0o666))
    holder.is_stopped = True
    assert stage.other.do(theirs).ok
    assert come_back(holder, how).client.sender.refused == 1
    found = stage.other.do(stat(FILE)).attributes(FILE)
    assert (found.size, found.mode, found.mtime) == (8, mode, mtime)


def test_a_note_is_never_queued(holder: Actor) -> None:
    assert holder.knows(setxattr(FILE, b"1"))
    assert not holder.knows(note(FILE))
    assert not holder.knows(note_synced(FILE))


def test_contents_go_after_the_removal(holder: Actor) -> None:
    deleted = []
    holder.do(remove(DIR, b"file", FILE))
    holder.client.afterwards(FILE, lambda: deleted.append(FILE))
    assert not deleted
    holder.flush()
    assert deleted


@pytest.mark.parametrize(
    ("free_space", "skew_s", "error"), [(SpaceLevel.LOW, 0, NoSpace), (SpaceLevel.ENOUGH, 3600, WrongClock)]
)
def test_a_stopped_chain_is_tried_again(
    stage: DelegationHarness, holder: Actor, free_space: SpaceLevel, skew_s: int, error: type
) -> None:
    holder.do(create(DIR, b"new"))
    stage.set_space(free_space)
    holder.skew_s = skew_s
    assert isinstance(holder.flush().error, error)
    stage.set_space(SpaceLevel.ENOUGH)
    holder.skew_s = 0
    stage.wait(1.1)
    assert stage.other.do(lookup(DIR, b"new")).ok


@pytest.mark.parametrize("error", [UnknownMethod(), Unrepairable(DIR)])
def test_a_chain_is_kept_until_the_servers_can_run_it(
    stage: DelegationHarness, holder: Actor, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    holder.do(create(DIR, b"new"))
    with monkeypatch.context() as patch:
        patch.setattr(Planner, "method", Mock(side_effect=error))
        assert cause_of(holder.flush().error) is error
    stage.wait(1.1)
    assert stage.other.do(lookup(DIR, b"new")).ok


@pytest.mark.parametrize("next_name", [b"free", b"second"])
def test_contents_stay_if_the_file_has_got_another_name(
    stage: DelegationHarness, holder: Actor, next_name: bytes
) -> None:
    deleted = []
    assert holder.do(remove(DIR, b"file", FILE)).attributes(FILE).nlink == 0
    holder.client.afterwards(FILE, lambda: deleted.append(FILE))
    holder.do(create(DIR, next_name))
    holder.is_stopped = True
    assert stage.other.do(link(FILE, DIR, b"second")).ok
    holder.is_stopped = False
    holder.flush()
    assert holder.do(stat(FILE)).attributes(FILE).nlink == 2, "the late removal is refused"
    assert not deleted
