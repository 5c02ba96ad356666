"""Broken removal of surplus copies, and broken choices of the copies to pin."""

from qunfs.client.blocks.client import BlockClient
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.snapshots.scrubbing import _SnapshotScrubber
from qunfs.maintenance.upkeep import surplus
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/maintenance/upkeep/surplus.py"
PINS = "qunfs/maintenance/snapshots/pinning.py"
SURPLUS = "tests/maintenance/upkeep/test_surplus.py::test_"
PINNING = "tests/maintenance/snapshots/test_pinning.py::test_"


async def _all_there(_blocks, _server, names) -> list[bool]:
    return [True] * len(names)


@mutant("1: preferred copies are read", WHERE, f"{SURPLUS}a_copy_that_is_claimed_but_not_served_does_not_count")
def surplus_goes_on_claims() -> None:
    """A liar's claim replaces a good copy."""
    returns(surplus._is_complete, True)


@mutant("1: liars do not count", WHERE, f"{SURPLUS}a_copy_on_a_proven_liar_does_not_count")
def surplus_goes_beside_a_liar() -> None:
    """A scrub removes the copy that it made in place of a liar's."""
    wrap(surplus._is_complete, lambda real, copies, preferred, _: real(copies, preferred, ()))


@mutant("3: preferred copies are unmarked", WHERE, f"{SURPLUS}a_running_gc_deletes_no_copy_that_was_counted")
def surplus_goes_for_marked_copies() -> None:
    """A running gc deletes a copy that the scrub has counted."""
    replace(BlockClient.pardon, _all_there, inside=surplus._unmark)


@mutant("3: preferred copies are confirmed", WHERE, f"{SURPLUS}a_running_gc_deletes_no_copy_that_was_counted")
def surplus_goes_for_deleted_copies() -> None:
    """A scrub counts a copy that a gc has deleted since it was read."""
    replace(BlockClient.has, _all_there, inside=surplus._unmark)


@mutant("4: only older marks count", WHERE, f"{SURPLUS}a_copy_that_is_put_meanwhile_stays_although_a_gc_marks_it")
def surplus_goes_with_any_mark() -> None:
    """A copy goes that a writer has just stored."""
    wrap(
        BlockClient.delete,
        lambda real, self, server, names, _: real(self, server, names, 1 << 62),
        inside=surplus.remove_surplus,
    )


@mutant("a liar's pin does not count", PINS, f"{PINNING}a_scrub_pins_the_copy_that_replaces_a_liars")
def liars_keep_copies_unpinned() -> None:
    """Any admin client can delete the copy that replaces a liar's."""
    wrap(SnapshotPinner.pin, lambda real, self, names, until_ns, *_: real(self, names, until_ns))


@mutant("short blocks stay awaited", PINS, f"{PINNING}no_copy_can_be_deleted_between_its_put_and_its_pin")
def spare_copies_are_not_awaited() -> None:
    """An admin client deletes a new copy on a spare server before it is pinned."""
    wrap(SnapshotPinner.pin, lambda real, self, *more: (self._short.clear(), real(self, *more))[1])


@mutant(
    "scrubs add the margin",
    "qunfs/maintenance/snapshots/taking.py",
    "tests/maintenance/snapshots/test_taking.py::test_a_scrub_restores_the_margin_that_the_next_snapshot_relies_on",
    quick=False,
)
def scrubs_omit_the_margin() -> None:
    """A snapshot outlasts its pins at a replaced server."""
    replace(_SnapshotScrubber._pin_date_of, lambda self, snapshot: self._expiry_of(snapshot))


async def _keep_none(_holders, _surplus, _preferred) -> None:
    pass


@mutant("charged copies stay", WHERE, f"{SURPLUS}a_client_gets_no_quota_back_by_avoiding_the_preferred_servers")
def scrubs_refund_quotas() -> None:
    """A client stores any amount beyond its quota."""
    replace(surplus._keep_charged, _keep_none)
