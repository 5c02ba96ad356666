"""Broken rechecks."""

from qunfs.protocol.client import recheck
from qunfs.protocol.model.quorum import ThresholdQuorums
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "docs/internals/protocol.md, rechecks"
TESTS = "tests/delegation/test_rechecks.py::test_"


@mutant("the version is the kept one", WHERE, f"{TESTS}an_answer_is_kept_until_its_object_changes")
def every_answer_stays() -> None:
    """A lock shows old attributes."""

    def judge(real, self, final):
        self.unchanged = {obj for group in self.objects for obj in group}
        return real(self, final)

    wrap(recheck._Versions.judge, judge)


@mutant("a whole quorum agrees", WHERE, f"{TESTS}one_replica_that_is_behind_does_not_keep_an_old_answer")
def one_replica_keeps_an_answer() -> None:
    """A replica that is behind, or lies, hides a change."""
    returns(ThresholdQuorums.contains_quorum, True, inside=recheck._Versions.judge)


@mutant("not under write-back", WHERE, f"{TESTS}an_answer_is_doubted_while_a_holder_may_have_queued_changes")
def marked_answers_are_kept() -> None:
    """A lock misses queued changes."""
    returns(recheck.not_covered, [])
