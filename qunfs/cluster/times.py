"""After how long a cluster gives room back, and how often it looks after replicated contents."""

import math
import re
from dataclasses import dataclass, fields, replace
from typing import Final

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS

_UNITS_S: Final = {"d": 86400, "h": 3600, "m": 60, "s": 1}
_LONGEST_S: Final = 3650 * _UNITS_S["d"]
TIME_RULE: Final = 'a whole number and a unit, from "1s" to "3650d", such as "90m" or "24h"'
_MAY_BE_OFF: Final = ("gc_every", "scrub_every")
SAFE_GRACE_S: Final = 3600
"""More than a root may come after its blocks, with clocks as far apart as they may be."""


@dataclass(frozen=True, slots=True)
class Times:
    """The table ``[times]`` of cluster.toml, in seconds."""

    rest_after_s: float = DEFAULT_LIMITS.rest_after_s
    bury_after_s: float = DEFAULT_LIMITS.bury_after_s
    gc_every_s: float = 86400.0
    gc_grace_s: float = 86400.0
    """How long a block that no file names is kept."""
    scrub_every_s: float = 7 * 86400.0
    keep_max_s: float = 30 * 86400.0
    """Block servers keep no snapshot for longer than this."""

    @property
    def full_grace_s(self) -> float:
        """The grace while the disks are full.  Only the default gives way: dumps may rely on any other."""
        return SAFE_GRACE_S if self.gc_grace_s == DEFAULT_TIMES.gc_grace_s else self.gc_grace_s

    def text_of(self, key: str) -> str:
        """One of them as it is written in the file."""
        return time_text(getattr(self, f"{key}_s"))

    def changed(self) -> dict[str, str]:
        """Those that are not the defaults, as they are written in the file."""
        return {key: self.text_of(key) for key in TIME_KEYS if self.text_of(key) != DEFAULT_TIMES.text_of(key)}

    def warnings(self) -> list[str]:
        """What whoever sets such times must know."""
        if self.gc_grace_s >= SAFE_GRACE_S:
            return []
        return ["warning: with a gc_grace below 1h, a write that takes half of it fails, and clocks must agree closely"]


DEFAULT_TIMES: Final = Times()
TIME_KEYS: Final = tuple(field.name.removesuffix("_s") for field in fields(Times))


def seconds_of(text: object, key: str = "") -> float | None:
    """What a time like ``90m`` says; None when it is not by :data:`TIME_RULE`.  A period that is "off" is infinite."""
    if text == "off" and key in _MAY_BE_OFF:
        return math.inf
    found = re.fullmatch(r"([0-9]{1,9}) ?([dhms])", text.strip().lower()) if isinstance(text, str) else None
    seconds = int(found[1]) * _UNITS_S[found[2]] if found else 0
    return float(seconds) if 1 <= seconds <= _LONGEST_S else None


def time_text(seconds: float) -> str:
    """A time in the largest unit that gives a whole number."""
    if math.isinf(seconds):
        return "off"
    return next(
        (f"{seconds // size:.0f}{unit}" for unit, size in _UNITS_S.items() if not seconds % size), f"{seconds}s"
    )


def parse_times(text: str) -> Times:
    """The times in an option like ``rest_after=2s,bury_after=5s``.  Raises LocalError."""
    given: dict[str, float] = {}
    for part in text.split(","):
        name, _, value = (word.strip() for word in part.partition("="))
        key = name.lower().replace("-", "_")
        if key not in TIME_KEYS:
            raise LocalError(f"--times: {name!r} is no time of a cluster; give NAME=TIME for {', '.join(TIME_KEYS)}")
        if f"{key}_s" in given:
            raise LocalError(f"--times: {key} is given twice; give it once")
        if (seconds := seconds_of(value, key)) is None:
            raise LocalError(f"--times: {key} must be {TIME_RULE} (it is {value!r})")
        given[f"{key}_s"] = seconds
    return replace(DEFAULT_TIMES, **given)


def check_times(times: Times) -> None:
    """Raises LocalError for times that no file can hold."""
    for key in TIME_KEYS:
        if seconds_of(times.text_of(key), key) is None:
            raise LocalError(f"{key}_s must be a whole number from 1 to {_LONGEST_S} (it is {times.text_of(key)})")
