"""When adversaries that never relent think of something else."""

from random import Random
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulation.siege import SiegeWorld


class Mood:
    """Somebody's constancy: what keeps correct clients from getting anything done is kept up, by most."""

    def __init__(self, world: SiegeWorld, chance: Random) -> None:
        self._world = world
        self._chance = chance
        self._restless = chance.choice((0.0, 0.0, 0.1, 1.0))
        self._completed = 0

    def has_changed(self) -> bool:
        """Whether another tactic is due: a client has completed something, or for no reason."""
        before = self._completed
        self._completed = self._world.completed
        return before != self._completed or self._chance.random() < self._restless
