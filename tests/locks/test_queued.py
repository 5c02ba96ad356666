"""Updates that are queued under a lock (docs/internals/locks.md), with real replicas on a simulated clock."""

from dataclasses import replace

import pytest
import trio

from qunfs.delegation.holder import Mode
from qunfs.locks.claims import Claim, Claims
from qunfs.locks.ranges import EVERYTHING
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import REGISTRY, revocations
from qunfs.objects.contents import COMMIT, PUSH
from qunfs.objects.ids import ROOT
from qunfs.objects.locks import UNDER
from qunfs.objects.revocations import UNLESS, guard_of
from qunfs.protocol.model.operation import Credentials
from tests.contents.conftest import ALICE, BOB
from tests.delegation.calls import DIR, FILE, USER, chmod, create, file, lookup, remove, setxattr
from tests.delegation.stage import Stage
from tests.locks.conftest import lock
from tests.locks.test_rules import claims_on, revoke

LOCKED, PUBLIC = file(7), file(9)
STRANGER = Credentials(1500, 1500)


class Blocking:
    """An actor as a core whose coroutines never wait."""

    def __init__(self, actor):
        self._actor = actor

    async def update(self, call):
        return self._actor.end(self._actor.begin(call)).result


def claim_by(holder, number=0, obj=LOCKED):
    claim = Claim((1).to_bytes(4, "big") + bytes([number]) * 20, held=(EVERYTHING,))
    return trio.run(lambda: Claims(Blocking(holder), 1).publish(obj, claim, USER, is_new=True)).named(claim.name)


def take_away(stage, claim, obj=LOCKED, who=USER):
    assert not trio.run(Claims(Blocking(stage.other), 2).revoke, obj, claim, who).status


def under(claim, call, known=0):
    return replace(call, guard=lambda: guard_of(known, [claim.name + claim.access]))


@pytest.fixture
def stage():
    made = Stage()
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
    claim, chains = claim_by(holder), holder.counters["chains"]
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
    claim, mode = claim_by(holder), stage.other.mode_of(FILE)
    assert holder.knows(under(claim, chmod(FILE, 0o600)) if is_first_guarded else chmod(FILE, 0o600))
    assert holder.knows(under(claim, chmod(FILE, 0o640)))
    assert holder.counters["updates folded"] == is_first_guarded
    take_away(stage, claim)
    holder.restart().flush()
    assert stage.other.mode_of(FILE) == (mode if is_first_guarded else 0o600)


def test_what_cannot_have_a_guard_is_not_queued(holder):
    assert not holder.knows(replace(chmod(FILE, 0o600), only_if=lambda: False))
    assert not holder.knows(under(claim_by(holder), setxattr(DIR, b"value")))


async def test_the_guard_has_the_claims_under_which_the_user_holds_locks(site, clock):
    a, b = site(), site()
    lost, held, idle = [await a.create(name) for name in (b"f", b"g", b"h")]
    guards, update = [], a.link.update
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


def test_no_variant_of_a_method_hides_the_age_of_its_blocks():
    variants = {
        prefix + name for prefix in (UNDER, UNLESS) for name in (COMMIT, PUSH) if REGISTRY.find(prefix + name, 1)
    }
    assert variants
    assert variants <= REGISTRY.ages.keys()
