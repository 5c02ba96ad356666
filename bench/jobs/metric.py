"""Read a figure from the output of a user's command, for ``qunfs bench compare --metric``.

Some benchmarks run for a fixed time, so their seconds show nothing, and the user names a figure that they print.  The
option is a regular expression with one group around the number, such as ``ops/s: ([0-9.]+)``.  The last match counts.

The words of the pattern become the figure's name, here "ops/s".  Those next to the group may show that it is a rate, of
which more is better, or a time, of which less is better.  Otherwise the user must say which.

A misread number would give a wrong comparison without any error.  So the number is read whole even if the group covers
only a part of it, and forms such as "1:05" and "12 345" are refused, as is a unit that changes between runs.
"""

import math
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.rows import Metric, significant
from qunfs.protocol.model.errors import LocalError

_SYNTAX: Final = re.compile(r"\\[a-zA-Z]|\[[^]]*]|\{[\d,]*}|\(\?(P<\w+>|\w*:?)|[][\\^$()*+?.|:=,\"]")
"""Matches the regular expression syntax and the punctuation in a pattern.  The words that remain name the figure."""
_BEFORE_GROUP: Final = re.compile(r"(\\.|\[[^]]*]|\(\?(?!P<)|[^(])*")
_RATE: Final = r"((/ ?|per[ _])[mnu]?s(ec|econd)?|\b(iops|[qrt]ps|bw|bandwidth|throughput))\b"
_TIME: Final = r"(\b|_)([mnu]?s|[mnu]?secs?|[a-z]*seconds|time|latency|[cs]?lat)\b"
_TIMED: Final = r"(^|(\b|_)(time|latency|[cs]?lat|elapsed|p\d+))[ _]?([mnu]?s|[mnu]?secs?|[a-z]*seconds)?$"
"""Matches the words that name a time before its number.  A unit after another word may mean a rate, as in "ops_s"."""
_PERIOD: Final = r"\b(in|within|during|over|after|for|per|each|every|at|a|this|\d+)\b"
"""Matches the words with which a time may be that of a count, as in "files in this time"."""
_WILDCARD: Final = re.compile(r"(?<!\\)(\.|\\[wSD]|\[\^[^]]*])[*+]\??")
"""Matches what may stand for further words between the number and the pattern's own."""
_UNWANTED: Final = r"err|fail|retr|stall|miss|drop|lost|timeout|abort|conflict|reject|refus|fault"
"""Matches the events of which more in a second may be worse."""
_NUMERAL: Final = re.compile(
    r"(?:(?<![\w.])\.|(?:\b\d{1,3}[^\S\t\n\r](?=\d{3}(?!\d)))*)"
    r"\d+(?:(?:[.,:hm_'\u2019]|[eE][-+]?)\d+)*"
)
"""Matches a *numeral*: digits that may belong together, as in 1m3.2s, 1:05, 1,5, 12'345 and 12 345."""
_NUMBER: Final = re.compile(r"(?!\d+,\d+$)([1-9]\d{0,2}(,\d{3})+|\d*)(\.\d+)?([eE][-+]?\d+)?")
"""Matches the numerals that can be read, such as 12, 1,200.5 and 1e6.  The comma of 1,200 may be a decimal one."""
_AFTER: Final = re.compile(r"[^\S\n]*(?P<factor>[kKMG]\b)?[^\S\n]*[(\[]?(?P<unit>(?!\d)[\w/%]*( per \w+)?)?")
_WORD: Final = re.compile(r"(?<!\S)/\S+/\S*|\d[\w/%]*|([\w/%]+)")
"""Its group matches the words of a line, apart from paths and other figures, which differ between runs."""
_FACTORS: Final = {"k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
"""The value of each suffix with which programs such as fio shorten large numbers."""


class MetricReader:
    """The pattern that finds a figure which a user's command prints.

    With several mounts, each runs the command.  Their rates are added up, and of their times the longest counts.
    """

    def __init__(self, pattern: str, kind: str | None = None) -> None:
        """Compile the pattern.  ``kind`` is "rate" or "time", or None if the pattern's words must tell.

        Raises LocalError if the pattern is invalid, or if its words leave a doubt.
        """
        try:
            self._pattern = re.compile(pattern, re.MULTILINE)
        except re.error as error:
            raise LocalError(f"--metric is no regular expression: {error}") from None
        if self._pattern.groups != 1:
            raise LocalError("--metric needs one pair of parentheses, around the number, as in 'ops/s: ([0-9.]+)'")
        before = next(_BEFORE_GROUP.finditer(pattern))[0]
        rest = pattern.removeprefix(before)
        kind = kind or _kind(before, rest.partition(")")[2])
        if kind is None:
            raise LocalError("--metric does not show whether more is better: add --metric-is rate or --metric-is time")
        self._name = _words(pattern) or "metric"
        self._less_is_better = kind == "time"
        # Text beside the group marks an edge of the number, but a wildcard does not.
        self._marks_start = not re.search(r"([*?]|\.\+)$", before)
        self._marks_end = not re.search(r"\)(\.\+|[^)]{1,2}[*?])", rest)
        self._unit: str | None = None
        """The unit of earlier runs."""

    def of(self, outputs: Sequence[Path]) -> Metric:
        """Return the figure of a run, given each mount's output.  Raises LocalError, also if the unit has changed."""
        values = []
        for output in outputs:
            value, unit = self.find(output)
            if self._unit not in (None, unit):
                units = f"{plain(self._unit or '')!r} and {plain(unit)!r}"
                raise LocalError(f"--metric found the units {units}; have the job print only one: see {output}")
            self._unit = unit
            values.append(value)
        value = max(values) if self._less_is_better else sum(values)
        if not 0 < value < math.inf:
            raise LocalError(f"--metric found {value:g}, which cannot be compared; make the job longer: {outputs[0]}")
        return Metric(self._name, significant(value), self._less_is_better, self._unit)

    def find(self, output: Path) -> tuple[float, str]:
        """Return the number of the last match, and its unit.  Raises LocalError.

        A unit may stand anywhere before the number, as in "clat (usec): min=4, avg=9".  So it consists of the words of
        the line, up to the one that follows the number.
        """
        text = output.read_text(errors="replace")
        matches = [*self._pattern.finditer(text)]
        numeral = self._numeral_in(matches[-1]) if matches else None
        if numeral is None:
            raise LocalError(f"--metric finds no number in the command's output; compare its pattern with {output}")
        if not _NUMBER.fullmatch(numeral[0]):
            remedy = "have the job print one like 1234.5, or put the separators around it into the pattern"
            raise LocalError(f"--metric found {numeral[0]}, which is no plain number; {remedy}: see {output}")
        before = _WORD.findall(text, text.rfind("\n", 0, matches[-1].start()) + 1, numeral.start())
        after = next(_AFTER.finditer(text, numeral.end()))
        value = float(numeral[0].replace(",", "")) * _FACTORS.get(after["factor"], 1)
        return value, " ".join(filter(None, [*before, "N", after["unit"]]))

    def _numeral_in(self, match: re.Match[str]) -> re.Match[str] | None:
        """Return the whole numeral with which a match's group begins, or None if it begins with something else.

        The group may cover only a part of the numeral: ``([0-9.]+)`` matches just the "1" of "1,200.5".  So the search
        goes beyond the group, except where the pattern marks the numeral's edge.
        """
        if not match[1]:
            return None
        text = match.string
        start, end = match.span(1)
        is_start = self._marks_start and start > match.start() and text[start - 1] not in "0123456789."
        search_from = start if is_start else text.rfind("\n", 0, start) + 1
        search_to = end if self._marks_end and end < match.end() else len(text)
        for numeral in _NUMERAL.finditer(text, search_from, search_to):
            if numeral.end() > start:
                is_at_start = numeral.start() < end and not text[start : numeral.start()].strip()
                return numeral if is_at_start else None
        return None


def _words(pattern: str) -> str:
    return " ".join(_SYNTAX.sub(" ", pattern).split())


def _kind(before: str, after: str) -> str | None:
    """Return "rate" or "time" if the pattern before and after the number leaves no doubt."""
    before, after = (_words(_WILDCARD.sub(" x ", part)).lower() for part in (before, after))
    after = "" if after in ("k", "m", "g", "x") else after
    rest, rates = re.subn(_RATE, "", f"{before} {after}")  # Without this, the "s" of "ops/s" would look like a time.
    if rates:
        is_next = re.match(rf"(?!x\b)\w* ?{_RATE}", after) if after else re.search(f"{_RATE}$", before)
        return "rate" if is_next and not re.search(f"{_TIME}|{_UNWANTED}", rest) else None
    if after:
        return "time" if re.fullmatch(rf"{_TIME}(/\w+| per \w+| elapsed| total| x)?", after) else None
    return "time" if before and re.search(_TIMED, before) and not re.search(_PERIOD, before.replace("_", " ")) else None
