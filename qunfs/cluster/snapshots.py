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
    """An order in a version of the file to drop the snapshots since or before a time.  A server obeys once."""

    version: int
    time_s: int
    clocks_ns: tuple[int, ...] = ()
    """Only for a drop before the time: each server's clock when the preparation began, or 0 if it took no part."""

    def covers(self, old: "Drop") -> bool:
        """Return whether an earlier order is redundant after this one."""
        is_wider = self.time_s >= old.time_s if self.clocks_ns else self.time_s <= old.time_s
        return is_wider and bool(self.clocks_ns) == bool(old.clocks_ns)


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
        return Snapshots(self.schedule, (*(old for old in self.drops if not drop.covers(old)), drop))

    def changed(self) -> dict[str, list[Any]]:
        """Return the keys that are set, as they are written in the file."""
        drops = [[drop.version, drop.time_s, *drop.clocks_ns] for drop in self.drops]
        keys: dict[str, list[Any]] = {"schedule": list(map(str, self.schedule)), "drops": drops}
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
