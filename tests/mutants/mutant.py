"""The ``Mutant`` type and its registry.  :mod:`tests.mutants.patching` has the helpers that patch the code."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Mutant:
    """A deliberate bug that breaks one rule, used to check that the tests detect (kill) it."""

    name: str
    rule: str
    where: str
    """Where the rule is stated: a source file, ``PAGE, HEADING``, or ``paper`` and a place in the paper."""
    apply: Callable[[], None]
    """Function that patches the bug in.  Its docstring describes the bug."""
    killers: tuple[str, ...]
    """The deterministic tests that are expected to kill the mutant, as pytest arguments."""
    superfluous: str = ""
    """If not empty, the reason why no test can kill the mutant: another rule implies the broken one."""
    quick: bool = True
    """Whether the killers are fast enough for the regular test suite to try this mutant too."""


MUTANTS: Final[dict[str, Mutant]] = {}
"""Map from name to mutant, in order of registration."""


def mutant(
    rule: str, where: str, *killers: str, superfluous: str = "", quick: bool = True
) -> Callable[[Callable[[], None]], Callable[[], None]]:
    """Return a decorator that registers a patch function as a mutant that breaks ``rule``."""

    def decorate(patch: Callable[[], None]) -> Callable[[], None]:
        name = patch.__name__
        assert name not in MUTANTS, f"two mutants are called {name}"
        assert patch.__doc__, f"mutant {name} does not say what it breaks"
        assert killers or superfluous, f"mutant {name} has no test that is meant to kill it"
        MUTANTS[name] = Mutant(name, rule, where, patch, killers, superfluous, quick and not superfluous)
        return patch

    return decorate
