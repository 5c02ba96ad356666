"""The rules of qunfs/client/delegation/conflicts.py, and chains that are sent hours late."""

from dataclasses import replace

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import changes_of, query_call
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.lock_names import badge_of
from qunfs.objects.locks import PUBLISH
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import WrongClock
from qunfs.protocol.model.lease import PASSES_MAX
from qunfs.protocol.model.packing import pack
from tests.client.delegation.steps import killed_with, sent_after
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEW,
    SERVERS,
    USER,
    chmod,
    create,
    file,
    lookup,
    mkdir,
    remove,
    rename,
    rmdir,
    setattr_,
    setxattr,
    stat,
    take,
    vain,
    wrote,
)
from tests.support.delegation_harness import Actor, DelegationHarness

SUB = DIR + SERVERS


@pytest.fixture
def holder(stage: DelegationHarness) -> Actor:
    holder = stage.holder(Mode.ASYNC)
    assert holder.do(create(DIR, b"tmp")).ok
    assert holder.do(mkdir(DIR, b"sub", SUB)).ok
    holder.flush()
    return holder


def locking(obj: int, number: int = 0) -> Call:
    name = (2).to_bytes(4) + number.to_bytes(20)
    span = (1, number, number + 1, False, 1, b"")
    argument = (name, True, False, False, 0, True, b"", (span,), (), ())
    return Call(PUBLISH, ((obj, "attr"),), pack(argument), USER, obj, lease=badge_of(2))


DESTRUCTIVE = {
    "remove": (remove(DIR, b"file", FILE), FILE),
    "replace": (rename(DIR, b"tmp", NEW, b"file", FILE), FILE),
    "rmdir": (rmdir(DIR, b"sub", SUB), SUB),
    "chmod": (chmod(FILE, 0o700), FILE),
    "truncate": (setattr_(FILE, size=0), FILE),
    "xattr": (setxattr(FILE, b"ours"), FILE),
}


@pytest.mark.full
@pytest.mark.parametrize("late", DESTRUCTIVE)
def test_a_late_update_leaves_what_another_has_changed(stage: DelegationHarness, holder: Actor, late: str) -> None:
    call, obj = DESTRUCTIVE[late]
    killed_with(holder, call)
    theirs = stage.other.do(setxattr(obj, b"theirs")).attributes(obj)
    successor = sent_after(holder, 5)
    assert stage.other.do(stat(obj)).attributes(obj) == theirs
    assert stage.other.do(query_call(USER, "attr.getxattr", obj, b"user.x")).result == b"theirs"
    assert ["another client has changed" in line for line in successor.log] == [True]


@pytest.mark.full
@pytest.mark.parametrize("late", DESTRUCTIVE)
def test_changes_of_other_objects_are_no_conflict(stage: DelegationHarness, holder: Actor, late: str) -> None:
    killed_with(holder, DESTRUCTIVE[late][0])
    assert stage.other.do(create(DIR, b"theirs", file(5))).ok
    assert stage.other.do(chmod(NEW, 0o600)).ok
    assert not sent_after(holder, 5).log


def test_locks_are_no_conflict(stage: DelegationHarness, holder: Actor) -> None:
    killed_with(holder, chmod(FILE, 0o700))
    assert stage.other.end(stage.other.begin(locking(FILE))).result[1] == 0
    assert not sent_after(holder, 5).log


def test_a_mount_takes_no_object_that_it_fails_to_change(stage: DelegationHarness, holder: Actor) -> None:
    killed_with(holder, chmod(FILE, 0o700))
    rival = Actor(stage, 3, Mode.WRITE_THROUGH)
    rival.get_busy()
    for _ in range(20):
        assert not rival.do(vain(FILE)).ok
    assert not sent_after(holder, 5).log


@pytest.mark.parametrize("is_killed", [False, True])
def test_an_object_is_taken_once_its_holder_has_sent_all(
    stage: DelegationHarness, holder: Actor, is_killed: bool
) -> None:
    assert holder.knows(chmod(FILE, 0o700))
    holder.is_stopped = is_killed
    rival = Actor(stage, 3, Mode.WRITE_THROUGH)
    rival.get_busy()
    assert rival.do(remove(DIR, b"tmp", NEW)).ok
    assert rival.do(take(FILE, rival.lease)).ok != is_killed
    assert not sent_after(holder, 5).log
    assert rival.mode_of(FILE) == 0o700


def test_many_recalls_of_one_lease_crowd_out_no_other_that_was_returned(
    stage: DelegationHarness, holder: Actor
) -> None:
    busy = Actor(stage, 3, Mode.WRITE_THROUGH)
    rival = Actor(stage, 2, Mode.WRITE_THROUGH)
    rival.get_busy()
    busy.get_busy()
    files = [file(2000 + number) for number in range(2 * PASSES_MAX)]
    assert all(busy.do(create(ROOT, b"%d" % obj, obj)).ok for obj in files)
    returned = busy.lease
    assert stage.other.do(chmod(files[0], 0o700)).ok  # The lease is returned, so each later recall finds it so.
    assert rival.do(remove(DIR, b"tmp", NEW)).ok
    assert all(rival.reply(ticket).ok for ticket in [rival.begin(chmod(obj, 0o600)) for obj in files])
    for _ in files:  # Updates that poll a lease at the same time each find it returned.
        rival.client._context.exemptions.add_returned(returned)
    assert rival.do(take(FILE, rival.lease)).ok


@pytest.mark.parametrize("seconds", [65, 29 * 86400])
def test_nothing_is_dropped_for_being_late(stage: DelegationHarness, holder: Actor, seconds: int) -> None:
    made = file(7)
    calls = (create(DIR, b"new", made), chmod(SUB, 0o700), chmod(made, 0o600), chmod(SUB, 0o750), wrote(made, 9))
    killed_with(holder, *calls, setattr_(made, size=0), wrote(made, 3), rename(DIR, b"new", made, b"file", FILE))
    assert not sent_after(holder, seconds).log
    found = stage.other.do(stat(made)).attributes(made)
    assert (found.mode, found.size, stage.other.mode_of(SUB)) == (0o600, 3, 0o750)
    assert stage.other.do(lookup(DIR, b"file")).result[0] == made


def test_a_callers_guard_is_checked_when_the_update_is_acknowledged(stage: DelegationHarness, holder: Actor) -> None:
    ctime = holder.do(rename(DIR, b"tmp", NEW, b"file", FILE)).attributes(NEW).ctime
    guarded = [replace(chmod(NEW, 0), argument=pack((changes_of(sattr3(mode=0o600)), at))) for at in (1, ctime)]
    assert [holder.do(call).ok for call in guarded] == [False, True]
    assert not sent_after(holder, 65).log
    assert stage.other.mode_of(NEW) == 0o600


def test_nothing_follows_a_creation_that_was_refused(stage: DelegationHarness, holder: Actor) -> None:
    made = file(7)
    killed_with(holder, create(DIR, b"secret", made), chmod(SUB, 0o700), wrote(made, 9))
    assert stage.other.do(create(ROOT, b"theirs", made)).ok
    assert len(sent_after(holder, 5).log) == 2
    assert (stage.other.do(stat(made)).attributes(made).size, stage.other.mode_of(SUB)) == (0, 0o700)


def test_a_chain_is_remembered_when_what_it_has_removed_is_reaped(stage: DelegationHarness, holder: Actor) -> None:
    assert all(holder.knows(call) for call in (wrote(FILE, 5), remove(DIR, b"file", FILE), wrote(NEW, 9)))
    holder.receive = lambda *_: None
    stage.wait(0.05)
    killed_with(holder, rename(DIR, b"tmp", NEW, b"sub2", 0))
    stage.now += 7200
    stage.reap()
    assert not sent_after(holder, 0).log
    assert stage.other.do(lookup(DIR, b"sub2")).result[0] == NEW


def test_a_first_chain_can_remove_on_full_disks(stage: DelegationHarness) -> None:
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.get_busy(1)
    assert holder.do(mkdir(ROOT, b"dir", DIR)).ok
    assert holder.knows(chmod(DIR, 0o700))
    stage.set_space(SpaceLevel.LOW)
    assert holder.flush().error is None


def test_a_chain_that_may_have_run_waits_for_the_clock_to_be_set(stage: DelegationHarness, holder: Actor) -> None:
    assert holder.knows(remove(DIR, b"file", FILE))
    holder.receive = lambda *_: None
    stage.wait(0.05)
    stage.skews = dict.fromkeys(range(SERVERS), 3600)
    successor = holder.restart()
    stage.wait(3)
    assert isinstance(successor.flush().error, WrongClock)
    stage.skews = {}
    stage.wait(1.1)
    assert (successor.flush().error, successor.client.sender.refused) == (None, 0)
