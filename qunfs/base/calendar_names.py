"""Look up the names of months, weekdays and time zones."""

import contextlib
import locale
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import cache
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo, available_timezones

_BUILT_IN: Final = (
    (
        "january february march april may june july august september october november december",
        "monday tuesday wednesday thursday friday saturday sunday",
    ),
    (
        "januar/jänner februar märz/mrz april mai juni juli august september oktober november dezember",
        "montag dienstag mittwoch donnerstag freitag samstag sonntag",
    ),
    (
        "janvier février mars avril mai juin juillet août septembre octobre novembre décembre",
        "lundi mardi mercredi jeudi vendredi samedi dimanche",
    ),
    (
        "enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre",
        "lunes martes miércoles jueves viernes sábado domingo",
    ),
    (
        "gennaio febbraio marzo aprile maggio giugno luglio agosto settembre ottobre novembre dicembre",
        "lunedì martedì mercoledì giovedì venerdì sabato domenica",
    ),
    (
        "janeiro fevereiro março abril maio junho julho agosto setembro outubro novembro dezembro",
        "segunda terça quarta quinta sexta sábado domingo",
    ),
    (
        "januari februari maart/mrt april mei juni juli augustus september oktober november december",
        "maandag dinsdag woensdag donderdag vrijdag zaterdag zondag",
    ),
    (
        "января февраля марта апреля мая/май июня июля августа сентября октября ноября декабря",
        "пн вт ср чт пт сб вс",
    ),
)
"""Month and weekday names that work without an installed locale, since times are often pasted from other machines."""


class CalendarNames(NamedTuple):
    """One language's lower-case month and weekday names, starting with January and Monday.

    A slash separates alternative spellings of a name.
    """

    months: Sequence[str]
    weekdays: Sequence[str]

    def month(self, word: str) -> int | None:
        """Return the number (1 to 12) of the month that a word names or abbreviates, or None."""
        return _find(word, self.months, 3)

    def weekday(self, word: str) -> int | None:
        """Return the ISO weekday that a word names or abbreviates."""
        return _find(word, self.weekdays, 2)


def _find(word: str, names: Sequence[str], letters_min: int) -> int | None:
    word = word.lower()
    spellings = [(one, number) for number, name in enumerate(names, 1) for one in name.split("/")]
    found = {number for one, number in spellings if one == word}
    found = found or {number for one, number in spellings if len(word) >= letters_min and one.startswith(word)}
    return found.pop() if len(found) == 1 else None


@cache
def languages() -> list[CalendarNames]:
    """Return the language of the user's locale, if that is installed, and then the built-in ones."""
    found = [CalendarNames(months.split(), weekdays.split()) for months, weekdays in _BUILT_IN]
    before = locale.setlocale(locale.LC_TIME)
    with contextlib.suppress(locale.Error, UnicodeError):
        locale.setlocale(locale.LC_TIME, "")
        found.insert(0, CalendarNames(_locale_names("MON", range(1, 13)), _locale_names("DAY", (2, 3, 4, 5, 6, 7, 1))))
    locale.setlocale(locale.LC_TIME, before)
    return found


def _locale_names(item: str, numbers: Sequence[int]) -> list[str]:
    def name(constant: str) -> str:
        return locale.nl_langinfo(getattr(locale, constant)).lower().strip().rstrip(".")

    return [name(f"{item}_{number}") + "/" + name(f"AB{item}_{number}") for number in numbers]


@cache
def zone_offsets(year: int) -> dict[str, set[timedelta]]:
    """Map each upper-case time zone abbreviation to the UTC offsets that it had in January or July of ``year``."""
    offsets: dict[str, set[timedelta]] = {}
    for zone in map(ZoneInfo, available_timezones()):
        for month in (1, 7):
            moment = datetime(year, month, 15, tzinfo=zone)
            offsets.setdefault((moment.tzname() or "").upper(), set()).add(moment.utcoffset() or timedelta())
    return offsets
