"""Estimate how long a comparison takes, from the pace of its rounds so far."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.levels.prediction import are_disturbed

_START_AND_STOP: Final = 1.3
"""The time to start clusters and to stop them, relative to starting them."""
_CLOCKED_ROUND: Final = 1.3
"""The time of a predicting round, in which the servers and the mount take turns, relative to a measured one."""
_FEWEST_SLICES: Final = 0.6
"""The time of the fewest time slices that are ever taken, relative to a round of longer runs."""
_REPORT_S: Final = 3.0


@dataclass(slots=True)
class Forecast:
    """The phases of a comparison.  Each setting has its rounds, any time slices, and any prediction."""

    on_progress: OnProgress
    delays_ms: list[float]
    """The delay of the present setting, and those of the remaining ones."""
    rounds: int
    predicts: bool
    slices_s: tuple[float, float] | None = None
    """The planned seconds of a setting's measured and predicting time slices, if it has any."""
    last_s: float = 0.0
    """The seconds of what follows the last setting, apart from the report."""
    clock: Callable[[], float] = time.monotonic
    _began: float = field(init=False)
    _start_s: float = 0.0
    _rounds_began: float = 0.0

    def __post_init__(self) -> None:
        self._began = self.clock()

    def begin_rounds(self, start_s: float) -> None:
        """Note that a setting's rounds begin, and how long its clusters took to start."""
        self._start_s = start_s
        self._rounds_began = self.clock()

    def end_round(self, number: int, records: Sequence[Figures]) -> float:
        """Announce the time of the whole comparison, and return it.  ``records`` are those of the present setting."""
        round_s = (self.clock() - self._rounds_began) / number
        delay_ms, *later_ms = self.delays_ms
        trips = sum(map(_awaited_trips, records))
        predicts = self.predicts and not are_disturbed(records)
        left_s = self._setting_s(round_s, predicts) - self._start_s - number * round_s + self.last_s + _REPORT_S
        for other_ms in later_ms:
            other_round_s = round_s + trips * (other_ms - delay_ms) / 1000
            left_s += self._setting_s(max(round_s / 4, other_round_s), predicts)
        total_s = self.clock() - self._began + left_s
        times = f"this takes about {_text(total_s)} in all, with {_text(left_s)} left"
        self.on_progress(f"round {number} of {self.rounds} is done; {times}")
        return total_s

    def _setting_s(self, round_s: float, predicts: bool) -> float:
        """Estimate the seconds of one whole setting, given those of one of its rounds."""
        clusters_s = _START_AND_STOP * self._start_s
        measured_s = self.rounds * round_s
        predicted_s = _CLOCKED_ROUND * measured_s
        if self.slices_s:
            slices_s, predicted_s = (max(planned_s, _FEWEST_SLICES * round_s) for planned_s in self.slices_s)
            measured_s += slices_s
        total_s = clusters_s + measured_s
        if predicts:
            total_s += clusters_s + predicted_s
        return total_s


def _awaited_trips(record: Figures) -> float:
    """Return how many round trips of a record's run follow one another, and so each add the network's delay."""
    if record["workload"] == "counter":  # It runs for a fixed time.
        return 0
    return float(record["round_trips_per_op"] * record["operations"] / record.get("mounts", 1))


def _text(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 300 else f"{seconds / 60:,.0f} minutes"
