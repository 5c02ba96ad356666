"""Four ways in which clients or a few servers once could stop everybody: the simulator alone must notice each."""

from qunfs.protocol.client import contention as co
from qunfs.protocol.client import query_round as qy
from qunfs.protocol.client import repair_plan as p
from tests.mutants.mutant import become, mutant, rewrite

NOBODY = "docs/protocol.md, what nobody can do"

SIEGE = "tests/simulation/test_siege.py::test_a_siege"
SNAPSHOTS = "tests/simulation/test_siege.py::test_joint_reads_among_slow_messages[0]"


@mutant("a view for each latest record", NOBODY, f"{SIEGE}[-b 3 --mode liveness --workload siege]")
def views_are_tried_in_their_order() -> None:
    """A client tries the first of all quorums, and b servers are in each of them."""

    def enumerated(self, obj, held, ahead, sides=(0,)):  # type: ignore[no-untyped-def]
        ranked = [s for s in self._ranked(obj, held[0]) if all(s in h for h in held)]
        yield from self._quorums.views_within(sorted(ranked, key=lambda s: not ahead >> s & 1), 128)

    become(p.Planner._masks, enumerated)


@mutant("who does not get on asks for turns", NOBODY, f"{SIEGE}[-b 1 --mode safety --workload siege]")
def the_quickest_wins() -> None:
    """Whoever puts a barrier on an object in each round trip has it to itself."""
    become(co.lost, lambda context, objects: None)


@mutant("a joint read is made twice", NOBODY, SNAPSHOTS)
def one_joint_read_is_believed() -> None:
    """A quorum that agrees on several objects is believed at once, though it did not reply at one time."""
    rewrite(qy.QueryRound._judgement, ("if len(joint) == 1:", "if True:"))
    rewrite(
        qy.QueryRound._joint_judgement, ("versions is None or versions != self._seen_before[index]", "versions is None")
    )
