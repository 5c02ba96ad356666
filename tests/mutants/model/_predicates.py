"""Wrong questions to ask about a set of servers, and a way to have one rule ask them."""

from collections.abc import Callable
from typing import Any

from qunfs.protocol.model.quorum import QuorumSystem, ThresholdQuorums
from qunfs.protocol.model.recursive_quorum import RecursiveThresholdQuorums
from tests.mutants.patching import replace


def replace_predicate(name: str, other: Callable[[QuorumSystem, int], bool], inside: Any) -> None:
    """Replace a predicate of every kind of quorum system, for one caller."""
    for system in (ThresholdQuorums, RecursiveThresholdQuorums):
        replace(getattr(system, name), other, inside)


def is_anybody(quorums: QuorumSystem, mask: int) -> bool:
    return mask != 0


def is_repairable(quorums: QuorumSystem, mask: int) -> bool:
    return quorums.contains_repairable(mask)


def is_quorum(quorums: QuorumSystem, mask: int) -> bool:
    return quorums.contains_quorum(mask)


def is_everybody(quorums: QuorumSystem, mask: int) -> bool:
    return mask.bit_count() == quorums.n
