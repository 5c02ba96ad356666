"""The ``[snapshots]`` table of cluster.toml: the schedule, and the operators' orders to drop snapshots."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from qunfs.base.quantities import Warn, parse_period, warn_on_stderr
from qunfs.cluster.times import time_text
from qunfs.protocol.model.errors import LocalError

KEPT_MAX: Final = 400
"""Maximum number of snapshots that a schedule may retain, so that a scrub can add them all to a new block server."""


class ScheduleRule(NamedTuple):
    """A schedule rule: take a snapshot every ``every_s`` seconds, and keep it for ``keep_s`` seconds."""

    every_s: float
    keep_s: float

    def __str__(self) -> str:
        return f"{time_text(self.every_s)}:{time_text(self.keep_s)}"


class DropOrder(NamedTuple):
    """An order to drop the snapshots taken since or before ``time_s``.

    ``version`` is the version of cluster.toml that introduced the order.  Each server executes it once.
    """

    version: int
    time_s: int
    clocks_ns: tuple[int, ...] = ()
    """Only for a drop before ``time_s``: each block server's clock when the drop was prepared, or 0 if absent."""

    def covers(self, old: DropOrder) -> bool:
        """Return whether this order makes the earlier order ``old`` redundant."""
        is_wider = self.time_s >= old.time_s if self.clocks_ns else self.time_s <= old.time_s
        return is_wider and bool(self.clocks_ns) == bool(old.clocks_ns)


@dataclass(frozen=True, slots=True)
class Snapshots:
    """The parsed ``[snapshots]`` table."""

    schedule: tuple[ScheduleRule, ...] = ()
    drops: tuple[DropOrder, ...] = ()
    """The drop orders that no later one supersedes, oldest first.  A server may have missed several."""

    @property
    def drop_version(self) -> int:
        """The version of cluster.toml with the latest order to drop snapshots, or 0."""
        return self.drops[-1].version if self.drops else 0

    def with_drop(self, drop: DropOrder) -> Snapshots:
        """Return the table with a new drop order, and without the earlier orders that it makes redundant."""
        return Snapshots(self.schedule, (*(old for old in self.drops if not drop.covers(old)), drop))

    def changed(self) -> dict[str, list[Any]]:
        """Return the non-empty settings in the form in which they are written to cluster.toml."""
        drops = [[drop.version, drop.time_s, *drop.clocks_ns] for drop in self.drops]
        keys: dict[str, list[Any]] = {"schedule": list(map(str, self.schedule)), "drops": drops}
        return {key: value for key, value in keys.items() if value}


NO_SNAPSHOTS: Final = Snapshots()


def split_rules(text: str) -> list[str]:
    """Split a schedule such as ``1h:2d, 1d:30d`` into its rules."""
    text = text.strip(", \t\n")
    # A rule ends with a unit's letter, and the next one begins with a digit.
    return [rule for rule in re.split(r"(?<=[A-Za-z])[,\s]+(?=[0-9])", text) if rule]


def parse_schedule(words: Sequence[str], warn: Warn = warn_on_stderr) -> tuple[ScheduleRule, ...]:
    """Parse rules such as ``1h:2d``, and return them with the most frequent first.  Raises LocalError."""
    rules = set()
    for word in words:
        every, colon, keep = word.partition(":")
        if not colon:
            raise LocalError(f"{word!r} is not a rule; write EVERY:KEEP, such as 1h:2d")
        rule = ScheduleRule(parse_period(every, warn), parse_period(keep, warn))
        if rule.keep_s < rule.every_s:
            raise LocalError(f"{word} would leave gaps without a snapshot; write EVERY:KEEP, such as 1h:2d")
        rules.add(rule)
    if (kept := sum(rule.keep_s / rule.every_s for rule in rules)) > KEPT_MAX:
        raise LocalError(
            f"that would keep {kept:.0f} snapshots, and {KEPT_MAX} is the limit; thin them out: 1h:2d 1d:30d"
        )
    return tuple(sorted(rules))
