"""Queued SETATTRs that leave as part of a CREATE (docs/internals/leases.md, "Write-back")."""

from dataclasses import replace
from random import Random

import msgpack
import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.acl import DEFAULT_NAME, creation_mode
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import AGO_MAX_NS
from tests.support.acls import encode
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEW,
    chmod,
    create,
    setattr_,
    setxattr,
    stat,
    touch,
    wrote,
)
from tests.support.delegation_harness import Actor, DelegationHarness

TAR = (wrote(FILE, 9, mtime=5), setattr_(FILE, uid=1000, gid=1000), chmod(FILE, 0o640))
UNPACKED = (wrote(NEW, 9, mtime=5), setattr_(NEW, uid=1000, gid=1000), chmod(NEW, 0o640))
CUT = setattr_(FILE, size=2, store=b"s" * 16)


@pytest.fixture
def holder(stage: DelegationHarness) -> Actor:
    return stage.holder(Mode.ASYNC)


def enqueue(holder: Actor, *calls: Call) -> int:
    """One after the other, as the clock goes on; how many entries the backlog has then."""
    for call in calls:
        holder.harness.wait(0.0001)
        assert holder.knows(call)
    return len(holder.client.backlog.entries)


def attributes(actor: Actor, obj: int = FILE):
    return actor.do(stat(obj)).attributes(obj)


def ends_as_told(stage: DelegationHarness, holder: Actor, obj: int = FILE) -> bool:
    told = attributes(holder, obj)
    holder.flush()
    return attributes(stage.other, obj) == told and bool(holder.lease) and not holder.log


def test_a_fold_may_leave_within_the_tick_of_its_changes(stage: DelegationHarness, holder: Actor) -> None:
    assert all(map(holder.knows, [create(DIR, b"new"), *UNPACKED]))
    assert len(holder.client.backlog.entries) == 1
    assert ends_as_told(stage, holder, NEW)


def test_a_fold_that_would_end_otherwise_is_not_made(stage: DelegationHarness, holder: Actor) -> None:
    """A default ACL limits the mode of a CREATE, but not that of a chmod."""
    default_acl = (DEFAULT_NAME, encode("u::rw g:: o::"), 0)
    assert holder.do(replace(setxattr(DIR, b""), argument=msgpack.packb(default_acl))).ok
    holder.flush()
    assert enqueue(holder, create(DIR, b"new"), chmod(NEW, 0o644)) == 2
    assert ends_as_told(stage, holder, NEW)


def test_no_update_is_folded_past_another(holder: Actor) -> None:
    assert enqueue(holder, chmod(FILE, 0o600), create(DIR, b"new"), chmod(FILE, 0o640), chmod(NEW, 0o640)) == 4


def test_a_new_file_leaves_as_its_create(stage: DelegationHarness, holder: Actor) -> None:
    assert enqueue(holder, create(DIR, b"new"), *UNPACKED) == 1
    told = attributes(holder, DIR)
    assert ends_as_told(stage, holder, NEW)
    found = attributes(stage.other, NEW)
    assert (found.size, found.mtime, found.mode) == (9, 5, 0o640)
    assert attributes(stage.other, DIR) == told
    assert found.ctime > told.ctime


def test_folded_commits_lead_from_the_first_version_to_the_last(stage, holder):
    commits = wrote(NEW, 3, version=7, generation=0), wrote(NEW, 9, version=8, generation=7)
    assert enqueue(holder, create(DIR, b"new"), *commits, chmod(NEW, 0o640)) == 1
    assert ends_as_told(stage, holder, NEW)
    assert attributes(stage.other, NEW).generation == 8


def test_a_create_takes_in_nothing_of_its_directory(stage: DelegationHarness, holder: Actor) -> None:
    assert enqueue(holder, create(DIR, b"new"), chmod(DIR, 0o700)) == 2
    assert ends_as_told(stage, holder, DIR)


def test_new_files_end_as_the_holder_has_told(stage: DelegationHarness, holder: Actor) -> None:
    chance = Random(1)
    holder.do(chmod(DIR, 0o2777))
    for obj in range(NEW, NEW + 40 * stage.quorums.n, stage.quorums.n):
        calls = [wrote(obj, 9, mtime=5), setattr_(obj, uid=1000, gid=1000), chmod(obj, 0o6777), chmod(obj, 0)]
        calls += [wrote(obj, 3), touch(obj, 7), setattr_(obj, atime=8), setattr_(obj, size=0, store=b"t" * 16)]
        enqueue(holder, create(DIR, b"%d" % obj, obj), *chance.choices(calls, k=3))
        assert ends_as_told(stage, holder, obj)
    assert holder.counters["updates folded"] > 80


def test_a_late_create_keeps_what_it_took_in_under_another_name(stage: DelegationHarness, holder: Actor) -> None:
    assert enqueue(holder, create(DIR, b"new"), *UNPACKED) == 1
    told = attributes(holder, NEW)
    assert overtaken(stage, holder, create(DIR, b"new", NEW + stage.quorums.n)) == 1
    found = attributes(stage.other, NEW)
    assert (found.size, found.mtime, found.mode) == (told.size, told.mtime, told.mode)


@pytest.mark.parametrize("later_ns", [-1, AGO_MAX_NS, 1 << 63])
def test_a_create_cannot_choose_its_ctime(stage: DelegationHarness, later_ns: int) -> None:
    call = create(ROOT, b"new")
    call = replace(call, argument=msgpack.packb([*msgpack.unpackb(call.argument)[:4], later_ns]))
    assert stage.other.do(call).status is nfsstat3.NFS3ERR_INVAL


def test_nothing_is_folded_into_a_chain_that_has_left(stage: DelegationHarness, holder: Actor) -> None:
    enqueue(holder, create(DIR, b"new"))
    chains = holder.counters["chains"]
    stage.until(lambda: holder.counters["chains"] > chains)
    enqueue(holder, chmod(NEW, 0o640))
    assert ends_as_told(stage, holder, NEW)


@pytest.mark.parametrize("killed_after_s", [0.0, 0.0299, 0.0305, 0.05])
def test_the_next_mount_sends_a_fold_once(stage: DelegationHarness, holder: Actor, killed_after_s: float) -> None:
    enqueue(holder, *TAR, create(DIR, b"new"), wrote(NEW, 1), wrote(NEW, 2))
    told = [attributes(holder, obj) for obj in (FILE, NEW, DIR)]
    stage.wait(killed_after_s)
    successor = holder.restart()
    successor.flush()
    assert [attributes(stage.other, obj) for obj in (FILE, NEW, DIR)] == told
    assert not successor.log


def test_what_the_journal_refuses_is_not_folded(stage: DelegationHarness, holder: Actor) -> None:
    enqueue(holder, create(DIR, b"new"))
    stage.wait(0.0001)
    failures = [True]
    holder.journal.fails = lambda _: bool(failures) and failures.pop()
    assert not holder.knows(chmod(NEW, 0o640))


def overtaken(stage: DelegationHarness, holder: Actor, theirs: Call) -> int:
    """How many refusals the next mount reports."""
    holder.is_stopped = True
    assert stage.other.do(theirs).ok
    successor = holder.restart()
    successor.flush()
    return successor.client.sender.refused


def test_a_late_commit_brings_its_size_and_undoes_nothing(stage: DelegationHarness, holder: Actor) -> None:
    enqueue(holder, wrote(FILE, 9, mtime=5, mode=0o666))
    assert overtaken(stage, holder, chmod(FILE, 0o600)) == 1
    found = attributes(stage.other)
    assert (found.size, found.mtime, found.mode) == (9, 5, 0o600)


def test_a_late_commit_brings_its_version(stage, holder):
    assert enqueue(holder, wrote(FILE, 9, version=7, generation=0)) == 1
    overtaken(stage, holder, chmod(FILE, 0o600))
    assert attributes(stage.other).generation == 7


@pytest.mark.parametrize("mine", [CUT, setattr_(FILE, atime=1)], ids=["size", "atime"])
def test_a_late_commit_takes_nothing_along_that_would_undo(stage: DelegationHarness, holder: Actor, mine: Call) -> None:
    enqueue(holder, wrote(FILE, 9), mine)
    assert overtaken(stage, holder, setattr_(FILE, atime=7)) == 1
    found = attributes(stage.other)
    assert (found.size, found.atime) == (9, 7)


def test_a_merged_create_keeps_the_umask_until_a_chmod(holder: Actor) -> None:
    call = create(DIR, b"new")
    argument = msgpack.unpackb(call.argument)
    mode = argument[3][0] = creation_mode(0o666, 0o022)
    enqueue(holder, replace(call, argument=msgpack.packb(argument)))
    for change, sent in ((wrote(NEW, 9, mtime=5), mode), (chmod(NEW, 0o640), 0o640)):
        assert enqueue(holder, change) == 1
        assert msgpack.unpackb(holder.client.backlog.entries[0].member.argument)[3][0] == sent
