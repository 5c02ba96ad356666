"""Mutants of the mirror's passes, patches and file."""

from qunfs.maintenance.mirror import namespace
from qunfs.maintenance.mirror.copy_progress import CopyProgress
from qunfs.maintenance.mirror.incremental_copy import FIRST, Copier, ObjectPage
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.resize.objects import ObjectMover
from qunfs.protocol.model import change_feed_pages
from qunfs.protocol.model.quorum import threshold
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

PASSES = "docs/internals/maintenance.md, a pass"
LARGE = "qunfs/protocol/store/row_log.py"
RESTLESS = "tests/maintenance/dump/test_restless.py::test_"
HOLDS = "qunfs/protocol/replica/update_pauses.py"
FILE = "qunfs/maintenance/mirror/cache.py"
TESTS = "tests/maintenance/mirror/test_incremental_copy.py::test_"
QUORUMS = type(threshold(1))


async def _false(*_) -> bool:
    return False


@mutant(
    "only a pass that finds nothing proves a moment", PASSES, f"{TESTS}only_a_pass_that_finds_nothing_proves_a_moment"
)
def any_pass_proves_a_moment() -> None:
    """A snapshot with half an update is marked as one moment."""

    async def one_pass(real, *arguments) -> int:
        await real(*arguments)
        return 0

    wrap(Copier.one_pass, one_pass, inside=Mirror._catch_up)


@mutant("only a later version from a query is a change", PASSES, f"{TESTS}a_version_that_no_query_returns_is_no_change")
def listed_versions_count_as_changes() -> None:
    """A liar and one unfinished update prevent every moment."""
    returns(CopyProgress.version_of, b"", inside=Copier._copy)


@mutant("a tombstone needs b+1 listers", PASSES, f"{TESTS}a_liar_cannot_bury_an_object")
def one_lister_reaps_an_object() -> None:
    """A liar removes files from snapshots."""
    replace(QUORUMS.exceeds_malevolent, lambda _, servers: servers != 0, inside=Mirror._read)


@mutant("a tombstone needs no query", PASSES, f"{TESTS}a_tombstone_needs_no_query")
def the_mirror_queries_tombstones() -> None:
    """The first pass spends round trips on every file that was ever removed."""
    returns(CopyProgress.listers_of, 0)


@mutant("tombstones are not saved", FILE, f"{TESTS}the_file_does_not_grow_with_tombstones")
def the_mirror_saves_tombstones() -> None:
    """The file grows with every object that was ever removed."""
    returns(Mirror._forget_tombstones, None)


@mutant(
    "tombstones of copied objects are saved",
    FILE,
    f"{TESTS}a_tombstone_of_a_copied_object_is_saved_until_it_is_confirmed",
)
def the_mirror_saves_no_tombstone() -> None:
    """A removed file stays in snapshots."""
    assert namespace._FORGET_LISTED_TOMBSTONES
    namespace._FORGET_LISTED_TOMBSTONES = "DELETE FROM listed WHERE version = ?"


@mutant("b+1 replicas agree on a difference", LARGE, f"{TESTS}a_liar_cannot_forge_a_difference")
def one_server_is_believed_about_rows() -> None:
    """A liar writes names into a copy."""
    returns(QUORUMS.exceeds_malevolent, True, inside=Copier._difference)


@mutant("a copy is patched between two pages", LARGE, f"{TESTS}an_object_changes_between_all_of_its_pages[patched]")
def pages_are_not_patched() -> None:
    """A busy directory is never copied."""
    wrap(Copier._patch, lambda real, *given: real(*given) if given[-1].start == FIRST else _false())


@mutant(
    "without a difference, an object is read whole",
    LARGE,
    f"{TESTS}an_object_changes_between_all_of_its_pages[read again]",
)
def an_unknown_difference_is_empty() -> None:
    """Pages of several versions pass for one."""

    async def difference(real, *arguments):
        return await real(*arguments) or ()

    wrap(Copier._difference, difference)


@mutant("a mirror of no moment has all pages", LARGE, f"{TESTS}an_object_changes_between_all_of_its_pages[read again]")
def the_mirror_stops_at_a_changed_page() -> None:
    """Most names of a busy directory are missing."""
    assert Mirror.needs_all_pages
    Mirror.needs_all_pages = False


@mutant("a removed object is not patched", LARGE, f"{TESTS}an_object_is_removed_between_two_pages")
def removed_objects_are_patched() -> None:
    """The first pages of a removed object stay."""
    returns(ObjectPage.copied_version, b"", inside=Copier._patch)


@mutant("a half-copied value is not patched", LARGE, f"{TESTS}a_resize_does_not_patch_a_value_that_is_half_copied")
def half_copied_values_are_patched() -> None:
    """The next page damages the patched value."""
    wrap(Copier._patch, lambda real, *given: real(*given[:-1], given[-1]._replace(start=FIRST)))


@mutant("a resize patches large objects", LARGE, f"{TESTS}a_resize_patches_a_large_object")
def a_resize_reads_objects_whole() -> None:
    """A large, busy directory lengthens the pause."""
    ObjectMover._patch = _false


@mutant("the mirror asks for a hold", HOLDS, f"{TESTS}a_hold_gives_a_moment_beside_a_writer_that_never_rests")
def the_mirror_asks_for_no_hold() -> None:
    """A busy file system has no moment."""
    replace(Copier._ask_quorum, _false, inside=Mirror._finish_in_pause)


@mutant("the mirror ends its hold", HOLDS, f"{TESTS}a_hold_gives_a_moment_beside_a_writer_that_never_rests")
def the_mirror_lets_its_hold_expire() -> None:
    """Each snapshot stops all writers for the longest time."""
    wrap(
        Copier._ask_quorum,
        lambda real, *given: real(*given) if given[2].begin else _false(),
        inside=Mirror._finish_in_pause,
    )


@mutant("write-back holders flush", HOLDS, f"{TESTS}each_update_flushes_a_holder_until_its_lease_is_over")
def the_mirror_flushes_no_holder() -> None:
    """A snapshot lacks acknowledged updates."""
    replace(Mirror._flush_holders, _false)


@mutant("leases are saved", FILE, f"{TESTS}each_update_flushes_a_holder_until_its_lease_is_over")
def the_mirror_saves_no_leases() -> None:
    """A holder is not flushed unless its objects have changed at the replicas."""
    wrap(Mirror.save, lambda real, mirror: mirror._leases.clear() or real(mirror))


@mutant("unconfirmed listings are saved", FILE, f"{TESTS}unconfirmed_listings_are_saved")
def the_mirror_saves_no_listings() -> None:
    """An update that was under way during one snapshot is missing from the next."""
    returns(CopyProgress.listed_by, b"")


@mutant("saved listings are limited", FILE, f"{TESTS}a_liar_cannot_fill_the_file")
def the_mirror_saves_all_listings() -> None:
    """A liar fills the taker's disk."""
    assert namespace._UNCONFIRMED_MAX
    namespace._UNCONFIRMED_MAX = 1 << 40


@mutant(
    "a repairable set must have kept running", FILE, f"{TESTS}the_mirror_starts_over_when_the_replicas_were_restored"
)
def one_running_server_keeps_the_mirror() -> None:
    """After a restore of the servers, snapshots show files that no longer exist."""
    replace(QUORUMS.contains_repairable, lambda _, servers: servers != 0, inside=Mirror._listen)


@mutant("a repairable set is enough to continue", FILE, f"{TESTS}a_reopened_mirror_reads_only_what_has_changed")
def any_restart_empties_the_mirror() -> None:
    """A liar makes each snapshot read everything."""
    replace(QUORUMS.contains_repairable, QUORUMS.contains_quorum, inside=Mirror._listen)


@mutant("a log that has gone back is another one", FILE, f"{TESTS}a_log_that_has_gone_back_is_another_log")
def logs_may_go_back() -> None:
    """A restore of machines with their memory goes unnoticed."""
    wrap(change_feed_pages.is_same_log, lambda real, one, other: real(one, other) or real(other, one))


@mutant(
    "without a moment, names are followed to their objects",
    HOLDS,
    f"{RESTLESS}a_name_that_is_saved_in_each_pass_is_there",
)
def names_are_not_followed() -> None:
    """A file that is saved again and again is missing from a dump."""

    async def follow_nothing(*_) -> list:
        return []

    replace(Mirror._follow_names, follow_nothing)


@mutant(
    "a directory is read again if its object is gone",
    HOLDS,
    f"{RESTLESS}a_name_that_is_saved_in_each_pass_is_there",
)
def names_are_followed_once() -> None:
    """A file that is saved again while the mirror follows its name is missing from a dump."""
    namespace._FOLLOW_ROUNDS_MAX = 1


@mutant("names that are too new are no fault", HOLDS, f"{RESTLESS}a_file_that_flees_into_ever_new_directories_is_there")
def unfollowed_names_are_faults() -> None:
    """A dump of a sound namespace reports names as left out."""

    async def keeping_none(real, *given) -> list:
        await real(*given)
        return []

    wrap(Mirror._follow_names, keeping_none)
