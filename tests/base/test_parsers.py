"""Durations, sizes and times are read as they were meant, or refused with the reason."""

import contextlib
import random
import re
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
import typer

from qunfs.base.formatting import timestamp_text
from qunfs.base.quantities import parse_duration, parse_period, parse_size
from qunfs.base.time_parser import parse_time
from qunfs.cli.program import program
from qunfs.cluster.times import time_text
from qunfs.daemons.mount_options import parse_options, typed_options
from qunfs.protocol.model.errors import LocalError

EVE = datetime(2024, 12, 24, 17, 15, tzinfo=UTC).timestamp()
NOW = EVE + 18 * 3600
BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
ZONES = (BERLIN, "UTC0", "CST6CDT,M3.2.0,M11.1.0", "CST-8", "IST-5:30", "<-03>3", "<+0545>-5:45", "<+14>-14")


@pytest.fixture(autouse=True)
def set_zone():
    def set_to(zone):
        patch.setenv("TZ", zone)
        time.tzset()

    with pytest.MonkeyPatch.context() as patch:
        set_to(BERLIN)
        yield set_to
    time.tzset()


def read(text, now=NOW):
    return parse_time(text, now=now, warn=pytest.fail)


def test_a_duration_is_the_sum_of_its_terms():
    chance = random.Random(1)
    units = {"mo": 30 * 86400, "W": 7 * 86400, " days": 86400, "h": 3600, "m": 60, " Min": 60, "s": 1}
    for _ in range(500):
        terms = [(chance.randrange(1000), unit) for unit in chance.sample(list(units), chance.randint(1, 3))]
        text = chance.choice(["", " ", ", ", " and ", "\xa0"]).join(f"{n / 10:g}{unit}" for n, unit in terms)
        seconds = sum(n * units[unit] for n, unit in terms) / 10
        assert (parse_duration(text), read(f"{text} ago")) == (seconds, NOW - seconds), text
        whole = chance.randint(1, 3650) * chance.choice([1, 60, 3600, 86400])
        assert parse_period(time_text(whole)) == whole


def test_sizes_are_binary_and_decimal_spellings_warn():
    chance = random.Random(2)
    for _ in range(500):
        quarters = chance.randint(1, 9999)
        power = chance.randrange(6)
        suffix = chance.choice(["", "i", "iB", "B"])
        text = f"{quarters / 4:g}{chance.choice(['', ' '])}{'KMGTPE'[power]}{suffix}"
        warnings = []
        size = parse_size(chance.choice([text, text.lower(), text.upper()]), warn=warnings.append)
        assert (size, len(warnings)) == (quarters * 256 << 10 * power, suffix == "B"), text
    assert parse_size("81,920 bytes") == parse_size("81920") == parse_size("80", 1024) == 81920


SPELLINGS = """
2024-12-24 18:15 | 2024-12-24 18.15 | 2024-12-24_18-15 | 2024-12-24-18-15-00 | 2024_12_24_18_15 | 2024-12-24 18h15
20241224T1815 | 20241224-181500 | 20241224181500 | 2024-W52-2T18:15 | 2024-12-24T17-15-00Z | 2024-12-24 17:15 utc
2024/12/24 18:15 | 24.12.2024, 18:15 Uhr | 12/24/2024 6:15\u202fPM | 24/12/2024 18:15 | 2024–12–24 18:15
2024-12-24 18:15:00,000 | 2024-12-24 18:15:00.000000000 +0100 | 2024-12-24 18:15:00 +0100 CET | 2024-12-24 19:15 UTC+2
2024-12-24 12:15 America/New_York | Tue Dec 24 12:15:00 EST 2024 | Wed Dec 25 02:15:00 AM JST 2024
Tue Dec 24 20:15:00 2024 +0300 | [24/Dec/2024:17:15:00 +0000] | December 24th, 2024 at 6:15 p.m. | Dec 24 18:15:00
Tue Dec 24 2024 18:15:00 GMT+0100 (Central European Standard Time) | 18:15 24 Dec 2024 | @1735060500
Di 24. Dez 18:15:00 CET 2024 | mar. 24 déc. 2024 18:15:00 CET | mar 24 dic 2024, 18:15:00, CET
ter 24 dez 2024 14:15:00 -03 | Вт 24 дек 2024 20:15:00 MSK | 2024年 12月 25日 水曜日 02:15:00 JST
2024. 12. 25. (수) 02:15:00 KST | 18:15 | 6:15pm | Yesterday 18.15 | 17:15Z
yesterday 7:15+14 | 18h | -18h | 18 hours ago
"""


def test_spellings_of_one_time():
    for text in re.split(r" \| |\n", SPELLINGS.strip()):
        assert read(text) == EVE, text


@pytest.mark.parametrize(
    ("text", "month"),
    [("Mo 1. Jänner", 1), ("Fr 1. Mrz", 3), ("vr 1 mrt", 3), ("segunda, 1 de abril", 4), ("1 мая", 5), ("1 май", 5)],
)
def test_regional_and_inflected_names(text, month):
    assert read(f"{text} 2024 00:00 UTC") == datetime(2024, month, 1, tzinfo=UTC).timestamp()


@pytest.mark.full
@pytest.mark.parametrize("zone", ZONES)
def test_times_that_programs_print_are_read_back(set_zone, zone):
    set_zone(zone)
    chance = random.Random(zone)
    zoned = ("%a %b %e %T %Z %Y", "%a %d %b %Y %r %Z", "%a, %d %b %Y %T %z", "%a %F %T %Z", "%FT%T%z", "%c %z", "@%s")
    repeated = [1729989000, 1729992600, 1730615400, 1730619000]
    for seconds in repeated + [chance.randrange(10**9, 2 * 10**9) for _ in range(30)]:
        local = time.localtime(seconds)
        for text in (time.strftime(form, local) for form in zoned):
            assert read(text) == seconds, text
        for text, age in ((timestamp_text(seconds * 10**9), 0), (time.strftime("%b %d %T", local), 360 * 86400)):
            warnings = []
            found = parse_time(text, now=seconds + chance.randint(0, age), warn=warnings.append)
            assert found == seconds or (found == seconds - 3600 and warnings), text


@pytest.mark.full
def test_iso_times_keep_the_value_of_earlier_releases():
    chance = random.Random(3)
    for _ in range(500):
        form = chance.choice(["%F", "%Y%m%d", "%G-W%V-%u"]) + chance.choice("T _t/")
        form += chance.choice(["%H", "%H%M", "%R", "%T", "%H%M%S", "%T.250", "%T,5"])
        form += chance.choice(["", "Z", "+01", "-0330", "+05:45", "-08:00"])
        text = datetime.fromtimestamp(chance.randrange(2 * 10**9), UTC).strftime(form)
        assert parse_time(text) == datetime.fromisoformat(text).timestamp(), text


@pytest.mark.parametrize(
    ("parse", "text", "reason"),
    [
        (parse_duration, "6M", "months"),
        (parse_duration, "7", "unit"),
        (parse_duration, "1h30", "unit"),
        (parse_duration, "1h.30m", "unit"),
        (parse_duration, "1,5h", "comma"),
        (parse_duration, "-1h", "negative"),
        (parse_size, "1,500G", "comma"),
        (parse_size, "1.000", "whole"),
        (parse_size, "20 Gbit", "unknown"),
        (read, "", "empty"),
        (read, "7", "not understood"),
        (read, "soon", "not understood"),
        (read, "1M", "months"),
        (read, "25:00", "not a time of day"),
        (read, "12.10", "colon"),
        (read, "1h30", "colon"),
        (read, "Dec 24 1815", "colon"),
        (read, "Dec 24 at 2015", "colon"),
        (read, "10-11-12", "four digits"),
        (read, "24 Dec 24", "four digits"),
        (read, "2026-13-01", "month"),
        (read, "03/04/2024", "day or the month"),
        (read, "1735060500", "need an @"),
        (read, "@1735060500000", "10 digits"),
        (read, "2024-12-24+01:00", "not understood"),
        (read, "2024-12-24 18.5", "not understood"),
        (read, "2024-12-24 18:00-19:00", "offset"),
        (read, "2024-12-24 18:15 CST", r"-0600 or .*\+0800"),
        (read, "2024-07-24 18:15 CET", "has CEST on that day"),
        (read, "2024-12-24 18:15 +0300 CET", "two time zones"),
        (read, "Mon Dec 24 18:15:00 UTC 2024", "is a Tuesday"),
        (read, "Dec 25 14:00:00", "add the year"),
    ],
)
def test_a_refusal_gives_its_reason(parse, text, reason):
    with pytest.raises(LocalError, match=f"{reason}.*; write it as"):
        parse(text)


@pytest.mark.full
@pytest.mark.parametrize(
    "text", ["2024-10-27 02:30", "2024-03-31 02:30", "1y6m ago", "2024-12-24T18-05", "2024-12-24 18-05"]
)
def test_an_ambiguous_time_warns(text):
    warnings = []
    parse_time(text, warn=warnings.append)
    assert len(warnings) == 1


@pytest.mark.full
def test_a_local_zone_that_is_misnamed_utc_warns(set_zone):
    set_zone("UTC+3")
    warnings = []
    assert (parse_time("2024-12-24 17:15 UTC", warn=warnings.append), len(warnings)) == (EVE, 1)


@pytest.mark.full
def test_garbled_input_raises_only_local_errors():
    chance = random.Random(4)
    texts = [text for text in re.split(r" \| |\n", SPELLINGS) if not re.search("[A-Z]{3}", text)] + ["1.5 GB"] * 9
    for _ in range(1000):
        text = chance.choice(texts)
        at = chance.randint(0, len(text))
        text = text[:at] + chance.choice([*"09:.-+/, \0²٣\udcff", "", "9" * 30]) + text[at + chance.randrange(3) :]
        for parse in (parse_duration, parse_size, parse_time):
            with contextlib.suppress(LocalError):
                parse(text)


def test_the_times_in_the_reference_are_accepted():
    page = (Path(__file__).parents[2] / "docs/reference/configuration.md").read_text()
    examples = re.findall("`(.+?)`", page.partition("**point in time**")[2].partition("\n\n")[0])
    assert examples
    assert all(map(read, examples))


def test_mount_options_take_units():
    typed = typed_options(parse_options(["attr_timeout=500ms,entry_timeout=1e1,timeo=1m,cache_mb=1.5G"]))
    assert typed == {"attr_timeout": 0.5, "entry_timeout": 10, "timeo": 600, "cache_mb": 1536}


def test_every_fractional_option_is_a_duration_and_checks_its_range():
    commands = [typer.main.get_command(program([]))]
    seen = 0
    for command in commands:
        commands += getattr(command, "commands", {}).values()
        for option in command.params:
            if option.type_descriptor.annotation in (float, list[float]):
                seen += 1
                parser = option.type_descriptor.parameter_info.parser
                assert parser, f"declare {command.name} {option.opts} with duration_option"
                assert parser("0.5m") == parser("30 seconds")
                beyond = [option.min and option.min / 2, option.max and option.max * 2, "nan", "-1"]
                for value in filter(None, beyond):
                    with pytest.raises(typer.BadParameter):
                        parser(str(value))
    assert seen
