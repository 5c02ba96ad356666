"""The rules of qunfs/protocol/model/private_ids.py."""

from dataclasses import replace
from hashlib import blake2b
from random import Random

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT, is_directory, is_file, is_valid, new_private_id
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused, Removed
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID
from qunfs.protocol.model.private_ids import hash_of, may_begin, nonce_of
from tests.support.delegation_calls import DIR, MAKING, NONCE, OWN, SERVERS, USER, chmod, create, lookup, stat
from tests.support.delegation_harness import Actor, DelegationHarness
from tests.support.replicated_qu import Replicas, ReplicatedQu
from tests.support.simulated_clock import WALL_ORIGIN_NS

THEFTS = {
    "no nonce": create(ROOT, b"stolen", OWN),
    "another nonce": replace(create(ROOT, b"stolen", OWN), nonce=nonce_of(2, 7)),
    "a wrong type": Call(VOID, ((OWN, "counter"),), NO_ARGUMENT, USER, OWN),
    "a counter": Call("counter.increment", ((OWN, "counter"),), NO_ARGUMENT, USER, OWN),
}


@pytest.mark.parametrize("n", [1, 6, 26])
def test_a_private_id_has_its_kind_and_its_quorum(n: int) -> None:
    for residue in range(n):
        (file, _), (directory, _) = [new_private_id(1, residue, n, kind, residue) for kind in (False, True)]
        assert (is_file(file), is_directory(directory), is_valid(directory)) == (True, True, True)
        assert file % n == directory % n == residue


def test_the_hash_is_the_low_bits_of_the_digest() -> None:
    for nonce in (b"", *(nonce_of(3, number) for number in range(100))):
        assert hash_of(nonce) == int.from_bytes(blake2b(nonce, digest_size=8).digest(), "big") % (1 << 60)


@pytest.mark.parametrize("theft", THEFTS)
def test_another_client_cannot_use_it(stage: DelegationHarness, theft: str) -> None:
    assert isinstance(stage.other.end(stage.other.begin(THEFTS[theft])).error, OperationRefused)
    assert Actor(stage, 1).do(MAKING).ok


def test_another_client_cannot_use_a_private_id_in_a_group(stage: DelegationHarness) -> None:
    other = stage.other
    assert other.do(chmod(ROOT, 0o777)).ok
    tickets = other.queue(ROOT, chmod(ROOT, 0o777), THEFTS["no nonce"])
    assert [type(other.end(ticket).error) for ticket in tickets] == [type(None), Removed]
    assert Actor(stage, 1).do(MAKING).ok


def test_another_client_cannot_use_a_private_id_with_its_nonce(stage: DelegationHarness) -> None:
    with pytest.raises(OperationRefused, match="nonce"):
        stage.other.do(MAKING)


def test_once_it_is_made_it_is_an_object_like_any_other(stage: DelegationHarness) -> None:
    assert not stage.other.do(stat(OWN)).ok
    assert Actor(stage, 1).do(MAKING).ok
    assert stage.other.do(chmod(OWN, 0o600)).ok


def test_the_nonce_outlasts_folding_a_kill_and_a_taken_name(stage: DelegationHarness) -> None:
    holder = stage.holder(Mode.ASYNC)
    assert holder.knows(replace(create(DIR, b"own", OWN), nonce=NONCE))
    assert holder.knows(chmod(OWN, 0o600))
    holder.is_stopped = True
    assert stage.other.do(create(DIR, b"own")).ok
    assert holder.restart().do(lookup(DIR, b"own.conflict-%x" % OWN)).result[0] == OWN


def test_changes_of_it_are_folded(stage: DelegationHarness) -> None:
    holder = stage.holder(Mode.ASYNC)
    assert holder.knows(replace(create(DIR, b"own", OWN), nonce=NONCE))
    assert all(holder.knows(chmod(OWN, mode)) for mode in (0o600, 0o640))
    assert len(holder.client.backlog.entries) == 1


@pytest.mark.full
async def test_procedures_choose_private_ids() -> None:
    core = ReplicatedQu(Replicas(genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS)))
    service = MetadataService(core, SERVERS, Random(1).getrandbits)
    made = [await service.create(USER, ROOT, b"f", createmode3.GUARDED), await service.mkdir(USER, ROOT, b"d")]
    assert [(is_valid(one.obj), may_begin(one.obj, b"")) for one in made] == [(True, False)] * 2
