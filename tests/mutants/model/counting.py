"""Rules that count servers where they should ask the quorum system.  Only recursive thresholds show the difference."""

from qunfs.protocol.model import (
    classify as c,
)
from qunfs.protocol.model import (
    quorum as q,
)
from qunfs.protocol.model import (
    recursive_quorum as rq,
)
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace

GROUPS = "paper 3.3, recursive thresholds"

RULES = "tests/protocol/model/test_recursive_quorum.py"


def _by_number(predicate: str, inside) -> None:
    """Have one caller get the answer of a flat threshold with the same q, r and b."""
    replace(getattr(rq.RecursiveThresholdQuorums, predicate), getattr(q.ThresholdQuorums, predicate), inside)


@mutant(
    "the client and replica ask for quorums, not numbers",
    GROUPS,
    f"{RULES}::test_a_record_is_proven_by_a_quorum_of_sites",
)
def proof_by_number() -> None:
    """q servers prove a record."""
    _by_number("contains_quorum", inside=c._proven_by_quorum)


@mutant(
    "the client and replica ask for quorums, not numbers",
    GROUPS,
    f"{RULES}::test_a_record_shown_by_one_quorum_alone_is_proven_if_it_is_one",
)
def proof_by_number_of_one_history() -> None:
    """q servers that show one history prove it."""
    _by_number("contains_quorum", inside=c.proven)


@mutant(
    "the client and replica ask who may lie, not how many",
    GROUPS,
    f"{RULES}::test_a_base_is_proven_by_more_sites_than_can_lie",
)
def bases_by_number() -> None:
    """b+1 bases prove a record, even of one malevolent group."""
    _by_number("exceeds_malevolent", inside=c._proven_by_bases)


@mutant(
    "the client and replica ask what is repairable, not how many",
    GROUPS,
    f"{RULES}::test_lines_702_703_a_candidate_is_repairable_by_sites",
)
def candidates_by_number() -> None:
    """r holders make a candidate repairable."""
    _by_number("contains_repairable", inside=c._may_be_established)


@mutant(
    "the client and replica ask what is repairable, not how many",
    GROUPS,
    f"{RULES}::test_lines_702_703_a_candidate_is_repairable_by_sites",
)
def barriers_by_number() -> None:
    """r holders make a barrier the object's."""
    _by_number("contains_repairable", inside=c._barrier_candidate)


@mutant(
    "the client and replica ask for quorums, not numbers",
    GROUPS,
    f"{RULES}::test_lines_707_711_copy_and_method_take_a_quorum_of_sites",
)
def copies_by_number() -> None:
    """q holders of a barrier call for a COPY."""
    _by_number("contains_quorum", inside=c._allows_copy)


@mutant("a view is a quorum, not a number", GROUPS, f"{RULES}::test_a_view_is_a_quorum_of_sites_with_none_to_spare")
def views_by_number() -> None:
    """Any q histories are a view."""
    _by_number("is_view", inside=c._check_view)
