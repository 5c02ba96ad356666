"""Mutants of the rules by which a snapshot reuses the mirror and the pins of earlier ones."""

from hashlib import sha256

from qunfs.maintenance.mirror import cache
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.snapshots.taking import SnapshotCreator, _ReusableLeaf
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

TAKING = "qunfs/maintenance/snapshots/taking.py"
TEST = "tests/maintenance/snapshots/test_taking.py::test_"
AFTER = f"{TEST}earlier_pins_are_not_relied_on_after"


@mutant("a changed leaf is built again", TAKING, f"{TEST}only_changes_are_read_and_pinned_and_the_table_is_the_same")
def changed_leaves_are_reused() -> None:
    """A snapshot shows the files of an earlier one."""
    returns(Mirror.touch, None)


@mutant("earlier pins must last longer", TAKING, f"{TEST}a_snapshot_that_outlasts_the_earlier_ones_pins_everything")
def shorter_pins_are_relied_on() -> None:
    """A snapshot loses its blocks before its date."""
    wrap(_ReusableLeaf.is_pinned, lambda real, leaf, _, *more: real(leaf, 0, *more))


@mutant("no pins from before a drop count", TAKING, f"{AFTER}[drop]")
def dropped_pins_are_relied_on() -> None:
    """A new snapshot has blocks whose pins a drop has ended."""
    wrap(_ReusableLeaf.is_pinned, lambda real, leaf, until_ns, _, listed: real(leaf, until_ns, leaf.premises, listed))


@mutant("only pins of listed snapshots count", TAKING, f"{AFTER}[unlisted]")
def pins_of_unlisted_snapshots_are_relied_on() -> None:
    """A new snapshot relies on pins that no scrub has renewed."""
    wrap(_ReusableLeaf.is_pinned, lambda real, leaf, until_ns, drops, _: real(leaf, until_ns, drops, {leaf.head}))


@mutant("no earlier pins count while a server has a loss", TAKING, f"{AFTER}[loss]")
def lost_pins_are_relied_on() -> None:
    """A new snapshot starts with too few pinned copies."""

    def store(real, taker, mirror):
        conditions = taker._pinner.conditions
        conditions.update({server: one._replace(losses=0) for server, one in conditions.items()})
        return real(taker, mirror)

    wrap(SnapshotCreator._store_mirror, store)


@mutant(
    "the mirror has a checksum",
    "qunfs/maintenance/mirror/cache.py",
    f"{TEST}a_damaged_mirror_only_costs_time[one name]",
)
def damaged_mirrors_are_used() -> None:
    """A flipped bit gets into all later snapshots."""
    assert cache.file_digest
    cache.file_digest = lambda *_: sha256()


@mutant(
    "nothing is reused after a scrub has found a loss",
    TAKING,
    f"{TEST}nothing_is_reused_after_a_scrub_has_found_a_loss[damaged_snapshots]",
    quick=False,
)
def lost_leaves_are_reused() -> None:
    """A new snapshot cannot be read."""

    async def never(_) -> bool:
        return False

    wrap(SnapshotCreator._is_loss_recorded, lambda _, taker: never(taker))
