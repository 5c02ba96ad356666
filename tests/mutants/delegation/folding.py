"""Broken rules of folding."""

from qunfs.client.delegation import update_merging
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.objects import naming
from qunfs.protocol.store.interface import Overlay
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/leases.md, write-back"
TESTS = "tests/client/delegation/test_update_merging.py"


class _LikeAny(bytes):
    def __ne__(self, other: object) -> bool:
        return False


@mutant("9: SETATTRs are folded into a CREATE", WHERE, f"{TESTS}::test_a_new_file_leaves_as_its_create")
def creates_take_nothing_in() -> None:
    """Replicas run two updates for each new file."""
    returns(update_merging.folded, None)


@mutant("9: a CREATE's ctime is bounded", WHERE, f"{TESTS}::test_a_create_cannot_choose_its_ctime")
def any_ctime() -> None:
    """A client makes a file whose ctime cannot grow."""
    naming.AGO_MAX_NS = 1 << 64


@mutant("9: only with the same end", WHERE, f"{TESTS}::test_a_fold_that_would_end_otherwise_is_not_made")
def folds_unchecked() -> None:
    """Replicas end with other attributes than the holder has told."""
    wrap(Overlay.get, lambda real, self, key: _LikeAny(real(self, key)), inside=update_merging.folded)


@mutant("9: only what has not left", WHERE, f"{TESTS}::test_nothing_is_folded_into_a_chain_that_has_left")
def sent_updates_folded() -> None:
    """An update counts as done with a chain that lacked it."""
    replace(Backlog.last_unsent, lambda self: self.entries[-1] if self.entries else None)


@mutant("9: folds are journalled", WHERE, f"{TESTS}::test_the_next_mount_sends_a_fold_once")
def folds_not_journalled() -> None:
    """A killed mount loses the later update."""
    returns(Backlog._record, True, inside=Backlog.fold)
