"""Broken recursive thresholds, and places that count servers where a quorum system should be asked."""

from qunfs.protocol.client import query_rule as a
from qunfs.protocol.client import quorum_rpc as qr
from qunfs.protocol.client import repair_plan as p
from qunfs.protocol.client import server_choice as t
from qunfs.protocol.client import update_round as ur
from qunfs.protocol.model import recursive_quorum as rq
from tests.mutants.mutant import mutant, rewrite

GROUPS = "paper 3.3, recursive thresholds"
QUORUMS = "tests/protocol/test_quorum.py"
RULES = "tests/protocol/test_rules_groups.py"
CLIENT = "tests/protocol/test_recursive_client.py"

CONSTRAINT_2 = f"{QUORUMS}::test_constraint_2_operations_at_a_quorum_may_complete"
CONSTRAINT_3 = f"{QUORUMS}::test_constraint_3_an_established_candidate_is_repairable_in_every_quorum"
CONSTRAINT_4 = f"{QUORUMS}::test_constraint_4_an_established_candidate_excludes_other_potential_ones"
LYING, CRASHING = "[lying-groups]", "[three-crashing-groups]"
SITE = f"{QUORUMS}::test_a_group_may_be_lost_as_a_whole_and_a_server_in_each_other"
SIZES = f"{QUORUMS}::test_sizes_of_recursive_thresholds_multiply"
VIEWS = f"{QUORUMS}::test_views_are_the_quorums_with_none_to_spare{LYING}"
Recursive = rq.RecursiveThresholdQuorums


# ---- the four families of sets


# ---- views


# ---- servers counted where the quorum system should be asked


@mutant("answers count by who may lie", GROUPS, f"{RULES}::test_answers_count_by_sites")
def answers_by_number() -> None:
    """b+1 equal answers count, even of one malevolent group."""
    rewrite(a.agreement, ("if exceeds(mask):", "if mask.bit_count() > quorums.b:"))


@mutant("an unanimous answer takes a quorum", GROUPS, f"{RULES}::test_answers_count_by_sites")
def unanimous_by_number() -> None:
    """q equal answers count, of whatever groups."""
    rewrite(a.unanimous_answer, ("not quorums.contains_quorum(servers)", "servers.bit_count() < quorums.q"))


@mutant(
    "an update is done when a quorum has accepted it", GROUPS, f"{RULES}::test_an_update_is_done_at_a_quorum_of_sites"
)
def acceptances_by_number() -> None:
    """q acceptances are enough, of whatever groups."""
    rewrite(
        ur.UpdateRound._outcome,
        ("if quorum(whole) and", "if whole.bit_count() >= self._quorums.q and"),
    )


# ---- whom a client asks


@mutant(
    "preferred servers are a quorum",
    "paper 3.5, preferred quorums",
    f"{CLIENT}::test_a_round_trip_asks_one_quorum_and_no_server_more",
)
def preferred_by_number() -> None:
    """The first q servers are asked, quorum or not."""
    rewrite(
        Recursive.to_ask,
        ("if self.contains_quorum(held | mask_of(first)):", "if held.bit_count() + len(first) >= self.q:"),
    )


@mutant(
    "preferred quorums share the work",
    "paper 3.5, preferred quorums",
    f"{CLIENT}::test_a_round_trip_asks_one_quorum_and_no_server_more",
)
def groups_keep_their_first_servers() -> None:
    """Within its group it is always the same servers that are asked."""
    rewrite(Recursive.rotated, ("group.rotated(turn // count)", "group.rotated(0)"))


@mutant(
    "a silent server is replaced by one of its group",
    "paper 3.5, preferred quorums and probing",
    f"{QUORUMS}::test_another_server_of_the_same_site_takes_a_silent_one_s_place",
)
def replaced_by_anybody() -> None:
    """Servers that are no use alone are asked in a silent one's place."""
    rewrite(Recursive.to_ask, ("if held else order", "if False else order"))


@mutant(
    "servers are asked until a quorum may reply",
    "paper 3.5, preferred quorums and probing",
    f"{CLIENT}::test_a_silent_server_costs_one_request_and_a_silent_group_a_few",
)
def probing_by_number() -> None:
    """One more server for each that is late, of whatever group."""
    rewrite(
        qr.QuorumRpc._ask,
        ("self._quorums.to_ask(prompt, order, phase.wanted - hopeful)", "order[: phase.wanted - hopeful]"),
    )


@mutant(
    "who is doubted leaves a quorum",
    "docs/protocol.md, evidence, and whom to ask last; paper 3.5",
    f"{CLIENT}::test_explanations_of_bad_macs_leave_a_quorum",
)
def doubted_by_number() -> None:
    """As many servers may be doubted as a quorum leaves out, whichever they are."""
    rewrite(
        t._covers,
        (
            "if quorums.contains_quorum(shown & ~(1 << issuer)):",
            "if (shown & ~(1 << issuer)).bit_count() >= quorums.q:",
        ),
    )


@mutant("evidence is of a quorum", GROUPS, f"{CLIENT}::test_evidence_grows_from_a_quorum")
def evidence_by_number() -> None:
    """The least suspected q histories are shown, though they may prove nothing."""
    rewrite(
        p.Planner._evidence,
        ("self._quorums.to_ask(0, self._ranked(obj, held), servers)", "self._ranked(obj, held)[:servers]"),
    )
