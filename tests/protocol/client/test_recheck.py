"""The rules of qunfs/protocol/client/recheck.py."""

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import parse_answer
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.recheck import CachedAnswer
from tests.support.delegation_calls import DIR, FILE, chmod, create, mkdir, remove, stat
from tests.support.delegation_harness import Actor, DelegationHarness


def outcome(actor: Actor, kept: CachedAnswer) -> tuple[list[CachedAnswer], set[int]]:
    ticket = actor.client.submit_recheck([kept], actor.now())
    actor.go_on()
    return actor.end(ticket).result


def recheck(actor: Actor, kept: CachedAnswer) -> CachedAnswer:
    (present,), doubtful = outcome(actor, kept)
    assert not doubtful
    return present


def with_a_kept_answer(stage: DelegationHarness) -> tuple[Actor, CachedAnswer]:
    reader = Actor(stage, 3)
    assert stage.other.do(mkdir(ROOT, b"dir", DIR)).ok
    assert stage.other.do(create(DIR, b"file", FILE)).ok
    return reader, recheck(reader, CachedAnswer(stat(FILE)))


def test_an_answer_is_kept_until_its_object_changes(stage: DelegationHarness) -> None:
    reader, kept = with_a_kept_answer(stage)
    assert recheck(reader, kept) is kept
    assert stage.other.do(chmod(FILE, 0o604)).ok
    assert reader.mode_of(FILE) == 0o604  # The client now holds the new history, so replicas call it unchanged.
    kept = recheck(reader, kept)
    assert parse_answer(kept.value).attributes(FILE).mode == 0o604
    assert recheck(reader, kept) is kept
    assert stage.other.do(remove(DIR, b"file", FILE)).ok
    assert not parse_answer(recheck(reader, kept).value).ok


@pytest.mark.parametrize("behind", range(6))
def test_one_replica_that_is_behind_does_not_keep_an_old_answer(stage: DelegationHarness, behind: int) -> None:
    reader, kept = with_a_kept_answer(stage)
    carry = stage.carry
    stage.carry = lambda server, *more: None if server == behind else carry(server, *more)
    assert stage.other.do(chmod(FILE, 0o604)).ok
    stage.carry = carry
    assert parse_answer(recheck(reader, kept).value).attributes(FILE).mode == 0o604


def test_an_answer_is_doubted_while_a_holder_may_have_queued_changes(stage: DelegationHarness) -> None:
    holder = stage.holder(Mode.ASYNC)
    reader = Actor(stage, 3)
    (kept,), _ = outcome(reader, CachedAnswer(stat(FILE)))
    assert holder.knows(chmod(FILE, 0o604))
    assert outcome(reader, kept)[1] == {FILE}
