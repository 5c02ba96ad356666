"""What a restore plans to do, and what it has done, for the command to show."""

from dataclasses import dataclass, field

from qunfs.maintenance.snapshots.tree_diff import (
    Change,
    Path,
)


@dataclass(slots=True)
class RestorePlan:
    """The paths that a restore will affect, by action: ``restore``, ``replace``, ``remove`` or ``leave``."""

    names: dict[str, list[str]] = field(default_factory=dict)
    mixes: bool = False
    """True if the result will mix files from the snapshot with newer live files."""
    _whole: Path | None = None
    """The last recorded path, if it is added, removed or replaced together with everything below it."""

    def add(self, action: str, change: Change) -> None:
        """Record a change, unless it is inside a directory that was already recorded as a whole."""
        if self._whole is None or change.path[: len(self._whole)] != self._whole:
            self.names.setdefault(action, []).append(str(change))
            self._whole = change.path if change.what in ([], ["type"]) else None


@dataclass(slots=True)
class RestoreResult:
    """The result of a restore: counts of the names that were created, replaced, unchanged and skipped."""

    made: int = 0
    replaced: int = 0
    unchanged: int = 0
    left: int = 0
    """Number of skipped names."""
    reasons: dict[str, str] = field(default_factory=dict)
    """Map from path to the reason why it was skipped or is unreadable.  Only the first paths are listed."""
    unlinked: list[str] = field(default_factory=list)
    """Restored files that are no longer hard-linked to their other names outside the restored tree or their volume."""
    kept: str | None = None
    """Path to which an exact restore has moved the replaced files."""
    plan: RestorePlan = field(default_factory=RestorePlan)
    volumes: list[str] = field(default_factory=list)
    """Restored volumes that have a different id than in the snapshot, so that their clients must be added again."""
    also_kept: list[str] = field(default_factory=list)
    """Further paths like ``kept``, because replaced files cannot leave their volume."""
