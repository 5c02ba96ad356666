"""Broken rules of answering from copies, by their numbers."""

from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.client.delegation.object_copies import Copies
from qunfs.protocol.client.state_machine import Client
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

WHERE = "qunfs/client/delegation/caching_client.py"
TESTS = "tests/client/delegation/test_object_copies.py"


@mutant("1: the lease is valid", WHERE, f"{TESTS}::test_an_expired_lease_answers_nothing")
def leases_never_expire() -> None:
    """A holder that is cut off goes on answering."""
    replace(LeaseLifecycle.is_valid, lambda self, *_: bool(self.lease))


@mutant("2: replicas have agreed lately", WHERE, f"{TESTS}::test_old_copies_are_compared")
def copies_trusted_for_ever() -> None:
    """A change without a recall is never seen."""
    replace(Copies.is_trusted, lambda self, obj, now: self.has(obj))


@mutant("3: no update is on its way", WHERE, f"{TESTS}::test_a_holder_is_not_behind_other_readers")
def busy_copies_answer() -> None:
    """A copy serves while the replicas are ahead of it."""
    returns(Holder._is_busy, False)


@mutant("4: the credentials are admitted", WHERE, f"{TESTS}::test_copies_do_not_widen_a_clients_rights")
def copies_serve_strangers() -> None:
    """Copies answer users for whom the client may not act."""
    returns(Client._is_admitted, True, inside=Holder._knows)
