"""Broken checks: MACs, the bound on time, admission, repeats, currentness and arguments."""

from hashlib import blake2b
from typing import Any

from qunfs.objects import invocation as inv
from qunfs.protocol.model import authenticator as au
from tests.mutants.mutant import become, mutant, rewrite

AUTHENTICATORS = "docs/protocol.md, MACs say who, to whom, and of what; paper 3.5"
REQUEST = "docs/protocol.md, views of exactly a quorum; paper Figure 3, 1000-1008"
SERVER = "paper Figure 3, 1000-1030"
ADMISSION = "docs/protocol.md, smaller rules (rights, credentials and times)"
SHAPES = "docs/decisions/0007"

LISTS = "docs/protocol.md, lists of objects"
MACS = "tests/protocol/test_authenticator.py"
SCENARIOS = "tests/protocol/test_scenarios.py"
ROLL = "tests/protocol/test_roll.py"
FLOODS = "docs/protocol.md, smaller rules"
HOSTILE = "tests/protocol/test_hostile_input.py"
RULES = "tests/protocol/test_rules_server.py"


# ---- authenticators


@mutant(
    "own MAC column is checked", AUTHENTICATORS, f"{RULES}::test_a_history_with_a_bad_mac_is_refused_and_not_culled"
)
def macs_unchecked() -> None:
    """Whatever a client shows is believed."""
    become(au.Authenticator.invalid, lambda self, obj, history, mask, macs: [])


@mutant("MACs are bound to the object", AUTHENTICATORS, f"{MACS}::test_a_mac_holds_for_nothing_else")
def macs_for_any_object() -> None:
    """A history can be moved to another object."""

    class Nothing:
        def pack(self, _obj: int) -> bytes:
            return bytes(8)

    au._OBJECT = Nothing()  # type: ignore[misc, assignment]


@mutant("MACs are directional", AUTHENTICATORS, f"{MACS}::test_a_mac_is_not_valid_in_the_other_direction")
def macs_in_both_directions() -> None:
    """A history can be reflected to its issuer as the verifier's own."""

    class Symmetric:
        def __init__(self, *data: bytes, **options: Any) -> None:
            self._hash = options.get("hash") or blake2b(*data, **options)

        def copy(self) -> "Symmetric":
            return Symmetric(hash=self._hash.copy())

        def update(self, data: bytes) -> None:
            self._hash.update(data)

        def digest(self) -> bytes:
            return self._hash.digest()[: au.MAC_BYTES] * 2

    au.blake2b = Symmetric  # type: ignore[misc, assignment]
    au._copy, au._update, au._digest = Symmetric.copy, Symmetric.update, Symmetric.digest  # type: ignore[misc, assignment]


@mutant("MACs cover the history", AUTHENTICATORS, f"{MACS}::test_a_mac_holds_for_nothing_else")
def macs_of_the_object_only() -> None:
    """One MAC holds for every history of an object."""
    rewrite(au.Authenticator.tags, ("digest = history.digest", "digest = bytes(32)"))
    rewrite(
        au.Authenticator.valid, ("+ history.digest", "+ bytes(32)"), ("self._tags.get((obj, history.digest))", "None")
    )
    rewrite(au.Authenticator.invalid, ("self._tags.get((obj, history.digest))", "self._tags.get((obj, bytes(32)))"))


# ---- requests


# ---- repeats


# ---- currentness


# ---- arguments


@mutant(
    "an argument of another shape than declared is refused",
    SHAPES,
    "tests/objects/test_shapes.py::test_fields_of_other_types_are_refused",
)
def shapes_unchecked() -> None:
    """A method takes whatever a client sends, as far as it gets."""
    rewrite(inv.Invocation.__init__, ("if shape_of(argument) not in takes:", "if False:"))


# ---- what one client may have a replica do
