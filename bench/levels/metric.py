"""Read a job's own figure from its output, for ``qunfs bench compare --metric``."""

import math
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import Figures, significant
from qunfs.protocol.model.errors import LocalError

_SYNTAX: Final = re.compile(r"\\[a-zA-Z]|\[[^]]*]|\{[\d,]*}|\(\?(P<\w+>|\w*:?)|[][\\^$()*+?.|:=,\"]")
"""Matches what is left out of a pattern to get the figure's name."""
_RATE: Final = re.compile(r"(/ ?|per[ _])s(ec|econd)?\b|\b(iops|[qrt]ps|bw|bandwidth|throughput)\b", re.IGNORECASE)
_TIME: Final = re.compile(r"(\b|_)([mnu]?s|[mnu]?secs?|[a-z]*seconds|time|latency|[cs]?lat)\b", re.IGNORECASE)
_NUMBER: Final = re.compile(r"\s*((?:\d{1,3}(?:,\d{3})+(?!\d)|\d+|(?=\.\d))(?:\.\d+)?(?:[eE][-+]?\d+)?)")
_UNIT: Final = re.compile(r" ?([^\W\d]*)")
_FACTORS: Final = {"k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
"""The suffixes that programs such as fio choose by the size of a number."""


class JobMetric:
    """A rate, which adds up over the mounts, or a time, of which the longest counts."""

    def __init__(self, pattern: str, kind: str | None = None) -> None:
        """Unless ``kind`` is "rate" or "time", the pattern's words decide.  Raises LocalError."""
        try:
            self._pattern = re.compile(pattern, re.MULTILINE)
        except re.error as error:
            raise LocalError(f"--metric is no regular expression: {error}") from None
        if self._pattern.groups != 1:
            raise LocalError("--metric needs one pair of parentheses, around the number, as in 'ops/s: ([0-9.]+)'")
        self.name = " ".join(_SYNTAX.sub(" ", pattern).split()) or "metric"
        rest, rates = _RATE.subn("", self.name)
        is_time = bool(_TIME.search(rest))
        if kind is None and is_time == bool(rates):
            raise LocalError("--metric does not show whether more is better: add --metric-is rate or --metric-is time")
        self.less_is_better = kind == "time" if kind else is_time
        self._unit: str | None = None

    def of(self, outputs: Sequence[Path]) -> Figures:
        """Return the ``metric`` field of a run, given each mount's output.  Raises LocalError."""
        values = [self._read(path) for path in outputs]
        value = max(values) if self.less_is_better else sum(values)
        if not 0 < value < math.inf:
            raise LocalError(f"--metric found {value:g}, which cannot be compared; make the job longer: {outputs[0]}")
        return {"name": self.name, "value": significant(value), "less_is_better": self.less_is_better}

    def find(self, output: Path) -> tuple[float, str]:
        """Return the number of the last match, and the word that follows it.  Raises LocalError."""
        text = output.read_text(errors="replace")
        for match in [*self._pattern.finditer(text)][-1:]:
            # A group that ends the match may have cut the number short, as ([0-9.]+) does "1,200" and "1.2k".
            end = len(text) if match.end(1) == match.end() else match.end(1)
            if match[1] and (number := _NUMBER.match(text, match.start(1), end)):
                unit = _UNIT.match(text, number.end())
                return float(number[1].replace(",", "")), unit[1] if unit else ""
        raise LocalError(f"--metric finds no number in the command's output; compare its pattern with {output}")

    def _read(self, output: Path) -> float:
        value, unit = self.find(output)
        if unit in _FACTORS:
            return value * _FACTORS[unit]
        if self._unit not in (None, unit):
            units = f"{plain(self._unit or '')!r} and {plain(unit)!r}"
            raise LocalError(f"--metric found the units {units}; have the job print only one: see {output}")
        self._unit = unit
        return value
