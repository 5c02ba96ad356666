"""The table ``[snapshots]`` of cluster.toml has the schedule, and the operators' orders to drop snapshots."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from qunfs.base.quantities import Warn, parse_period, warn_on_stderr
from qunfs.cluster.times import time_text
from qunfs.protocol.model.errors import LocalError

KEPT_MAX: Final = 400
"""A schedule keeps at most so many snapshots at a time, so that a scrub can enter all of them at a new server."""


class Rule(NamedTuple):
    """A rule takes one snapshot in each period, and keeps it for a time."""

    every_s: float
    keep_s: float

    def __str__(self) -> str:
        return f"{time_text(self.every_s)}:{time_text(self.keep_s)}"


class Drop(NamedTuple):
    """This version of the file has ordered the snapshots from a time on to be dropped.  A server obeys once."""

    version: int
    since: int
    """This is in seconds since the epoch."""


@dataclass(frozen=True, slots=True)
class Snapshots:
    """This is the table."""

    schedule: tuple[Rule, ...] = ()
    drops: tuple[Drop, ...] = ()
    """These are the orders that no later one covers, oldest first.  A server may have missed several."""

    @property
    def drop_version(self) -> int:
        """Return the version of the last order, or 0."""
        return self.drops[-1].version if self.drops else 0

    def with_drop(self, drop: Drop) -> "Snapshots":
        return Snapshots(self.schedule, (*(old for old in self.drops if old.since < drop.since), drop))

    def changed(self) -> dict[str, list[Any]]:
        """Return the keys that are set, as they are written in the file."""
        keys: dict[str, list[Any]] = {"schedule": list(map(str, self.schedule)), "drops": list(map(list, self.drops))}
        return {key: value for key, value in keys.items() if value}


NO_SNAPSHOTS: Final = Snapshots()


def split_rules(text: str) -> list[str]:
    """Split a schedule at the commas and spaces between a unit and a number."""
    text = text.strip(", \t\n")
    return [rule for rule in re.split(r"(?<=[A-Za-z])[,\s]+(?=[0-9])", text) if rule]


def parse_schedule(words: Sequence[str], warn: Warn = warn_on_stderr) -> tuple[Rule, ...]:
    """Return the rules in words such as ``1h:2d``, the most frequent first.  Raises LocalError."""
    rules = set()
    for word in words:
        every, colon, keep = word.partition(":")
        if not colon:
            raise LocalError(f"{word!r} is no rule; write EVERY:KEEP, such as 1h:2d")
        rule = Rule(parse_period(every, warn), parse_period(keep, warn))
        if rule.keep_s < rule.every_s:
            raise LocalError(f"{word} would leave times without a snapshot; write EVERY:KEEP, such as 1h:2d")
        rules.add(rule)
    if (kept := sum(rule.keep_s / rule.every_s for rule in rules)) > KEPT_MAX:
        raise LocalError(
            f"that would keep {kept:.0f} snapshots, and {KEPT_MAX} is the limit; thin them out: 1h:2d 1d:30d"
        )
    return tuple(sorted(rules))
