"""Look up the names of months, weekdays and time zones, for :mod:`qunfs.base.time_parser`."""

import contextlib
import locale
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from functools import cache
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo, available_timezones

_LANGUAGES: Final = ("en", "de", "de_AT", "fr", "es", "it", "pt", "nl", "ru")
"""Languages that work without an installed locale, since times are often pasted from other machines."""
_OLD_SPELLINGS: Final = {("de", 3): ["Mrz"]}
"""Names of months, by language and number, that programs still print but Babel no longer lists."""


class CalendarNames(NamedTuple):
    """One language's lower-case spellings of each month and weekday, starting with January and Monday."""

    months: Sequence[set[str]]
    weekdays: Sequence[set[str]]

    def month(self, word: str) -> int | None:
        """Return the number (1 to 12) of the month that a word names or abbreviates, or None."""
        return _find(word, self.months, 3)

    def weekday(self, word: str) -> int | None:
        """Return the ISO weekday that a word names or abbreviates."""
        return _find(word, self.weekdays, 2)


def _find(word: str, names: Sequence[set[str]], letters_min: int) -> int | None:
    """Return the number of the only name that is spelled like ``word``, or else of the only one that begins with it."""
    word = word.lower()
    numbered = [(number, spelling) for number, spellings in enumerate(names, 1) for spelling in spellings]
    numbers = {number for number, spelling in numbered if spelling == word}
    if not numbers and len(word) >= letters_min:
        numbers = {number for number, spelling in numbered if spelling.startswith(word)}
    return numbers.pop() if len(numbers) == 1 else None


@cache
def languages() -> list[CalendarNames]:
    """Return the language of the user's locale, if that is installed, and then the built-in ones."""
    names = [_names_in(language) for language in _LANGUAGES]
    previous = locale.setlocale(locale.LC_TIME)
    with contextlib.suppress(locale.Error, UnicodeError):
        locale.setlocale(locale.LC_TIME, "")
        names.insert(0, _names_in_locale())
    locale.setlocale(locale.LC_TIME, previous)
    return names


def _names_in(language: str) -> CalendarNames:
    from babel.dates import get_day_names, get_month_names  # Slow to load, and only a date with a name needs it.

    month_forms = [
        get_month_names("wide", "format", language),
        get_month_names("wide", "stand-alone", language),  # Russian inflects a month within a date.
        get_month_names("abbreviated", "format", language),
    ]
    day_forms = [get_day_names("wide", "format", language), get_day_names("abbreviated", "format", language)]
    months = [
        _normalized([form[month] for form in month_forms] + _OLD_SPELLINGS.get((language, month), []))
        for month in range(1, 13)
    ]
    return CalendarNames(months, [_normalized(form[day] for form in day_forms) for day in range(7)])


def _names_in_locale() -> CalendarNames:
    """Return the names that date(1) prints in the current locale.  Its abbreviations can differ from Babel's."""

    def spellings(item: str) -> set[str]:
        return _normalized(locale.nl_langinfo(getattr(locale, constant)) for constant in (item, f"AB{item}"))

    months = [spellings(f"MON_{month}") for month in range(1, 13)]
    return CalendarNames(months, [spellings(f"DAY_{day}") for day in (2, 3, 4, 5, 6, 7, 1)])  # Sunday is 1.


def _normalized(spellings: Iterable[str]) -> set[str]:
    return {spelling.lower().strip().rstrip(".") for spelling in spellings}


@cache
def zone_offsets(year: int) -> dict[str, set[timedelta]]:
    """Map each upper-case time zone abbreviation to the UTC offsets that it had in January or July of ``year``."""
    offsets: dict[str, set[timedelta]] = {}
    for zone in map(ZoneInfo, available_timezones()):
        for month in (1, 7):
            midmonth = datetime(year, month, 15, tzinfo=zone)
            offsets.setdefault((midmonth.tzname() or "").upper(), set()).add(midmonth.utcoffset() or timedelta())
    return offsets
