"""All that differs between the protocols: how many servers there are, and how many replies are waited for.

                        self-verifying data (w = 1)      generic data (w = f+1)       n
    reliable network    a-dissemination                  a-masking                    2f + w
    unreliable          U-dissemination                  U-masking                    3f + w
    synchronous         self-timed dissemination         self-timed masking           f + θ + w

A reader believes a value that has ``w`` witnesses.  Each ``n`` is the least with which a read always hears ``w``
correct servers that have the last complete write.
"""

import math
from dataclasses import dataclass
from enum import IntEnum

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS


class Network(IntEnum):
    """What a variant assumes of messages between correct clients and servers."""

    RELIABLE = 0
    """Each arrives in the end."""
    UNRELIABLE = 1
    """One that is sent again and again arrives in the end."""
    SYNCHRONOUS = 2
    """Each request is answered within a known bound."""


@dataclass(frozen=True, slots=True)
class Variant:
    """One protocol at one level of faults; made by the functions below."""

    name: str
    network: Network
    self_verifying: bool
    f: int
    n: int
    theta: int
    """So many servers may be silent without holding an operation up."""
    bound_s: float = math.inf

    def witnesses(self) -> int:
        """How many servers must report a value before it is believed."""
        return 1 if self.self_verifying else self.f + 1

    def read_quorum(self, bound_has_passed: bool = False) -> int:
        """How many replies a read waits for, and a write that asks for timestamps."""
        return self.n - (self.f if bound_has_passed else self.theta)

    def write_quorum(self) -> int:
        """How many acknowledgements a write waits for; none where channels deliver it in the end."""
        return self.n - self.f if self.network is Network.UNRELIABLE else 0


def a_dissemination(f: int) -> Variant:
    """Regular semantics on 2f+1 servers; a write returns before others can see it."""
    return _checked(Variant("a-dissemination", Network.RELIABLE, True, f, 2 * f + 1, f))


def a_masking(f: int) -> Variant:
    """Safe semantics on 3f+1 servers, without signatures; a write returns before others can see it."""
    return _checked(Variant("a-masking", Network.RELIABLE, False, f, 3 * f + 1, f))


def u_dissemination(f: int) -> Variant:
    """Regular semantics on 3f+1 servers; a write is complete when it returns."""
    return _checked(Variant("U-dissemination", Network.UNRELIABLE, True, f, 3 * f + 1, f))


def u_masking(f: int) -> Variant:
    """Safe semantics on 4f+1 servers, without signatures; a write is complete when it returns."""
    return _checked(Variant("U-masking", Network.UNRELIABLE, False, f, 4 * f + 1, f))


def self_timed_dissemination(f: int, theta: int, bound_s: float) -> Variant:
    """Regular semantics on f+θ+1 servers, of which one that takes longer than the bound counts as faulty."""
    return _checked(Variant("self-timed-dissemination", Network.SYNCHRONOUS, True, f, f + theta + 1, theta, bound_s))


def self_timed_masking(f: int, theta: int, bound_s: float) -> Variant:
    """Safe semantics on 2f+θ+1 servers, of which one that takes longer than the bound counts as faulty."""
    return _checked(Variant("self-timed-masking", Network.SYNCHRONOUS, False, f, 2 * f + theta + 1, theta, bound_s))


def all_variants(f: int, theta: int, bound_s: float) -> dict[str, Variant]:
    """Each of them by name."""
    asynchronous = [a_dissemination(f), a_masking(f), u_dissemination(f), u_masking(f)]
    self_timed = [self_timed_dissemination(f, theta, bound_s), self_timed_masking(f, theta, bound_s)]
    return {variant.name: variant for variant in asynchronous + self_timed}


def _checked(variant: Variant) -> Variant:
    if variant.f < 0 or variant.n > DEFAULT_LIMITS.servers_max:
        raise LocalError(
            f"f={variant.f}: choose 0 or more, so that there are at most {DEFAULT_LIMITS.servers_max} servers"
        )
    if not 0 <= variant.theta <= variant.f:
        raise LocalError(f"theta={variant.theta}: choose it from 0 to f={variant.f}")
    if variant.network is Network.SYNCHRONOUS and not 0 < variant.bound_s < math.inf:
        raise LocalError(f"bound_s={variant.bound_s}: give the seconds within which every correct server answers")
    return variant
