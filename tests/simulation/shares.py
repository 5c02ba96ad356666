"""``python -m tests.simulation.shares``: what is left to correct clients of an object that others fight for.

Two of them change one object without a pause, beside malevolent clients that never relent, in simulated time: here
processors cost nothing, and a message takes 5 ms.  ``qunfs bench attack`` measures the same with real ones.
"""

import sys
from collections.abc import Sequence
from random import Random
from typing import Final

from tests.simulation.network import Network, Weather
from tests.simulation.servers import READ_WRITE
from tests.simulation.siege import SiegeWorld
from tests.simulation.tally import markdown
from tests.simulation.world import ROGUES, Plan

CORRECT: Final = (1, 2)
ATTACKERS: Final = (1, 3, 5)
FAULTS: Final = (1, 2, 3)
DELAY_S: Final = 0.005
SECONDS: Final = 20.0


class Contest(SiegeWorld):
    """A siege of one object, of which only the length and the numbers of clients are chosen."""

    def __init__(self, plan: Plan, attackers: int, seconds: float = SECONDS) -> None:
        self._attackers = attackers
        self._seconds = seconds
        super().__init__(plan)

    def _make_objects(self) -> None:
        super()._make_objects()
        self.ledgers = self.objects = self.ledgers[:1]

    def _make_weather(self) -> None:
        super()._make_weather()
        self.network = Network(self.clock, Random(f"{self.seed} network"), Weather(DELAY_S))
        self.round_trip_s = 2 * DELAY_S
        self.think_s = 0.0001

    def _make_servers(self) -> None:
        super()._make_servers()
        self.rights |= dict.fromkeys((*CORRECT, *self._malevolent_clients()), READ_WRITE)

    def _correct_clients(self) -> Sequence[int]:
        return CORRECT

    def _malevolent_clients(self) -> Sequence[int]:
        return range(ROGUES, ROGUES + self._attackers)

    def _exhausted(self) -> bool:
        return self.clock.now > self._seconds

    def goodput(self) -> float:
        """What correct clients got done in a second."""
        self.run()
        return self.completed / self._seconds


def shares(b: int, attackers: Sequence[int], seconds: float = SECONDS, seed: int = 1) -> list[float]:
    """What is left of the goodput without attackers, beside each number of them."""
    plan = Plan(seed, b, malevolent=0, workload="siege")
    alone = Contest(plan, 0, seconds).goodput()
    return [Contest(plan, each, seconds).goodput() / alone for each in attackers]


def main() -> int:
    """Print the table."""
    rows = [[f"`b={b}`", *(f"{share:.2f}" for share in shares(b, ATTACKERS))] for b in FAULTS]
    print("\n".join(markdown(["", *(f"beside {each}" for each in ATTACKERS)], rows)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
