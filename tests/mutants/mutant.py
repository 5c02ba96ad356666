"""What a mutant is; :mod:`tests.mutants.patching` has the ways to make one."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Mutant:
    """One broken rule."""

    name: str
    rule: str
    where: str
    """Where the rule is stated: ``docs/PAGE.md, HEADING``, or ``paper`` and a place in it."""
    apply: Callable[[], None]
    """The patch point; what it breaks is its docstring."""
    killers: tuple[str, ...]
    """The deterministic tests that are meant to kill it, as arguments of pytest."""
    superfluous: str = ""
    """Why nothing can kill it: another rule implies this one."""
    quick: bool = True
    """Whether its killers take so little time that the test suite runs them too."""


MUTANTS: Final[dict[str, Mutant]] = {}
"""All of them by name, in the order of the rules."""


def mutant(
    rule: str, where: str, *killers: str, superfluous: str = "", quick: bool = True
) -> Callable[[Callable[[], None]], Callable[[], None]]:
    """Decorator: the function breaks this rule."""

    def decorate(patch: Callable[[], None]) -> Callable[[], None]:
        name = patch.__name__
        assert name not in MUTANTS, f"two mutants are called {name}"
        assert patch.__doc__, f"mutant {name} does not say what it breaks"
        assert killers or superfluous, f"mutant {name} has no test that is meant to kill it"
        MUTANTS[name] = Mutant(name, rule, where, patch, killers, superfluous, quick and not superfluous)
        return patch

    return decorate
