"""Four ways in which clients or a few servers once could stop everybody: the simulator alone must notice each."""

from qunfs.protocol.replica import acceptance as a
from tests.mutants.mutant import mutant, rewrite

NOBODY = "docs/protocol.md, what nobody can do"

SIEGE = "tests/simulation/test_siege.py::test_a_siege"
SNAPSHOTS = "tests/simulation/test_siege.py::test_joint_reads_among_slow_messages[0]"


@mutant("barriers take each other's place", NOBODY, f"{SIEGE}[-b 1 --mode safety --workload siege]")
def barriers_pile_up() -> None:
    """Histories grow by a record with each barrier, whoever puts it there."""
    rewrite(a.accept, ("[r for r in history.records if r.kind is not _BARRIER]", "list(history.records)"))
