"""Read a figure from the output of a user's command, for ``qunfs bench compare --metric``.

Some benchmarks run for a fixed time, so their seconds show nothing, and the user names a figure that they print.  The
option is a regular expression with one group around the number, such as ``ops/s: ([0-9.]+)``.  The last match counts.

The words of the pattern become the figure's name, here "ops/s".  They also show whether it is a rate, of which more is
better, or a time, of which less is better.

A misread number would give a wrong comparison without any error.  So the number is read whole even if the group covers
only a part of it, and forms such as "1:05" are refused, as is a unit that changes between runs.
"""

import math
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import Figures, significant
from qunfs.protocol.model.errors import LocalError

_SYNTAX: Final = re.compile(r"\\[a-zA-Z]|\[[^]]*]|\{[\d,]*}|\(\?(P<\w+>|\w*:?)|[][\\^$()*+?.|:=,\"]")
"""Matches the regular expression syntax and the punctuation in a pattern.  The words that remain name the figure."""
_RATE: Final = re.compile(r"(?i)(/ ?|per[ _])[mnu]?s(ec|econd)?\b|\b(iops|[qrt]ps|bw|bandwidth|throughput)\b")
"""Matches the words that make a figure a rate, such as "/s" or "IOPS".  ``_TIME`` does the same for a time."""
_TIME: Final = re.compile(r"(\b|_)([mnu]?s|[mnu]?secs?|[a-z]*seconds|time|latency|[cs]?lat)\b", re.IGNORECASE)
_NUMERAL: Final = re.compile(r"(?:(?<![\w.])\.)?\d+(?:(?:[.,:hm]|[eE][-+]?)\d+)*")
"""Matches a *numeral*: digits that belong together, even if not as a plain number, as in 1m3.2s, 1:05 and 1,5."""
_NUMBER: Final = re.compile(r"([1-9]\d{0,2}(,\d{3})+|\d*)(\.\d+)?([eE][-+]?\d+)?")
"""Matches the numerals that can be read, such as 12, 1,200.5 and 1e6."""
_UNIT: Final = re.compile(r" ?([^\W\d]*)")
_FACTORS: Final = {"k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
"""The value of each suffix with which programs such as fio shorten large numbers."""


class JobMetric:
    """A figure that a user's command prints, and the pattern that finds it.

    With several mounts, each runs the command.  Their rates are added up, and of their times the longest counts.
    """

    def __init__(self, pattern: str, kind: str | None = None) -> None:
        """Compile the pattern.  ``kind`` is "rate" or "time", or None to infer that from the pattern's words.

        Raises LocalError if the pattern is invalid, or if its words fit both kinds or neither.
        """
        try:
            self._pattern = re.compile(pattern, re.MULTILINE)
        except re.error as error:
            raise LocalError(f"--metric is no regular expression: {error}") from None
        if self._pattern.groups != 1:
            raise LocalError("--metric needs one pair of parentheses, around the number, as in 'ops/s: ([0-9.]+)'")
        self.name = " ".join(_SYNTAX.sub(" ", pattern).split()) or "metric"
        rest, rates = _RATE.subn("", self.name)  # Without this, the "s" of "ops/s" would look like a time.
        is_rate = rates > 0
        is_time = bool(_TIME.search(rest))
        if kind is None and is_time == is_rate:
            raise LocalError("--metric does not show whether more is better: add --metric-is rate or --metric-is time")
        self.less_is_better = kind == "time" if kind else is_time
        self._unit: str | None = None
        """The word that followed the number in earlier runs."""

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
        matches = [*self._pattern.finditer(text)]
        numeral = _numeral_in(matches[-1]) if matches else None
        if numeral is None:
            raise LocalError(f"--metric finds no number in the command's output; compare its pattern with {output}")
        if not _NUMBER.fullmatch(numeral[0]):
            remedy = "have the job print one like 1234.5, or put the separators around it into the pattern"
            raise LocalError(f"--metric found {numeral[0]}, which is no plain number; {remedy}: see {output}")
        unit = _UNIT.match(text, numeral.end())
        return float(numeral[0].replace(",", "")), unit[1] if unit else ""

    def _read(self, output: Path) -> float:
        """Return the number in one output, scaled by any suffix.  Raises LocalError if its unit has changed."""
        value, unit = self.find(output)
        if unit in _FACTORS:
            return value * _FACTORS[unit]
        if self._unit not in (None, unit):
            units = f"{plain(self._unit or '')!r} and {plain(unit)!r}"
            raise LocalError(f"--metric found the units {units}; have the job print only one: see {output}")
        self._unit = unit
        return value


def _numeral_in(match: re.Match[str]) -> re.Match[str] | None:
    """Return the whole numeral with which a match's group begins, or None if it begins with something else.

    The group may cover only a part of the numeral: ``([0-9.]+)`` matches just the "1" of "1,200".  So the search goes
    beyond the group, except where the pattern has more text on that side.  That text marks the numeral's edge.
    """
    if not match[1]:
        return None
    text = match.string
    start, end = match.span(1)
    begins_pattern = start == match.start()
    follows_digit = start > 0 and text[start - 1] in "0123456789."  # A greedy .* leaves the group only the last digit.
    search_from = start
    if begins_pattern or follows_digit:
        search_from = text.rfind("\n", 0, start) + 1
    search_to = len(text) if end == match.end() else end
    for numeral in _NUMERAL.finditer(text, search_from, search_to):
        if numeral.end() > start:
            is_at_start = numeral.start() < end and not text[start : numeral.start()].strip()
            return numeral if is_at_start else None
    return None
