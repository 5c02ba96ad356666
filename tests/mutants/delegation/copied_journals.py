"""Broken rules for copies of a journal."""

import os

from qunfs.client.delegation import write_back_queue
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.delegation.write_back_sender import Sender
from qunfs.protocol.model.lease import LeaseRow
from qunfs.protocol.model.operation import SESSION_BYTES
from qunfs.upgrade import journal
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/client/delegation/write_back_queue.py"
TESTS = "tests/client/delegation/test_copied_journals.py"


@mutant("1: the numbering is journalled", WHERE, f"{TESTS}::test_a_copy_counts_the_longer_chain_of_the_original")
def copies_have_their_own_session() -> None:
    """A restored journal runs its updates again."""
    wrap(write_back_queue._record_of_numbering, lambda real, old: real(old._replace(session=old.session[::-1])))


@mutant("2: the answer's count holds", WHERE, f"{TESTS}::test_the_original_sends_what_a_copy_has_lacked")
def short_answers_are_refusals() -> None:
    """The first update that a copy has lacked is dropped."""

    def finish(real, self, count, *rest):
        return real(self, min(count + 1, len(self.entries)), *rest)

    wrap(Backlog.finish, finish, inside=Sender._handle_outcome)


@mutant("3: a running mount goes on", WHERE, f"{TESTS}::test_a_stalled_original_follows_several_chains_of_a_copy")
def originals_give_way_to_copies() -> None:
    """A mount loses its whole queue to a copy that had only the beginning."""
    replace(Sender._skip, lambda self: self._backlog.finish(len(self._backlog.entries)))


@mutant("4: the lease is checked", WHERE, f"{TESTS}::test_a_copy_that_the_replicas_have_forgotten_undoes_nothing")
def old_copies_are_sent() -> None:
    """A journal that is restored after months runs its updates again."""
    returns(LeaseRow.is_over, False, inside=LeaseLifecycle.is_over)


@mutant("5: old journals too", WHERE, f"{TESTS}::test_copies_of_an_earlier_releases_journal_are_sent_once")
def old_journals_get_random_sessions() -> None:
    """Each copy of an earlier release's journal runs its updates."""
    replace(journal._session_from, lambda _: os.urandom(SESSION_BYTES))
