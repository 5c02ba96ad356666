"""Replacements that several of the client's mutants share."""

import inspect
from collections.abc import Callable
from copy import copy
from typing import Any

from qunfs.protocol.model.quorum import ThresholdQuorums
from qunfs.protocol.model.recursive_quorum import RecursiveThresholdQuorums
from tests.mutants.patching import PatchPointMoved, replace, wrap


def with_arguments(function: Any, inside: Any = None, **fixed: object) -> None:
    """Have a function get these arguments, whatever its caller passes."""
    signature = inspect.signature(function)
    if unknown := fixed.keys() - signature.parameters.keys():
        raise PatchPointMoved(f"{function.__qualname__} has no parameter {', '.join(unknown)}")
    wrap(function, lambda real, *args, **kwargs: real(**signature.bind(*args, **kwargs).arguments | fixed), inside)


def leaves_unchanged(method: Any, *attributes: str) -> None:
    """Undo what a method does to some attributes of its object."""

    def undone(real: Callable[..., Any], self: object, *args: Any) -> Any:
        before = {name: copy(getattr(self, name)) for name in attributes}
        result = real(self, *args)
        for name, value in before.items():
            setattr(self, name, value)
        return result

    wrap(method, undone)


def replace_on_quorums(method: str, other: Callable[..., Any], inside: Any) -> None:
    """Replace a method of every kind of quorum system, for one caller."""
    for system in (ThresholdQuorums, RecursiveThresholdQuorums):
        replace(getattr(system, method), other, inside)


def always(question: str, inside: Any) -> None:
    """Have quorum systems answer yes whenever one caller asks this about a set of servers."""
    replace_on_quorums(question, lambda quorums, mask: True, inside)


def any_q_servers_will_do(inside: Any) -> None:
    """Have one caller take any q servers for a quorum, whatever their groups."""
    replace_on_quorums("contains_quorum", lambda quorums, mask: mask.bit_count() >= quorums.q, inside)
