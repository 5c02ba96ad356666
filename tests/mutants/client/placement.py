"""Broken placement: which quorum an update is sent to."""

from qunfs.nfs.calls import Procedures
from qunfs.objects.ids import ROOT
from qunfs.protocol.client import update
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

PLACES = "qunfs/protocol/client/update.py"

PLACING = "tests/nfs/test_placing.py"


@mutant(
    "updates go where the fewest versions are missing",
    PLACES,
    f"{PLACING}::test_files_pass_from_tree_to_tree_and_little_is_fetched",
)
def the_home_is_always_asked() -> None:
    """Files that pass through three trees are fetched in each, and so are the directories."""
    replace(update._choose_quorum, lambda context, prepared, home: home)


@mutant(
    "others than a quorum are asked at the third attempt",
    PLACES,
    f"{PLACING}::test_clients_in_turn_have_nobody_fetch_anything",
)
def everybody_is_told_at_once() -> None:
    """Servers that have not been asked for long fetch all that they have missed, whenever clients take turns."""
    returns(update._RetryPolicy.asks_everyone, True)


@mutant(
    "the first directories in a directory share its preferred quorum",
    PLACES,
    f"{PLACING}::test_trees_are_worked_on_without_fetching",
)
def directories_have_any_quorum() -> None:
    """What is done to a directory and its parent, or to two neighbours, has some replica fetch the one or the other."""
    returns(Procedures._shares_quorum, False)


@mutant("and the others spread", PLACES, f"{PLACING}::test_the_work_on_one_large_tree_is_everybody_s")
def all_directories_share_a_quorum() -> None:
    """A tree is the work of q servers, however large it is."""
    replace(Procedures._shares_quorum, lambda self, parent: parent != ROOT)
