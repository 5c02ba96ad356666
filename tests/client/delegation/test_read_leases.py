"""Read leases beside write-back, whose updates are acknowledged before any replica could recall a lease."""

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import parse_answer, query_call
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.protocol_numbers import PERMISSION_LEASES
from qunfs.protocol.model.read_leases import PERMISSIONS
from tests.support.delegation_calls import DIR, FILE, USER, chmod, create, lookup, mkdir, stat, take
from tests.support.delegation_harness import Actor


def leased(actor, call):
    answer = actor.client.leased_answer(call, actor.now())
    actor.go_on()
    return answer


def read(actor, call):
    leased(actor, call)
    actor.do(call)
    return leased(actor, call)


def test_nothing_is_cached_that_another_mount_may_write_back(stage):
    holder = stage.holder(Mode.ASYNC)
    reader = Actor(stage, 3)
    assert read(reader, stat(ROOT))
    assert not read(reader, stat(FILE))
    holder.client.resign(holder.now())
    holder.flush()
    stage.wait(1)
    assert read(reader, stat(FILE))


def test_a_mount_s_queued_update_hides_its_own_lease(stage):
    holder = stage.holder(Mode.ASYNC)
    leased(holder, stat(FILE))
    ticket = holder.client.submit_ahead(stat(FILE), holder.now())
    holder.go_on()
    holder.end(ticket)
    assert leased(holder, stat(FILE))
    assert holder.knows(chmod(FILE, 0o600))
    assert not leased(holder, stat(FILE))


PERMISSIONS_OF_DIR = query_call(USER, PERMISSIONS, DIR, version=PERMISSION_LEASES)


def test_only_a_change_of_a_directory_s_permissions_ends_their_lease(stage):
    assert stage.other.do(mkdir(ROOT, b"dir", DIR)).ok
    reader = Actor(stage, 3)
    assert read(reader, PERMISSIONS_OF_DIR)
    assert stage.other.do(create(DIR, b"file")).ok
    assert leased(reader, PERMISSIONS_OF_DIR)
    assert stage.other.do(chmod(DIR, 0o700)).ok
    assert not leased(reader, PERMISSIONS_OF_DIR)


def test_a_write_back_lease_on_a_directory_ends_the_lease_on_its_permissions(stage):
    holder = Actor(stage, 1, Mode.ASYNC)
    assert stage.other.do(mkdir(ROOT, b"dir", DIR)).ok
    holder.get_busy(1)
    reader = Actor(stage, 3)
    assert read(reader, PERMISSIONS_OF_DIR)
    assert holder.end(holder.begin(take(DIR, holder.lease))).error is None
    assert not leased(reader, PERMISSIONS_OF_DIR)


def test_a_mount_s_queued_update_hides_its_own_lease_on_permissions(stage):
    holder = stage.holder(Mode.ASYNC)
    leased(holder, PERMISSIONS_OF_DIR)
    ticket = holder.client.submit_ahead(PERMISSIONS_OF_DIR, holder.now())
    holder.go_on()
    holder.end(ticket)
    assert leased(holder, PERMISSIONS_OF_DIR)
    assert holder.knows(chmod(DIR, 0o1777))
    assert not leased(holder, PERMISSIONS_OF_DIR)


def test_the_permissions_of_a_file_earn_no_lease(stage):
    stage.holder()
    assert not read(Actor(stage, 3), query_call(USER, PERMISSIONS, FILE, version=PERMISSION_LEASES))


def test_a_lookup_needs_a_lease_on_the_child_too(stage):
    holder = stage.holder()
    reader = Actor(stage, 3)
    assert parse_answer(read(reader, lookup(DIR, b"file")).followed).attributes(FILE).mode == 0o777
    holder.do(chmod(FILE, 0o600))
    assert not leased(reader, lookup(DIR, b"file"))
