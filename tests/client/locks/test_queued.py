"""Updates that are queued under a lock (docs/internals/locks.md), with real replicas on a simulated clock."""

from dataclasses import replace

import msgpack
import pytest
import trio

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.ranges import EVERYTHING
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import REGISTRY, revocations
from qunfs.objects.contents import COMMIT, PUSH
from qunfs.objects.ids import ROOT, type_of
from qunfs.objects.lock_names import badge_of, mailbox_of, revocation_list_of
from qunfs.objects.locks import HEAR, REVOKE, UNDER
from qunfs.objects.revocations import UNLESS, guard_of
from qunfs.objects.state import ACCESS, LEDGER_ROW
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import LEASE_TYPE, new_lease
from qunfs.protocol.model.operation import Context, Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.store.interface import NO_ROWS, Overlay
from tests.client.locks.lockers import claims_on, lock, revoke
from tests.support.delegation_calls import DIR, FILE, NEW, USER, chmod, create, file, lookup, remove, setxattr
from tests.support.delegation_harness import DelegationHarness
from tests.support.file_layers import ALICE, BOB

pytestmark = pytest.mark.full


LOCKED = file(7)
PUBLIC = file(9)
STRANGER = Credentials(1500, 1500)


class Blocking(QueryUpdate):
    """An actor as a core whose coroutines never wait."""

    def __init__(self, actor):
        self._actor = actor

    async def update(self, call):
        return self._actor.end(self._actor.begin(call)).result


def claim_by(holder, number=0, obj=LOCKED):
    claim = Claim((1).to_bytes(4, "big") + bytes([number]) * 20, held=(EVERYTHING,))
    return trio.run(lambda: ClaimClient(Blocking(holder), 1).publish(obj, claim, USER, is_new=True)).named(claim.name)


def take_away(stage, claim, obj=LOCKED, who=USER):
    assert not trio.run(ClaimClient(Blocking(stage.other), 2).revoke, obj, claim, who).status


def under(claim, call, known=0):
    return replace(call, guard=lambda: guard_of(known, [claim.name + claim.access]))


@pytest.fixture
def stage():
    made = DelegationHarness()
    assert made.other.do(create(ROOT, b"locked", LOCKED)).ok
    return made


@pytest.fixture
def holder(stage):
    return stage.holder(Mode.ASYNC)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("is_revoked", [False, True])
def test_nothing_lands_after_the_revocation(stage, holder, is_killed, is_revoked):
    claim = claim_by(holder)
    assert holder.knows(under(claim, create(DIR, b"new")))
    assert holder.knows(under(claim, remove(DIR, b"file", FILE)))
    assert holder.knows(create(DIR, b"of another user", file(8)))
    if is_revoked:
        take_away(stage, claim)
    holder = holder.restart() if is_killed else holder
    holder.flush()
    found = [stage.other.do(lookup(DIR, name)).ok for name in (b"new", b"file", b"of another user")]
    assert found == [not is_revoked, is_revoked, True]
    assert holder.client.sender.refused == 2 * is_revoked


def test_they_leave_in_one_chain_also_if_the_locked_file_is_removed(stage, holder):
    claim = claim_by(holder)
    chains = holder.counters["chains"]
    assert stage.other.do(remove(ROOT, b"locked", LOCKED)).ok
    assert holder.knows(under(claim, create(DIR, b"new")))
    assert holder.knows(under(claim, chmod(FILE, 0o600)))
    holder.flush()
    assert (holder.counters["chains"] - chains, holder.client.sender.refused) == (1, 0)
    assert holder.lease


@pytest.mark.parametrize(("known", "lands"), [(0, False), (1, True)])
def test_no_revocation_crowds_out_another(stage, holder, monkeypatch, known, lands):
    monkeypatch.setattr(revocations, "REVOKED_MAX", 1)
    for number in (1, 2):
        take_away(stage, claim_by(holder, number))
    assert holder.knows(under(claim_by(holder), chmod(FILE, 0o600), known))
    holder.flush()
    assert (stage.other.mode_of(FILE) == 0o600) == lands


@pytest.mark.parametrize(("mode", "lands"), [(0o600, True), (0o660, True), (0o604, False)])
def test_a_flood_refuses_nothing_under_a_file_that_its_author_may_not_open(stage, holder, monkeypatch, mode, lands):
    monkeypatch.setattr(revocations, "REVOKED_MAX", 1)
    assert stage.other.do(create(ROOT, b"public", PUBLIC)).ok
    assert stage.other.do(chmod(PUBLIC, 0o666)).ok
    assert stage.other.do(chmod(LOCKED, mode)).ok
    for number in (1, 2):
        take_away(stage, claim_by(holder, number, PUBLIC), PUBLIC, STRANGER)
    assert holder.knows(under(claim_by(holder), chmod(FILE, 0o600)))
    holder.flush()
    assert (stage.other.mode_of(FILE) == 0o600) == lands


def claim_of(number, uid=1000, mode=0o600):
    """As a guard has it."""
    return number.to_bytes(24, "big") + ACCESS.pack(uid, uid, mode)


def note(ledger, claim, now=0, client=2, who=None):
    """The file's owner revokes, unless another user is given."""
    who = who or Credentials(*ACCESS.unpack(claim[24:])[:2])
    return revocations.note_revocation(ledger, claim[:24], claim[24:], Context((), None, who, now, badge_of(client)))


def holds(ledger, claim, known=0):
    return revocations._holds(guard_of(known, [claim]), ledger)


def pages_of(ledger):
    """Return how many names each page has."""
    return [(len(row) - 16) // 40 for key, row in ledger.scan(LEDGER_ROW) if key != LEDGER_ROW]


@pytest.fixture
def ledger(monkeypatch):
    monkeypatch.setattr(revocations, "REVOKED_MAX", 8)
    return Overlay(NO_ROWS, b"", {})


@pytest.mark.quick
@pytest.mark.parametrize("doors", [1, 3, 50])
def test_a_ledger_is_bounded_and_lets_no_revoked_claim_pass(ledger, doors):
    claims = [claim_of(number, 1 + (25 + 7 * number) % doors) for number in range(1, 101)]
    for count, claim in enumerate(claims, 1):
        assert note(ledger, claim)
        assert not any(holds(ledger, claims[known], known) for known in range(count))
    assert pages_of(ledger) == [8]
    assert holds(ledger, claim_of(101, 1), 92)


@pytest.mark.quick
@pytest.mark.parametrize("doors", [1, 50])
def test_a_flood_takes_nothing_from_doors_that_its_client_cannot_open(ledger, doors):
    for number, uid in enumerate((10, 9000), 1):
        note(ledger, claim_of(number, uid), client=3)
    for number in range(100, 200):
        note(ledger, claim_of(number, 5000 + number % doors))
        note(ledger, claim_of(100 + number, 6000, 0o660), who=Credentials(5000, 6000))
    uids = (10, 1000, 4999, 5050, 6000, 9000)
    assert all(holds(ledger, claim_of(3, uid)) for uid in uids)
    assert holds(ledger, claim_of(3, 1000, 0o666))
    assert not holds(ledger, claim_of(3, 6000, 0o660))


@pytest.mark.quick
def test_a_file_that_was_opened_up_gives_no_door_to_its_owner_s_other_files(ledger):
    noted = [note(ledger, claim_of(number), who=STRANGER) for number in range(1, 11)]
    assert noted == [True] * 8 + [False] * 2
    assert [holds(ledger, claim_of(number)) for number in range(1, 11)] == [not one for one in noted]
    assert note(ledger, claim_of(9))
    assert note(ledger, claim_of(10), 1 + revocations.KEPT_NS, who=STRANGER)


def test_a_claim_stays_if_its_revocation_cannot_be_noted(stage, holder, monkeypatch):
    monkeypatch.setattr(revocations, "REVOKED_MAX", 0)
    assert stage.other.do(chmod(LOCKED, 0o600)).ok
    claim = claim_by(holder)
    assert stage.other.do(chmod(LOCKED, 0o666)).ok
    objects = ((LOCKED, type_of(LOCKED)), (mailbox_of(1), LEASE_TYPE), (revocation_list_of(1), LEASE_TYPE))
    call = Call(REVOKE, objects, pack((claim.name, 0)), STRANGER, LOCKED, lease=badge_of(2))
    status, _, _, rows = msgpack.unpackb(stage.other.end(stage.other.begin(call)).result)
    assert (status, len(rows)) == (nfsstat3.NFS3ERR_ACCES, 1)


@pytest.mark.quick
def test_a_revocation_must_say_whose_it_is():
    views = {obj: Overlay(NO_ROWS, b"", {}) for obj in (LOCKED, mailbox_of(0), revocation_list_of(0))}
    with pytest.raises(ValueError, match="who revokes"):
        REGISTRY.find(REVOKE, 1).body(views, Context(tuple(views), (bytes(24), 0), USER, 0))


@pytest.mark.quick
def test_a_ledger_forgets_old_names_and_pages(ledger):
    for number, (client, now) in enumerate(((2, 0), (3, 0), (3, 1), (4, 1 + revocations.KEPT_NS)), 1):
        note(ledger, claim_of(number), now, client)
    assert pages_of(ledger) == [1, 1]
    assert not any(holds(ledger, claim_of(number), number - 1) for number in range(1, 5))
    assert holds(ledger, claim_of(5), 2)


@pytest.mark.quick
@pytest.mark.parametrize("door", [b"u1000", b"g1000", b"o"])
def test_the_ledger_of_an_earlier_release_counts_until_it_is_old(ledger, door):
    revoked = claim_of(2, mode=0o666)
    other = claim_of(9, mode=0o666)
    ledger.put(LEDGER_ROW, (2).to_bytes(8, "big"))
    ledger.put(LEDGER_ROW + door, pack((1, [(revoked[:24], 2)])))
    for number in (3, 4):
        assert [holds(ledger, revoked, 1), holds(ledger, other, 0), holds(ledger, other, 1)] == [False, False, True]
        note(ledger, claim_of(number), 2 * revocations.KEPT_NS)
    note(ledger, claim_of(5), 4 * revocations.KEPT_NS)
    assert pages_of(ledger) == [1]
    assert not holds(ledger, revoked, 1)


def test_only_its_client_hears_a_mailbox(stage, holder):
    def hear(actor, lease):
        return actor.end(actor.begin(Call(HEAR, ((mailbox_of(1), LEASE_TYPE),), pack(0), USER, lease=lease)))

    take_away(stage, claim_by(holder))
    assert msgpack.unpackb(hear(holder, badge_of(1)).result[0].value)[2] == [LOCKED]
    for lease in (b"", badge_of(1), badge_of(2)):
        assert isinstance(hear(stage.other, lease).error, OperationRefused)


@pytest.mark.quick
def test_a_guard_names_only_the_ledger_of_its_own_client():
    argument = (guard_of(0, [(2).to_bytes(4, "big") + claim_of(0)[4:]]),)
    context = Context((FILE, revocation_list_of(2)), argument, USER, 0, new_lease(1, b"tag", 1))
    with pytest.raises(ValueError, match="the caller's ledger"):
        REGISTRY.find(UNLESS + "attr.setattr", 1).body({}, context)


async def test_no_lock_is_granted_before_the_count_of_revocations_is_known(site, clock):
    a = site(client=2)
    b = site(client=2)
    old = await a.create()
    obj = await a.create(b"g")
    assert await b.take(lock(old))
    await revoke(a, old)
    query = a.link.query

    async def slow(*calls):
        await trio.sleep(1 if calls[0].method == HEAR else 0)
        return await query(*calls)

    a.link.query = slow
    assert await a.take(lock(obj))
    assert a.locker.mailbox.revoked == 1


@pytest.mark.parametrize(("at_first", "then"), [(0o600, 0o666), (0o604, 0o604), (0o640, 0o640)])
def test_a_revocation_by_anybody_who_may_open_the_file_counts(stage, holder, at_first, then):
    assert stage.other.do(chmod(LOCKED, at_first)).ok
    claim = claim_by(holder)
    assert holder.knows(under(claim, chmod(FILE, 0o600)))
    assert stage.other.do(chmod(LOCKED, then)).ok
    take_away(stage, claim, who=STRANGER if then & 0o6 else Credentials(STRANGER.uid, USER.gid))
    holder.flush()
    assert stage.other.mode_of(FILE) != 0o600


@pytest.mark.parametrize("is_first_guarded", [False, True])
def test_folding_loses_no_guard(stage, holder, is_first_guarded):
    claim = claim_by(holder)
    making = create(DIR, b"new")
    assert holder.knows(under(claim, making) if is_first_guarded else making)
    assert holder.knows(under(claim, chmod(NEW, 0o604)))
    assert holder.counters["updates folded"] == is_first_guarded
    take_away(stage, claim)
    holder.restart().flush()
    assert stage.other.do(lookup(DIR, b"new")).ok != is_first_guarded
    assert is_first_guarded or stage.other.mode_of(NEW) != 0o604


def test_what_cannot_have_a_guard_is_not_queued(holder):
    assert not holder.knows(replace(chmod(FILE, 0o600), only_if=lambda: False))
    assert not holder.knows(under(claim_by(holder), setxattr(DIR, b"value")))


async def test_the_guard_has_the_claims_under_which_the_user_holds_locks(site, clock):
    a = site()
    b = site()
    lost, held, idle = [await a.create(name) for name in (b"f", b"g", b"h")]
    guards = []
    update = a.link.update
    for obj in (lost, held, idle):
        assert await a.take(lock(obj))
    await a.locks.unlock(lock(idle))
    await a.locks.unlock(lock(lost))
    await revoke(b, lost)
    await trio.sleep(1)
    a.link.update = lambda call: (guards.append(call.guard()), update(call))[1]
    for who in (ALICE, BOB):
        assert (await a.service.setattr(who, idle, sattr3())).status is nfsstat3.NFS3_OK
    assert guards == [guard_of(1, [claim.name + claim.access for claim in await claims_on(a, held)]), b""]


@pytest.mark.quick
def test_no_variant_of_a_method_hides_the_age_of_its_blocks():
    variants = {
        prefix + name for prefix in (UNDER, UNLESS) for name in (COMMIT, PUSH) if REGISTRY.find(prefix + name, 1)
    }
    assert variants
    assert variants <= REGISTRY.ages.keys()
