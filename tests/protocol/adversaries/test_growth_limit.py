"""The limit on the metadata that a confined client adds (docs/internals/sharing.md, "Growth")."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from qunfs.delegation.holder import Mode
from qunfs.net.tls import Peer
from qunfs.objects.ids import ROOT, new_private_id
from qunfs.objects.lock_names import mailbox_of
from qunfs.protocol.model.messages import LivesReply, Status
from qunfs.protocol.replica.growth_limit import ALLOWANCE_MIN, daily_allowance
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.service import Service
from tests.protocol.adversaries.confined import (
    BYSTANDER,
    CLAIM,
    CLIENT,
    FILE,
    TOP,
    VolumeHarness,
    stage_with_volume,
)
from tests.support import delegation_calls as calls
from tests.support.delegation_harness import Actor

LARGE, DAY_S = 60_000, 86_400
FULL, NOT_FULL = LivesReply((0,), True).pack(), LivesReply((0,), False).pack()


@pytest.fixture
def site():
    """A replica at which CLIENT has the smallest allowance, and has already updated FILE."""
    site = VolumeHarness(TOP, quota_bytes=1)
    store(site, 0)
    return site


def store(site, size, name=b"user.x", **options):
    return site.update("attr.setxattr", (FILE,), (name, bytes(size), 0), **options).status


def level(site, server=0):
    site.replicas[server].sweep(site.now, site.wall_ns)
    ((client, level, _, _),) = site.replicas[server].status()["growth"]
    assert client == CLIENT
    return level


def fill(site, allowances):
    """Overwrite a large value until the level is just above so many allowances."""
    for _ in range(400):
        if level(site) > allowances * ALLOWANCE_MIN:
            return
        assert store(site, LARGE + site.operations % 2) is Status.ACCEPTED
    pytest.fail("the level does not rise")


def test_the_allowance_follows_the_quota():
    assert [daily_allowance(quota) >> 20 for quota in (0, 1 << 30, None)] == [4, 64, 256]


def test_only_the_client_above_its_allowance_hears_that_the_disk_is_full(site):
    replica, peers = site.replicas[0], (Peer("client", CLIENT), Peer("client", BYSTANDER), Peer("server", CLIENT))

    def notices():
        connections = [Mock(peer=peer) for peer in peers]
        service = Mock(_replica=replica, _origins=connections, _store=Mock(damaged=()), _damaged_logged=0)
        Service._answer(service, [])
        return [[call.args[0] for call in one.send.call_args_list] for one in connections]

    fill(site, 0.98)
    assert notices() == [[], [], []]
    fill(site, 1)
    assert (replica.greeting(CLIENT), replica.greeting(BYSTANDER), replica.notice(BYSTANDER)) == (FULL, b"", NOT_FULL)
    assert notices() == [[FULL], [], []]
    assert notices() == [[], [], []]
    site.confine(TOP, quota_bytes=1 << 30)
    level(site)
    assert notices() == [[NOT_FULL], [], []]


def test_above_two_allowances_only_updates_that_cost_nothing_are_accepted(site):
    fill(site, 2)
    before = site.rows(FILE), level(site)
    assert store(site, 1, b"user.y") is Status.BUSY
    assert (site.rows(FILE), level(site)) == before
    assert store(site, 0) is Status.ACCEPTED


def test_the_bucket_drains_by_one_allowance_a_day_and_saves_nothing_up(site):
    fill(site, 1)
    before = level(site)
    site.now += DAY_S / 4
    assert level(site) == before - ALLOWANCE_MIN // 4
    assert site.replicas[0].greeting(CLIENT) == b""
    site.now += 9 * DAY_S
    assert level(site) == 0
    site.now -= DAY_S
    assert level(site) == 0


def test_the_account_survives_a_restart(site):
    rows = MemoryRows()
    site.start_on(0, VersionStore(rows, site.genesis))
    store(site, LARGE)
    before = level(site)
    site.replicas[0].mark_time(site.now)
    site.commit(0)
    site.start_on(0, VersionStore(rows, site.genesis))
    assert level(site) == before >= LARGE


def test_a_refund_comes_once_when_another_update_builds_on_the_removal(site):
    before = level(site)
    for size, expected in ((1000, 1000), (0, 1000), (0, 0), (0, 0)):
        store(site, size)
        assert level(site) - before == expected


def test_large_rows_are_refunded_by_half(site):
    for size in (LARGE, 0, 0):
        store(site, size)
    assert LARGE // 2 - 1024 <= level(site) <= LARGE // 2


def test_temporary_files_cost_little_but_not_nothing():
    stage = stage_with_volume()
    confined, levels = Actor(stage, 3), []
    for number in range(3):
        obj, nonce = new_private_id(3, calls.DIR % 6, 6, False, number << 32)
        assert confined.do(replace(calls.create(calls.DIR, b"journal", obj), nonce=nonce)).ok
        levels.append(stage.replicas[calls.DIR % 6].growth.report()[0][1])
        assert confined.do(calls.remove(calls.DIR, b"journal", obj)).ok
    assert 21 < levels[2] - levels[1] < 64, "more than a tombstone"


def test_a_replica_refunds_nothing_for_rows_that_it_has_only_fetched():
    site = VolumeHarness(TOP, b=1)
    store(site, 10_000, b"user.kept", to=range(6))
    before = level(site, 5)
    for size, servers in ((1000, 5), (0, 6), (0, 6)) * 3:
        assert store(site, size, to=range(servers)) is Status.ACCEPTED
    assert level(site, 5) >= level(site, 0) == before


def test_claims_and_cached_replies_count(site):
    start = level(site)
    store(site, 0, session=b"s" * 16)
    with_reply = level(site)
    assert with_reply > start + 100
    spans = tuple((1, at, at + 1, False, 0, b"h" * 40) for at in range(100))
    site.do("lock.publish", (FILE,), (CLAIM, False, False, False, 0, True, b"", spans, (), ()))
    assert level(site) > with_reply + 2 * 4000, "the claim, and its copy in the cached reply"


def test_an_id_counts_even_if_it_stays_empty(site):
    site.do("void", (FILE,))
    site.do("void", (FILE,))
    before = level(site)
    site.do("void", (FILE, mailbox_of(BYSTANDER)))
    assert level(site) >= before + 256


def test_an_unconfined_client_with_a_quota_has_no_limit(site):
    fill(site, 2)
    site.confine(0, quota_bytes=1)
    site.replicas[0].sweep(site.now, site.wall_ns)
    assert store(site, LARGE + 2) is Status.ACCEPTED
    assert site.replicas[0].greeting(CLIENT) == b""
    assert "growth" not in site.replicas[0].status()


@pytest.mark.parametrize(
    ("where", "size", "is_queued"), [(calls.DIR, 3000, True), (calls.DIR, 4090, False), (ROOT, 4090, True)]
)
def test_large_updates_in_a_volume_are_not_queued(where, size, is_queued):
    holder = Actor(stage_with_volume(), 1, Mode.ASYNC)
    holder.get_busy(1)
    assert holder.do(calls.create(where, b"file", calls.FILE)).ok
    holder.flush()
    ticket = holder.begin(calls.setxattr(calls.FILE, bytes(size)))
    assert (ticket in holder.completions) == is_queued
    assert holder.reply(ticket).ok
