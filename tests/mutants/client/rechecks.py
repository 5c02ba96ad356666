"""Broken rechecks."""

from types import SimpleNamespace

from qunfs.protocol.client import recheck
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "qunfs/protocol/client/recheck.py"
TESTS = "tests/protocol/client/test_recheck.py::test_"

LIED_TO = "tests/protocol/client/test_recheck_with_liars.py::test_"


@mutant("the version is the kept one", WHERE, f"{TESTS}an_answer_is_kept_until_its_object_changes")
def every_answer_stays() -> None:
    """A lock shows old attributes."""

    def judge(real, self, final):
        self.unchanged = {obj for group in self.objects for obj in group}
        return real(self, final)

    wrap(recheck._VersionCheck.judge, judge)


@mutant("a whole quorum agrees", WHERE, f"{LIED_TO}a_liar_and_a_replica_that_is_behind_hide_no_change")
def one_replica_keeps_an_answer() -> None:
    """A replica that is behind, or lies, hides a change."""

    def judge(real, self, final):
        quorums = self._quorums
        waits = iter([self._quorums.contains_quorum])
        self._quorums = SimpleNamespace(
            contains_quorum=lambda servers: next(waits, quorums.exceeds_malevolent)(servers)
        )
        try:
            return real(self, final)
        finally:
            self._quorums = quorums

    wrap(recheck._VersionCheck.judge, judge)


@mutant("not under write-back", WHERE, f"{TESTS}an_answer_is_doubted_while_a_holder_may_have_queued_changes")
def marked_answers_are_kept() -> None:
    """A lock misses queued changes."""
    returns(recheck.not_covered, [])
