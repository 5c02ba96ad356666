"""The limit on the metadata that a confined client adds (qunfs/protocol/replica/growth_limit.py)."""

import struct
from dataclasses import replace
from unittest.mock import Mock

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.net.tls import Peer
from qunfs.nfs.calls import changes_of
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT, new_private_id
from qunfs.objects.lock_names import mailbox_of
from qunfs.protocol.client import update
from qunfs.protocol.model.errors import NoSpace
from qunfs.protocol.model.messages import OVER_ALLOWANCE, IncarnationsReply, Status
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica.growth_limit import ALLOWANCE_MIN, daily_allowance
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.service import Service
from tests.support import delegation_calls as calls
from tests.support.acls import ACCESS, DEFAULT, encode, with_entries
from tests.support.confined import (
    BYSTANDER,
    CLAIM,
    CLIENT,
    FILE,
    LINK,
    MODE,
    NEW,
    OTHER_TOP,
    SUB,
    TAG,
    TOP,
    VolumeHarness,
    stage_with_volume,
)
from tests.support.delegation_harness import Actor
from tests.support.harness import RIGHTS

LARGE = 60_000
DAY_S = 86_400
FULL = IncarnationsReply((0,), True).pack()
NOT_FULL = IncarnationsReply((0,), False).pack()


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


def chmod_in_sessions(site, sessions):
    for number in range(sessions):
        site.now += 0.001
        site.do("attr.setattr", (FILE,), (MODE, None), session=b"%16d" % number)


def set_levels(stage, allowances, servers=range(6)):
    """Give CLIENT's volume the smallest allowance, and this level at some servers."""
    stage.rights[CLIENT] = replace(stage.rights[CLIENT], quota_bytes=1)
    for server in servers:
        growth = stage.replicas[server].growth
        growth.refresh(stage.wall_ns)
        growth._charge(calls.DIR, allowances * ALLOWANCE_MIN, 0, stage.wall_ns)


def confined_with_file(mode=Mode.NONE):
    stage = stage_with_volume()
    assert stage.other.do(calls.create(calls.DIR, b"file", calls.FILE)).ok
    return stage, Actor(stage, CLIENT, mode)


def test_the_allowance_follows_the_quota():
    assert [daily_allowance(quota) >> 20 for quota in (0, 1 << 30, None)] == [4, 64, 256]


def test_only_the_client_above_its_allowance_hears_that_the_disk_is_full(site):
    replica = site.replicas[0]
    peers = (Peer("client", CLIENT), Peer("client", BYSTANDER), Peer("server", CLIENT))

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


def test_above_two_allowances_only_essential_updates_are_accepted(site):
    fill(site, 2)
    before = site.rows(FILE), level(site)
    assert store(site, 1, b"user.y") is Status.BUSY
    assert store(site, LARGE + 2) is Status.BUSY
    assert site.update("void", (FILE, mailbox_of(BYSTANDER))).answer == OVER_ALLOWANCE
    assert (site.rows(FILE), level(site)) == before
    assert store(site, 0) is Status.ACCEPTED


def test_the_longest_acls_do_not_keep_a_full_volume_from_being_emptied(site):
    longest = encode(with_entries(507))
    for obj, name in ((TOP, ACCESS), (TOP, DEFAULT), (SUB, ACCESS), (SUB, DEFAULT), (FILE, ACCESS)):
        site.do("attr.setxattr", (obj,), (name, longest, 0))
    fill(site, 2)
    assert store(site, LARGE + 2) is Status.BUSY
    site.do("attr.setattr", (FILE,), (changes_of(sattr3(size=0)), None), session=b"1" * 16)
    site.do("dir.rmdir", (TOP, SUB), (TOP, b"sub", SUB), session=b"2" * 16)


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
    site.replicas[0].announce_start(site.now)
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
    confined = Actor(stage, 3)
    levels = []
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
    chmod_in_sessions(site, 60)
    with_reply = level(site)
    assert with_reply > start + 60 * 100 - 4096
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


def test_changes_that_add_nothing_cost_nothing(site):
    chmod_in_sessions(site, 2)  # The first one frees the verifier.
    before = level(site)
    chmod_in_sessions(site, 15)
    site.do("lease.take", (FILE,))
    assert level(site) == before


def test_free_replies_are_not_refunded(site):
    site.do("void", (TOP,))
    before = level(site)
    site.do("dir.create", (TOP, NEW), (TOP, b"new", NEW, MODE, None))
    for number in range(15):
        site.do("attr.setattr", (NEW,), (MODE, None), session=b"%16d" % number)
    site.do("dir.remove", (TOP, NEW), (TOP, b"new", NEW))
    site.do("void", (TOP,))
    assert before < level(site) < before + 100


def test_new_sessions_fill_an_object_only_so_far(site):
    fill(site, 2)
    before = level(site)
    chmod_in_sessions(site, 600)
    assert sum(map(len, site.rows(FILE).values())) < LARGE + 64 * 1024
    assert level(site) > before + 30_000


def test_removals_and_cancellations_are_accepted_at_any_level(site):
    site.do("dir.link", (TOP, LINK), (LINK, TOP, b"second"))
    fill(site, 2)
    site.do("once.dir.remove", (TOP, LINK), (TAG[:-1] + b"1", (TOP, b"second", LINK)), session=b"s" * 16)
    site.do("once.dir.rmdir", (TOP, SUB), (TAG[:-1] + b"2", (TOP, b"sub", SUB)))
    site.do("void", (mailbox_of(BYSTANDER),))


def test_a_lowered_allowance_leaves_room_for_queued_updates(site):
    site.confine(TOP, quota_bytes=1 << 30)
    fill(site, 2.5)
    site.confine(TOP, quota_bytes=1)
    assert store(site, 4000, b"user.y") is Status.ACCEPTED
    assert ALLOWANCE_MIN < level(site) < 1.2 * ALLOWANCE_MIN


@pytest.mark.parametrize(("quota", "allowance"), [(None, ALLOWANCE_MIN), (0, ALLOWANCE_MIN), (1 << 30, 64 << 20)])
def test_the_clients_of_a_volume_share_its_account(site, quota, allowance):
    fill(site, 1)
    used = level(site)
    replica = site.replicas[0]
    site.rights[BYSTANDER] = replace(RIGHTS, volume=TOP, quota_bytes=quota)
    replica.sweep(site.now, site.wall_ns)
    assert [row[:3] for row in replica.growth.report()] == [(one, used, allowance) for one in (BYSTANDER, CLIENT)]
    assert replica.growth.exhausted == ({BYSTANDER, CLIENT} if used > allowance else set())


def test_an_admins_removal_is_refunded_to_the_volume(site):
    site.do("dir.create", (TOP, NEW), (TOP, b"new", NEW, MODE, None))
    site.do("attr.setxattr", (NEW,), (b"user.x", bytes(LARGE), 0))
    site.confine(OTHER_TOP)
    site.do("attr.setxattr", (OTHER_TOP,), (b"user.x", bytes(LARGE), 0))
    other = level(site)
    site.confine(0)
    site.rights.update({BYSTANDER: replace(RIGHTS, volume=TOP), 9: replace(RIGHTS, volume=OTHER_TOP)})
    site.replicas[0].sweep(site.now, site.wall_ns)
    site.do("dir.remove", (TOP, NEW), (TOP, b"new", NEW))
    own, neighbour = (row[1] for row in site.replicas[0].growth.report())
    assert 0 < own < LARGE // 7
    assert neighbour == other


def test_the_accounts_of_an_earlier_release_are_added_up(site):
    site.rights[BYSTANDER] = site.rights[CLIENT]
    stored = VersionStore(MemoryRows(), site.genesis)
    for client in (CLIENT, BYSTANDER):
        stored.set_note(b"growth %d" % client, struct.pack(">dqqd", 1000, site.wall_ns, 5000, 0))
    site.start_on(0, stored)
    site.replicas[0].sweep(site.now, site.wall_ns)
    assert site.replicas[0].growth.report() == [(one, 2000, ALLOWANCE_MIN, 10_000) for one in (BYSTANDER, CLIENT)]


@pytest.mark.parametrize("over", range(1, 7))
def test_a_refused_update_ends_with_its_true_outcome(over):
    stage, confined = confined_with_file()
    set_levels(stage, 3, range(over))
    first_block = pack((changes_of(sattr3(size=1)), None, None, 0, bytes(33), stage.wall_ns))
    error = confined.end(confined.begin(replace(calls.commit(calls.FILE), argument=first_block))).error
    assert error is None or (isinstance(error, NoSpace) and over > 1)
    assert (stage.other.do(calls.stat(calls.FILE)).attributes(calls.FILE).size == 0) == (error is not None)
    assert confined.do(calls.setattr_(calls.FILE, size=0)).ok
    assert confined.do(calls.remove(calls.DIR, b"file", calls.FILE)).ok


def test_one_refusal_ends_an_update_if_no_quorum_is_left():
    stage, confined = confined_with_file()
    for server in range(6):
        confined.client._context.shortage.told(server, True)
    phase = Mock(update_replies=lambda: [(Mock(answer=OVER_ALLOWANCE), 1)])
    context = Mock(quorums=stage.quorums, shortage=confined.client._context.shortage)
    for here, is_stopped in ((range(6), False), (range(5), True), (range(4), False)):
        context.rpc.here = set(here)
        assert update._exceeds_allowance(context, phase) == is_stopped


def test_a_removal_does_not_fail_with_the_group_that_it_is_in():
    stage, confined = confined_with_file()
    assert stage.other.do(calls.link(calls.FILE, calls.DIR, b"second")).ok
    assert confined.do(calls.chmod(calls.DIR, 0o777)).ok
    set_levels(stage, 3)
    growing = calls.setxattr(calls.DIR, bytes(5000))
    refused, removed = confined.queue(calls.DIR, growing, calls.remove(calls.DIR, b"second", calls.FILE))
    assert isinstance(confined.end(refused).error, NoSpace)
    assert confined.reply(removed).ok
    assert confined.client.counters["groups"] == 1


def test_a_queue_beyond_two_allowances_gives_errors_until_it_can_be_sent():
    stage, holder = confined_with_file(Mode.ASYNC)
    for _ in range(10):  # This earns a delegation.
        assert holder.do(calls.chmod(calls.FILE, 0o666)).ok
        stage.wait(0.1)
    holder.flush()
    assert holder.begin(calls.setxattr(calls.FILE, b"queued")) in holder.completions
    set_levels(stage, 3)
    assert isinstance(holder.end(holder.begin(calls.setxattr(calls.FILE, bytes(LARGE)))).error, NoSpace)
    stage.rights[CLIENT] = replace(stage.rights[CLIENT], quota_bytes=1 << 30)
    holder.flush()
    assert not holder.client.backlog.entries
    assert holder.client.sender.refused == 0
