"""Parse a point in time, as people type it or paste it from other programs.

The date, the time of day and the zone are cut out of the text one after the other.  Anything that is left over is an
error, because a misread time can select or drop the wrong snapshots.

A zone's abbreviation that several zones share, such as CST, works only if it is this machine's.  A time that daylight
saving repeats or skips causes a warning.  Names of days and months may be in the locale's language, or in English,
Dutch, French, German, Italian, Portuguese, Russian or Spanish.  Chinese, Japanese and Korean dates work too.  Python
decodes arguments as UTF-8 in any locale, so names in another encoding are refused.
"""

import contextlib
import re
import time
import unicodedata
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo

from qunfs.base.calendar_names import languages, zone_offsets
from qunfs.base.quantities import Warn, parse_duration, warn_on_stderr
from qunfs.protocol.model.errors import LocalError

_EXAMPLES: Final = "'2026-12-24 18:00', 18:00, 'yesterday 18:00' or '2h ago'"
_LENGTH_MAX: Final = 200
_DAYS_BACK: Final = {"today": 0, "yesterday": 1}
_UTC_NAMES: Final = ("UTC", "GMT", "UT", "Z")
_FILLERS: Final = ("at", "of", "de", "um", "uhr", "à", "kl")
"""Words without a meaning of their own, in several languages, as in "24 Dec at 18:00"."""
_NEAR_FUTURE: Final = timedelta(days=2)
"""Tolerance for a future date without a year, which is more likely from another time zone than from last year."""

_REWRITES: Final = (
    (r"[\u2010-\u2013\u2212]", "-"),
    (r"(?<=[+-]\d{4}) \([^()]*\)$", ""),  # Mail and JavaScript name the zone after its offset.
    (r"(?<=:\d\d) (\d{4}) ([+-]\d{4})$", r" \2 \1"),  # Git puts the year before the offset.
    (r"\b(\d\d?)[-/]([a-z]{3,})[-/](\d{4}):?", r"\1 \2 \3 "),  # Web server logs use this date format.
    (r"(\d{4}) ?[年년] ?(\d\d?) ?[月월] ?(\d\d?) ?[日일]", r"\1-\2-\3 "),
    (r"(\d\d?)[時时시] ?(\d\d)[分분] ?(\d\d)[秒초]", r"\1:\2:\3"),
    (r"西元|\w曜日|\w요일|(?:星期|週|周)\w|\([월화수목금토일]\)", " "),
    (r"(?<=\d)(?:st|nd|rd|th)\b", ""),
    (r"\b(?:12 )?noon\b", "12:00"),
)
"""Patterns and their replacements, which turn other programs' and languages' notations into those parsed below."""
_DATE_END: Final = r"(?!\d)(?:[T_:/@.-](?=\d))?"
"""Pattern for the end of a numeric date, with any character that joins it to a time of day."""
_CLOCK: Final = (
    r"(?<![^ ,])(?P<hour>\d\d?)"
    r"(?:(?P<mark>[:._h-]|(?<=\d\d))(?P<minute>\d\d)(?:(?P=mark)(?P<second>\d\d(?:[.,]\d+)?))?)?(?![\d:]|[.,]\d)"
    r"(?: ?(?P<half>[ap])\.? ?m\b\.?)?"
    r"(?:,? ?(?:UTC|GMT)? ?(?P<offset>[+-](?:\d\d:?\d\d(?::00)?|\d:\d\d|\d\d?))(?![\d:]))?"
)
"""Pattern for a time of day and its UTC offset.  The group ``mark`` is the separator, and ``half`` is am or pm."""


def parse_time(text: str, *, now: float | None = None, warn: Warn = warn_on_stderr) -> float:
    """Return a time in seconds since the epoch.  Raises LocalError.

    It is local unless it names a zone.  Without a day or a year, it is the latest such time before ``now``.
    """
    now = time.time() if now is None else now
    words = " ".join(unicodedata.normalize("NFKC", text).split()).strip("'\"‘’“”[] ")
    try:
        if not 0 < len(words) <= _LENGTH_MAX:
            raise ValueError("it is too long" if words else "it is empty")
        if words.startswith("@"):
            if not re.fullmatch(r"@\d{1,10}(\.\d+)?", words):
                raise ValueError("@ takes the seconds since 1970, in at most 10 digits")
            return float(words[1:])
        if (age := _age(words, warn)) is not None:
            return now - age
        return _CalendarTime(words, warn).timestamp(now)
    except (ValueError, OverflowError, OSError) as error:
        raise LocalError(f"{text!r} is not a time: {error}; write it as {_EXAMPLES}") from None


def _age(words: str, warn: Warn) -> float | None:
    """Return the seconds in ``2h ago``, ``-2h`` or ``2h``, or None if the time is not relative."""
    if words.lower() == "now":
        return 0.0
    duration = re.sub(r"(?i)^(?:now ?)?- ?| ?ago$", "", words, count=1)
    if re.fullmatch(r"[\d.]+", words):
        return None
    try:
        return parse_duration(re.sub(r"(?i)^an? ", "1 ", duration), warn=warn)
    except LocalError:
        if duration != words or re.fullmatch(r"\d+ ?M", words):
            raise
        return None


class _CalendarTime:
    """A parser for an absolute date and time of day.  Every method raises ValueError with the reason for a failure."""

    def __init__(self, text: str, warn: Warn) -> None:
        self._text = text
        self._rest = text
        self._warn = warn
        for pattern, replacement in _REWRITES:
            self._rest = re.sub(pattern, replacement, self._rest, flags=re.IGNORECASE)
        if re.fullmatch(r"\d{9,10}(\.\d+)?", text):
            raise ValueError(f"seconds since 1970 need an @, as in @{text}")
        self._zone: tzinfo | None = self._take_region()
        relative = self._take(r"\b(?:today|yesterday)(?![a-z])")
        self._days_back = _DAYS_BACK[relative[0].casefold()] if relative else None
        self._date = None if relative else self._take_date()
        self._is_surely_clock = False
        self._clock = self._take_clock(has_day=bool(relative or self._date))
        tokens = [token for token in re.findall(r"\d+|[^\d ,.()]+", self._rest) if token.lower() not in _FILLERS]
        self._numbers = [token for token in tokens if token.isdecimal()]
        self._names: list[str] = [token for token in tokens if not token.isdecimal()]
        self._abbreviation = self._take_abbreviation()

    def _take(self, pattern: str) -> re.Match[str] | None:
        """Remove the first match of a pattern from the unparsed text, and return the match."""
        if found := re.search(pattern, self._rest, re.IGNORECASE):
            self._cut(found)
        return found

    def _cut(self, found: re.Match[str]) -> None:
        self._rest = f"{self._rest[: found.start()]} {self._rest[found.end() :]}"

    def _take_region(self) -> tzinfo | None:
        if not (found := self._take(r"\b[a-z]+(?:/[a-z][\w+-]*)+")):
            return None
        try:
            return ZoneInfo(found[0])
        except KeyError, ValueError, OSError:
            raise ValueError(f"this machine knows no time zone {found[0]}") from None

    def _take_date(self) -> date | None:
        """Remove an all-numeric date from the unparsed text and return it, or None."""
        if found := self._take(rf"(?<![^ ,])(\d{{4}})([-/._]|\. )(\d\d?)\2(\d\d?){_DATE_END}"):
            return date(int(found[1]), int(found[3]), int(found[4]))
        if found := self._take(rf"^(\d{{8}}|\d{{4}}-?W\d\d(?:-?\d)?)(?:{_DATE_END}|(?=(?:\d\d){{2,3}}Z?$))"):
            return date.fromisoformat(found[1].upper())
        if found := self._take(rf"(?<![^ ,])(\d\d?)([-/.]|\. )(\d\d?)\2(\d{{4}}){_DATE_END}"):
            day = int(found[1])
            month = int(found[3])
            if found[2] in "-/":
                if day != month and max(day, month) <= 12:
                    raise ValueError("either the day or the month could come first")
                month, day = sorted((day, month))
            return date(int(found[4]), month, day)
        return None

    def _take_clock(self, has_day: bool) -> timedelta | None:
        """Remove the time of day and its UTC offset from the unparsed text, and return the time since midnight.

        Unless ``has_day`` is true, plain numbers are left for the date.
        """
        for found in re.finditer(_CLOCK, self._rest, re.IGNORECASE):
            if found["half"] or found["mark"] or (has_day and len(found["hour"]) == 2):
                break
        else:
            return None
        self._cut(found)
        self._is_surely_clock = bool(found["half"]) or found["mark"] == ":"
        hour = int(found["hour"])
        minute = int(found["minute"] or 0)
        second = float((found["second"] or "0").replace(",", "."))
        if hour > 23 or minute > 59 or second >= 60 or (found["half"] and not 1 <= hour <= 12):
            raise ValueError(f"{found[0]} is not a time of day")
        if found["half"]:
            hour = hour % 12 + (12 if found["half"] in "pP" else 0)
        if found["offset"]:
            self._set_offset(found["offset"])
        elif re.search(r"\d[Tt ]\d\d-(0[1-9]|1[0-2])$", self._text):
            self._warn(f"{self._text!r} is read as {hour}:{minute:02}; for a zone, write {hour}:00-{minute:02}:00")
        return timedelta(hours=hour, minutes=minute, seconds=second)

    def _set_offset(self, text: str) -> None:
        numbers = [int(digits) for digits in re.findall(r"\d\d?", text)]
        hours = numbers[0]
        minutes = numbers[1] if len(numbers) > 1 else 0
        if hours > (14 if text[0] == "+" else 12) or minutes % 15 or minutes > 45:
            raise ValueError(f"no time zone has the offset {text}")
        if self._zone:
            raise ValueError("it names two time zones")
        self._zone = timezone(timedelta(hours=hours, minutes=minutes) * (1 if text[0] == "+" else -1))

    def _take_abbreviation(self) -> str | None:
        """Remove and return the time zone abbreviation, so that only months and weekdays remain in ``_names``."""
        unknown = [name for name in self._names if not any(one.month(name) or one.weekday(name) for one in languages())]
        if not unknown:
            return None
        name = unknown[0]
        is_alone = self._clock is None and not name.isupper() and name.upper() not in _UTC_NAMES
        if len(unknown) > 1 or is_alone or not re.fullmatch("[A-Za-z]{1,6}", name):
            raise ValueError(f"{name!r} is not understood")
        self._names.remove(name)
        return name.upper()

    def timestamp(self, now: float) -> float:
        """Return the time in seconds since the epoch, using ``now`` to fill in a missing day or year."""
        if self._date is None and self._days_back is None and self._names:
            day, weekdays = self._named_date(now)
        elif self._numbers or len(self._names) > 1:
            raise ValueError(f"{self._rest.strip()!r} is not understood")
        else:
            day = self._date or self._recent_day(now)
            weekdays = {one.weekday(name) for name in self._names for one in languages()}
        if weekdays and day.isoweekday() not in weekdays:
            raise ValueError(f"{day} is a {day:%A}")
        when = self._on(day)
        seconds = when.timestamp()
        # The two folds differ only for a local time that a daylight saving change repeats or skips (PEP 495).
        other = when.replace(fold=1).timestamp()
        if other != seconds:
            shown = datetime.fromtimestamp(seconds, UTC).astimezone(when.tzinfo).isoformat(" ")
            what = "occurs twice" if other > seconds else "is skipped"
            self._warn(f"{self._text!r} {what} when the clocks change, and is read as {shown}; add an offset to choose")
        local = time.localtime(seconds)
        # This happens with a setting such as TZ=UTC+3.
        if local.tm_gmtoff and local.tm_zone == self._abbreviation and local.tm_zone in _UTC_NAMES:
            self._warn(f"{self._text!r} is read as true UTC, although TZ gives that name to another zone")
        return seconds

    def _recent_day(self, now: float) -> date:
        """Return the day for a text without a date: the one that "today" or "yesterday" names, or else the latest."""
        if self._days_back is None and not self._is_surely_clock:
            raise ValueError("a date needs a year of four digits, and a time of day needs a colon")
        today = datetime.fromtimestamp(now, self._on(date.fromtimestamp(now)).tzinfo).date()
        is_ahead = self._days_back is None and self._on(today).timestamp() > now
        return today - timedelta(1 if is_ahead else self._days_back or 0)

    def _named_date(self, now: float) -> tuple[date, set[int | None]]:
        """Parse a date with a month name.  Return it with the weekdays that an accompanying word could mean."""
        days = [int(number) for number in self._numbers if len(number) <= 2]
        years = [int(number) for number in self._numbers if len(number) == 4]
        if len(days) != 1 or len(years) > 1 or len(self._numbers) > 1 + len(years) or len(self._names) > 2:
            raise ValueError("a date needs one month and one day, and its year needs four digits")
        if years and (years[0] < 1970 or re.search(rf"(?i)\b(?:at|um|à|kl\.?) {years[0]}", self._rest)):
            raise ValueError(f"{years[0]:04} looks like a time of day, which needs a colon")
        # The weekday usually comes first, which matters because "mar" is both Tuesday and March in Spanish.
        readings: list[tuple[int, int | None]] = []  # Each is a month and a weekday.
        for *weekday_names, month_name in (self._names, self._names[::-1]):
            for language in languages():
                month = language.month(month_name)
                weekdays = [language.weekday(name) for name in weekday_names]
                if month and all(weekdays):
                    readings.append((month, weekdays[0] if weekdays else None))
        if not readings:
            raise ValueError(f"{' '.join(self._names)!r} names no single month")
        month = readings[0][0]
        day = date(years[0], month, days[0]) if years else self._latest(month, days[0], now)
        return day, {weekday for other, weekday in readings if weekday and other == month}

    def _latest(self, month: int, day: int, now: float) -> date:
        """Return the most recent past date with this month and day."""
        horizon = date.fromtimestamp(now) + _NEAR_FUTURE
        dates = []
        for year in (horizon.year - 1, horizon.year):
            with contextlib.suppress(ValueError):
                dates.append(date(year, month, day))
        latest = max((candidate for candidate in dates if candidate <= horizon), default=None)
        if latest is None:
            raise ValueError("the last twelve months had no such day")
        if self._on(latest).timestamp() > now:
            raise ValueError("it could be in the near future or a year ago, so add the year or the time zone")
        return latest

    def _on(self, day: date) -> datetime:
        """Combine ``day`` with the parsed time of day and zone.  The result is naive if no zone was given."""
        when = datetime(day.year, day.month, day.day, tzinfo=self._zone) + (self._clock or timedelta())
        if (name := self._abbreviation) is None:
            return when
        offsets = _offsets_of(name, when.replace(tzinfo=None))
        if self._zone:
            if when.utcoffset() not in offsets:
                raise ValueError("it names two time zones")
            return when
        if len(offsets) > 1:
            choices = " or ".join(f"{when.replace(tzinfo=timezone(one)):%z}" for one in sorted(offsets))
            raise ValueError(f"several time zones are called {name}, so put {choices} in its place")
        return when.replace(tzinfo=timezone(min(offsets)))


def _offsets_of(name: str, when: datetime) -> set[timedelta]:
    """Return the offsets that a zone's abbreviation can mean.  This machine's own zone takes precedence."""
    if name in _UTC_NAMES:
        return {timedelta()}
    for days in (0, -1, 1):  # Accept both abbreviations around a daylight saving change.
        local = time.localtime((when + timedelta(days)).timestamp())
        if local.tm_zone.upper() == name:
            return {timedelta(seconds=local.tm_gmtoff)}
    if name in time.tzname:
        raise ValueError(f"this machine's zone has {local.tm_zone} on that day, not {name}")
    if name not in zone_offsets(when.year):
        raise ValueError(f"{name} is no month, weekday or time zone that this machine knows")
    return zone_offsets(when.year)[name]
