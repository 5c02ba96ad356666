"""Read leases beside write-back, whose updates are acknowledged before any replica could recall a lease."""

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import parse_answer
from qunfs.objects.ids import ROOT
from tests.support.delegation_calls import DIR, FILE, chmod, lookup, stat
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


def test_a_lookup_needs_a_lease_on_the_child_too(stage):
    holder = stage.holder()
    reader = Actor(stage, 3)
    assert parse_answer(read(reader, lookup(DIR, b"file")).followed).attributes(FILE).mode == 0o777
    holder.do(chmod(FILE, 0o600))
    assert not leased(reader, lookup(DIR, b"file"))
