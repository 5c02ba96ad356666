"""The rules of qunfs/protocol/replica/delegation_checks.py."""

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.lease_lifecycle import UPDATES_BEFORE
from qunfs.client.locks.ranges import EVERYTHING
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT, type_of
from qunfs.objects.lock_names import badge_of
from qunfs.objects.locks import PUBLISH
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.lease import LeaseState, new_lease
from qunfs.protocol.model.packing import pack
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEIGHBOUR,
    NEW,
    USER,
    by,
    chmod,
    create,
    file,
    lookup,
    mkdir,
    remove,
    setxattr,
    stat,
    take,
)
from tests.support.delegation_harness import Actor, DelegationHarness


def test_what_a_holder_creates_is_delegated(stage: DelegationHarness) -> None:
    holder = stage.holder()
    assert holder.knows(stat(FILE))
    assert holder.knows(lookup(DIR, b"none"))


def test_an_object_is_taken_after_8_changes(stage: DelegationHarness) -> None:
    holder = stage.holder()
    stage.other.do(create(ROOT, b"new"))
    for _ in range(8):
        assert not holder.knows(stat(NEW))
        holder.do(chmod(NEW, 0o600))
        stage.wait(0.02)
    assert holder.knows(stat(NEW))


@pytest.mark.parametrize(("has_queued", "changes"), [(True, 2), (False, 8)])
def test_an_object_is_taken_sooner_if_its_changes_wait_for_the_queue(
    stage: DelegationHarness, has_queued: bool, changes: int
) -> None:
    holder = stage.holder(Mode.ASYNC)
    stage.other.do(create(ROOT, b"new"))
    for _ in range(changes):
        assert not holder.knows(stat(NEW))
        if has_queued:
            assert holder.knows(chmod(FILE, 0o600))
        holder.do(chmod(NEW, 0o600))
        stage.wait(0.02)
    assert holder.knows(stat(NEW))


def test_a_crowd_opens_no_leases(stage: DelegationHarness) -> None:
    mounts = [Actor(stage, client, Mode.WRITE_THROUGH) for client in (1, 2, 3)]
    under_way = {mount: mount.begin(chmod(ROOT, 0o777)) for mount in mounts}
    while min(mount.counters["updates"] for mount in mounts) < 40:
        stage.clock.step()
        for mount in [mount for mount in mounts if under_way[mount] in mount.completions]:
            under_way[mount] = mount.begin(chmod(ROOT, 0o777))
    assert [mount.counters["leases"] for mount in mounts] == [0, 0, 0]


def mounts_with_own_files(stage: DelegationHarness) -> dict[Actor, int]:
    own_files = {Actor(stage, client, Mode.WRITE_THROUGH): file(2000 + client) for client in (1, 2, 3)}
    for mount, own in own_files.items():
        mount.do(create(ROOT, b"%d" % own, own))
    return own_files


def contend_for_root(mounts: list[Actor]) -> None:
    for mount, ticket in [(mount, mount.begin(chmod(ROOT, 0o777))) for mount in mounts]:
        mount.end(ticket)


def test_holders_in_a_crowd_take_no_shared_object(stage: DelegationHarness) -> None:
    own_files = mounts_with_own_files(stage)
    for mount, own in list(own_files.items()) * 2 * UPDATES_BEFORE:
        mount.do(chmod(own, 0o644))
    assert all(mount.lease for mount in own_files)
    for _ in range(2 * UPDATES_BEFORE):
        contend_for_root(list(own_files))
    assert [mount.counters["recalls"] for mount in own_files] == [0, 0, 0]


def leases_of_crowd(stage: DelegationHarness, own_changes: int) -> list[int]:
    """Let three mounts alternate between a shared directory and a file of their own, and count their leases."""
    own_files = mounts_with_own_files(stage)
    for _ in range(2 * UPDATES_BEFORE):
        contend_for_root(list(own_files))
        for mount, own in list(own_files.items()) * own_changes:
            mount.do(chmod(own, 0o644))
    return [mount.counters["leases"] for mount in own_files]


def test_a_crowd_that_also_changes_its_own_files_opens_no_leases(stage: DelegationHarness) -> None:
    assert leases_of_crowd(stage, own_changes=1) == [0, 0, 0]


def test_a_mount_that_mostly_changes_its_own_files_opens_a_lease(stage: DelegationHarness) -> None:
    assert leases_of_crowd(stage, own_changes=4) == [1, 1, 1]


def test_locking_takes_no_object(stage: DelegationHarness) -> None:
    holder = stage.holder()
    name = (1).to_bytes(4, "big") + bytes(20)
    stage.other.do(create(ROOT, b"new"))
    argument = pack((name, True, False, False, 0, True, b"", (), (EVERYTHING,), ()))
    for _ in range(16):
        holder.end(holder.begin(Call(PUBLISH, ((NEW, type_of(NEW)),), argument, USER, NEW, lease=badge_of(1))))
        stage.wait(0.02)
    assert not holder.knows(stat(NEW))


@pytest.mark.parametrize("changed", ["before the lease", "under the lease", "never"])
def test_a_directory_made_before_the_lease_is_taken_after_one_change(stage: DelegationHarness, changed: str) -> None:
    mount = Actor(stage, 1, Mode.WRITE_THROUGH)
    mount.do(mkdir(ROOT, b"dir", DIR))
    for now in ("before the lease", "under the lease"):
        if now == changed:
            mount.do(create(DIR, b"new"))
        mount.get_busy()
    assert mount.knows(lookup(DIR, b"none")) == (changed != "never")


@pytest.mark.parametrize("mode", [0o773, 0o775, 0o776])
def test_taking_needs_permission(stage: DelegationHarness, mode: int) -> None:
    stage.other.do(chmod(ROOT, mode))
    assert stage.other.do(by(NEIGHBOUR, take(ROOT, new_lease(2, b"tag", 1)))).status is nfsstat3.NFS3ERR_ACCES


def test_a_large_object_is_not_taken(stage: DelegationHarness) -> None:
    assert stage.other.do(setxattr(ROOT, bytes(32 * 1024))).ok
    assert not stage.other.do(take(ROOT, new_lease(2, b"tag", 1))).ok


@pytest.mark.parametrize(
    ("client", "tag", "serial", "is_good"),
    [(1, b"tag", 1, True), (1, b"tag", 2, True), (1, b"tag", 0, False), (1, b"zzz", 1, False), (3, b"tag", 1, False)],
)
def test_which_pass_is_good(stage: DelegationHarness, client: int, tag: bytes, serial: int, is_good: bool) -> None:
    stage.holder()
    stage.other.client._context.exemptions.shown = new_lease(client, tag, serial)
    assert stage.other.do(chmod(FILE, 0o600)).ok
    assert stage.other.counters["recalls"] == (not is_good)


def test_reports_keep_copies_current(stage: DelegationHarness) -> None:
    holder = stage.holder()
    holder.do(remove(DIR, b"file", FILE))
    assert holder.knows(lookup(DIR, b"file"))
    assert not holder.do(lookup(DIR, b"file")).ok
    assert not holder.do(stat(FILE)).ok


def test_a_cancelled_update_drops_its_copies(stage: DelegationHarness) -> None:
    holder = stage.holder()
    holder.cancel(holder.begin(chmod(FILE, 0o600)))
    stage.wait(0.02)
    assert holder.mode_of(FILE) == 0o600


def test_a_cancelled_member_spoils_what_its_group_takes(stage: DelegationHarness) -> None:
    holder = stage.holder()
    creating, removing = holder.queue(ROOT, create(ROOT, b"new"), remove(ROOT, b"new", NEW))
    stage.until(lambda: holder.counters["groups"])
    holder.cancel(removing)
    holder.end(creating)
    assert not stage.other.do(stat(NEW)).ok
    assert not holder.do(stat(NEW)).ok


def _disturb(stage: DelegationHarness, holder: Actor) -> None:
    cheat = Actor(stage, 3)
    cheat.client._context.exemptions.add(holder.lease)
    assert cheat.do(create(DIR, b"new")).ok


def test_a_disturbed_object_is_not_reported(stage: DelegationHarness) -> None:
    holder = stage.holder()
    _disturb(stage, holder)
    holder.do(chmod(DIR, 0o770))
    assert holder.do(lookup(DIR, b"new")).ok


def test_a_disturbed_object_is_still_recalled(stage: DelegationHarness) -> None:
    holder = stage.holder()
    _disturb(stage, holder)
    stage.other.do(chmod(DIR, 0o770))
    assert holder.mode_of(DIR) == 0o770


def test_readers_do_not_recall(stage: DelegationHarness) -> None:
    lease = stage.holder().lease
    assert stage.other.seconds_for(stat(FILE)) < 0.02
    assert stage.state_of(lease) is LeaseState.OPEN


def test_long_reports_do_not_fill_a_replicas_memory(stage: DelegationHarness) -> None:
    stage.other.do(setxattr(ROOT, bytes(30_000)))
    for _ in range(10):
        assert stage.other.do(take(ROOT, new_lease(2, b"tag", 1))).ok
    assert sum(map(len, stage.replicas[ROOT]._answers._new.values())) < 30_000
