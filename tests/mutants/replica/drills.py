"""Broken rules for drills."""

from qunfs.admin import drill as admin
from qunfs.server import drill
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

WHERE = "qunfs/admin/drill.py"
ADMIN = "tests/admin/test_drill.py::test_"
SERVER = "tests/server/test_drill.py::test_"


@mutant("a lie needs a spare b", WHERE, f"{ADMIN}a_drill_needs_a_server_to_spare")
def drill_ignores_other_liars() -> None:
    """A drill adds a liar to b others."""
    returns(admin.possible_liars, set())


@mutant(
    "a drill checks before and after announcing",
    WHERE,
    f"{ADMIN}a_drill_that_another_machine_announces_meanwhile_is_seen",
)
def drill_begins_unchecked() -> None:
    """Two machines start two drills."""
    returns(admin.require, 7, inside=admin.begin)


@mutant(
    "a lie heeds the proofs of other machines",
    WHERE,
    f"{ADMIN}a_lie_neither_begins_nor_goes_on_once_another_machine_has_caught_a_liar",
)
def drill_reads_no_accusations() -> None:
    """A drill lies beside a liar that a client elsewhere has caught."""
    replace(admin._collect_for, lambda cluster, client, _fault: admin.collect_servers(cluster, client))


@mutant("a fault follows its announcement", WHERE, f"{SERVER}a_fault_must_follow_its_announcement")
def drill_begins_unannounced() -> None:
    """A command that was suspended after its check still starts its fault."""
    returns(drill.may_follow, True)


@mutant("no connection goes on after a gap", WHERE, f"{SERVER}a_dead_replica_answers_only_status_and_leaves_no_gap")
def drill_leaves_gaps() -> None:
    """A connection stays open although messages on it were dropped."""
    returns(drill.Drill.end, None)
