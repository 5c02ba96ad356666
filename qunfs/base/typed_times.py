"""This module reads durations and points in time as people type them, and writes times so that they can be typed."""

import re
import time
from datetime import datetime, timedelta
from typing import Final

from qunfs.protocol.model.errors import LocalError

_DAY_S: Final = 86400
_UNITS_S: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), _DAY_S),
    **dict.fromkeys(("w", "week", "weeks"), 7 * _DAY_S),
    **dict.fromkeys(("mo", "month", "months"), 30 * _DAY_S),
    **dict.fromkeys(("y", "year", "years"), 365 * _DAY_S),
}
_LONGEST_S: Final = 3650 * _DAY_S
_PART: Final = r"([0-9]{1,9}) *([A-Za-z]+) *"
_DAYS_BACK: Final = {"today": 0, "yesterday": 1}


def _duration_s(text: str) -> int:
    """Return 0 for what is no duration.  "1M" is none, since other programs mean a month by it."""
    parts = re.findall(_PART, text) if re.fullmatch(f"(?:{_PART})+", text.strip()) else []
    if any(unit == "M" or unit.lower() not in _UNITS_S for _, unit in parts):
        return 0
    return sum(int(number) * _UNITS_S[unit.lower()] for number, unit in parts)


def duration_s(text: str) -> float:
    """Return the seconds in ``90m``, ``1d12h`` or ``2 weeks``.  Raises LocalError."""
    seconds = _duration_s(text)
    if not 1 <= seconds <= _LONGEST_S:
        raise LocalError(f"{text!r} is no duration from 1s to 3650d; write it as 90m, 12h, 7d or 2w")
    return float(seconds)


def moment_s(text: str) -> float:
    """Return the seconds since the epoch of a time, which is local unless it names its zone.  Raises LocalError.

    A time without a day is the last time that the clock showed it.
    """
    words = " ".join(text.split())
    if words.lower() == "now":
        return time.time()
    if ago := _duration_s(re.sub(r"(?i) ?ago$", "", words)):
        return time.time() - ago
    words = re.sub(r"(?<![^ T])([0-9]:)", r"0\1", re.sub(r"(?i) ?(utc|z)$", "Z", words))
    try:
        if found := re.fullmatch(r"(?i)(?=.)(today|yesterday)? ?([0-9]{2}:.*)?", words):
            clock = datetime.fromisoformat(f"2000-01-01 {found[2] or '00:00'}").timetz()
            day = datetime.now(clock.tzinfo).date() - timedelta(_DAYS_BACK[(found[1] or "today").lower()])
            moment = datetime.combine(day, clock)
            return (moment - timedelta(not found[1] and moment.timestamp() > time.time())).timestamp()
        return datetime.fromisoformat(words).timestamp()
    except (ValueError, OverflowError, OSError):
        examples = "'2026-12-24 18:00', 18:00, 'yesterday 18:00' or '2h ago'"
        raise LocalError(f"{text!r} is no time; write it as {examples}") from None


def moment_text(nanoseconds: int) -> str:
    """Return a time in this machine's zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(nanoseconds // 10**9))
