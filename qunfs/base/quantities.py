"""Parse durations and sizes, for every option, setting and mount option.

The accepted forms are listed in docs/reference/configuration.md.  Callers check their own ranges.
"""

import contextlib
import math
import re
import sys
from collections.abc import Callable
from functools import cache
from typing import Final

from qunfs.base.formatting import plain
from qunfs.protocol.model.errors import LocalError

Warn = Callable[[str], None]
"""A callback for warnings about input that is accepted but may not mean what the user intended."""

MIB: Final = 1 << 20
PERIOD_MAX_S: Final = 3650 * 86400

_SECOND: Final = 10**9
_MINUTE: Final = 60 * _SECOND
_DAY: Final = 86400 * _SECOND
_YEAR: Final = 365 * _DAY
_NANOSECONDS: Final = {
    name: length
    for names, length in (
        ("us usec µs μs microsecond microseconds", 10**3),
        ("ms msec millisecond milliseconds", 10**6),
        ("s sec secs second seconds", _SECOND),
        ("m min mins minute minutes", _MINUTE),
        ("h hr hrs hour hours", 60 * _MINUTE),
        ("d day days", _DAY),
        ("w wk wks week weeks", 7 * _DAY),
        ("mo month months", 30 * _DAY),
        ("y yr yrs year years", _YEAR),
    )
    for name in names.split()
}
_PREFIXES: Final = "KMGTPE"
_NUMBER: Final = r"[0-9]{1,20}(?:\.[0-9]{1,20})?|\.[0-9]{1,20}"
_TERM: Final = rf"({_NUMBER}) ?([^\W\d_]++)"


@cache
def warn_on_stderr(warning: str) -> None:
    """Print a warning, only once even if its option is parsed again."""
    print(f"warning: {plain(warning)}", file=sys.stderr)


def parse_duration(text: str, unit: str = "s", *, bare: bool = False, warn: Warn = warn_on_stderr) -> float:
    """Return a duration such as ``90m``, ``1d12h`` or ``1.5 weeks``, as a multiple of ``unit``.

    With ``bare``, a plain number is in that unit, and may be ``inf``.  Otherwise only 0 needs no unit.
    Raises LocalError.
    """
    with contextlib.suppress(ValueError):
        number = float(text)
        if number == 0 or (bare and number > 0):
            return abs(number)
    try:
        terms = _terms(" ".join(text.split()))
    except ValueError as error:
        raise LocalError(f"{text!r} is not a duration: {error}; write it as 30s, 90m, 12h, 7d or 2w") from None
    lengths = [_NANOSECONDS[name] for _, name in terms]
    if lengths[:2] == [_YEAR, _MINUTE] and terms[1][1] == "m":
        warn(f"the m in {text!r} is read as minutes; write mo for months")
    return sum(_multiply(count, _NANOSECONDS[name]) for count, name in terms) / _NANOSECONDS[unit]


def _terms(text: str) -> list[tuple[str, str]]:
    """Split a duration into numbers and their units.  Raises ValueError with the reason."""
    _check_number(text)
    if not re.fullmatch(rf"{_TERM}(?:(?:,? and |, | )?(?=[0-9]){_TERM})*", text):
        raise ValueError("each number needs one unit after it")
    terms = re.findall(_TERM, text)
    for count, name in terms:
        if name == "M":
            raise ValueError(f"M could mean minutes ({count}m) or months ({count}mo)")
        if name.lower() not in _NANOSECONDS:
            raise ValueError(f"the unit {name!r} is unknown")
    return [(count, name.lower()) for count, name in terms]


def parse_period(text: str, warn: Warn = warn_on_stderr) -> float:
    """Parse a duration for a cluster setting, which must be whole seconds from 1s to 3650d.  Raises LocalError."""
    seconds = parse_duration(text, warn=warn)
    if not 1 <= seconds <= PERIOD_MAX_S or seconds != math.floor(seconds):
        raise LocalError(f"{text!r} is out of range; give whole seconds, from 1s to 3650d")
    return seconds


def parse_size(text: str, unit: int = 1, *, warn: Warn = warn_on_stderr) -> int:
    """Return the bytes in a size such as ``500M``, ``1.5T`` or ``20 GiB``.  Raises LocalError.

    A plain number counts ``unit`` bytes.  All prefixes are binary, even in ``GB``.
    """
    words = " ".join(text.split())
    if re.fullmatch(r"[1-9][0-9]{0,2}(,[0-9]{3})+ bytes", words):  # Accept the form that qunfs's own messages print.
        words = words.replace(",", "")
    try:
        _check_number(words)
        if not (found := re.fullmatch(rf"({_NUMBER}) ?([A-Za-z]*)", words)):
            raise ValueError("it must be one number and its unit")
        count = found[1]
        name = found[2].upper()
        if name in ("B", "BYTE", "BYTES"):
            unit = 1
        elif re.fullmatch(f"[{_PREFIXES}]I?B?", name):
            unit = 1024 ** (_PREFIXES.index(name[0]) + 1)
        elif name:
            raise ValueError(f"the unit {found[2]!r} is unknown")
        size = _multiply(count, unit)
        if "." in count and (unit == 1 or size == 0 < float(count)):
            raise ValueError("bytes must be whole")
    except ValueError as error:
        raise LocalError(f"{text!r} is not a size: {error}; write it as 500M, 20G or 1.5T") from None
    if size and name[1:] == "B":
        decimal = _multiply(count, 1000 ** (_PREFIXES.index(name[0]) + 1))
        warn(f"{text!r} is read as {size:,} bytes; write {count}{name[0]}iB for that, or {decimal}B for powers of 1000")
    return size


def parse_mebibytes(text: str) -> int:
    """Return a size in MiB, which is also the unit of a plain number.  Raises LocalError."""
    size = parse_size(text, MIB)
    if 0 < size < MIB:
        raise LocalError(f"{text!r} is less than 1 MiB; give a larger size")
    return size // MIB


def _check_number(text: str) -> None:
    """Raise ValueError if the number is missing, negative or too long, or contains a comma."""
    if not re.search("[0-9]", text):
        raise ValueError("it has no number")
    if text.startswith(("-", "−")):
        raise ValueError("it is negative")
    if re.search("[0-9],[0-9]", text):
        raise ValueError("a comma could mark decimals or thousands, so use a point or nothing")
    if re.search("[0-9]{21}", text):
        raise ValueError("it has too many digits")


def _multiply(number: str, factor: int) -> int:
    """Multiply a decimal number without the rounding errors of floats, and drop any fraction."""
    whole, _, decimals = number.partition(".")
    return int(whole + decimals) * factor // int(10 ** len(decimals))
