"""A broken store: which versions are kept, damaged objects, and data in the older format."""

from qunfs.protocol.model.errors import VersionMissing
from qunfs.protocol.replica import acceptance
from qunfs.protocol.store import cached_object, loading, version_pruning
from qunfs.protocol.store.cached_object import CachedObject
from qunfs.protocol.store.versions import VersionStore
from qunfs.upgrade import objects
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

SKIP = "docs/internals/protocol.md, skip rule"
KEPT = "qunfs/protocol/store/version_pruning.py"
SMALL = "qunfs/protocol/store/cached_object.py"
RESTING = "qunfs/protocol/store/version_pruning.py"
DAMAGE = "server/damaged_rows.py"
FORMATS = "docs/reference/formats.md, formats"

RULES = "tests/protocol/replica/test_acceptance.py"
VERSIONS = "tests/protocol/store/test_versions.py"
FORGETTING = "tests/protocol/store/test_version_pruning.py"
LARGE = "tests/protocol/store/test_large_states.py"
DAMAGED = "tests/protocol/replica/test_guarded_store.py"
RELEASED = "tests/compat/released/test_replicas.py"


@mutant(
    "the head falls back to the newest remaining version",
    SKIP,
    f"{RULES}::test_a_copy_removes_contenders_everywhere",
    f"{VERSIONS}::test_the_head_follows_the_history",
)
def head_stays() -> None:
    """The rows of a version that was skipped stay the object's state."""
    returns(VersionStore._follow_head, None)


@mutant(
    "a version in a history is never collected", KEPT, f"{VERSIONS}::test_versions_of_the_history_are_never_collected"
)
def versions_of_histories_collected() -> None:
    """The oldest versions go, in the history or not."""
    replace(version_pruning._needed_by, lambda history: {history.head.src})


@mutant(
    "what the next record builds on is kept",
    KEPT,
    "tests/protocol/test_hostile_input.py::test_the_version_that_an_update_is_conditioned_on_outlives_the_update",
    f"{VERSIONS}::test_a_version_just_added_and_its_parent_are_not_collected_at_once",
)
def parents_of_new_versions_collected() -> None:
    """A version that is about to be the base may go before it is."""
    replace(version_pruning._needed_soon, lambda added, history: {added.lt})


@mutant("a record needs its version", KEPT, f"{VERSIONS}::test_a_history_needs_its_versions")
def records_without_versions() -> None:
    """A history may hold records whose versions are gone."""

    def or_the_old_head(real, self, record):
        try:
            return real(self, record)
        except VersionMissing:
            return self.head

    wrap(CachedObject._version_of, or_the_old_head)


@mutant(
    "what was damaged stays out of use",
    DAMAGE,
    f"{VERSIONS}::test_an_object_once_damaged_stays_out_of_use_and_others_do_not",
)
def damage_is_forgotten() -> None:
    """After a restart a replica shows again what it can read of a damaged object, older than it was."""

    def leave_no_mark(real, self, obj):
        error = real(self, obj)
        self._unmarked.remove(obj)
        return error

    wrap(VersionStore._damage, leave_no_mark)


@mutant("damage stays with its object", DAMAGE, f"{DAMAGED}::test_what_follows_for_a_damaged_sibling_harms_nobody")
def damaged_siblings_are_in_the_way() -> None:
    """An update ends halfway because of a sibling that it does not touch."""
    replace(acceptance.history_of_sibling, lambda store, obj: store.history(obj))


@mutant("copies stand for what they copied", FORMATS, f"{RELEASED}::test_a_replica_has_what_it_had")
def released_copies_stand_for_nothing() -> None:
    """What is held only under a copy's name is not found under that of the version copied."""
    returns(objects._stand_ins, ())


@mutant("a tombstone outlives the process", RESTING, f"{FORGETTING}::test_a_tombstone_is_all_that_is_left")
def tombstones_are_not_looked_for() -> None:
    """After a restart a reaped object passes for one that nobody has made."""
    returns(loading.are_all_plain, True)


@mutant(
    "old versions are bounded in bytes",
    KEPT,
    f"{FORGETTING}::test_old_versions_are_bounded_in_bytes_the_same_after_a_crash",
)
def old_versions_of_any_size() -> None:
    """Only their number counts."""
    returns(VersionStore._prune_by_size, None)


@mutant(
    "a large object keeps more versions",
    KEPT,
    f"{FORGETTING}::test_a_large_object_keeps_more_versions_also_after_a_crash",
)
def no_object_is_large() -> None:
    """A short outage makes a replica fetch whole directories."""
    returns(VersionStore._measure, None)


@mutant(
    "extra versions are bounded",
    KEPT,
    f"{FORGETTING}::test_a_large_object_keeps_no_more_versions_than_there_is_space_for",
)
def extra_versions_of_any_size() -> None:
    """A client makes a replica keep a thousand large versions of an object."""
    returns(VersionStore._has_space_for_extra, True)


@mutant(
    "replay keeps the extra versions",
    KEPT,
    f"{FORGETTING}::test_a_version_that_builds_on_an_extra_one_survives_a_crash",
)
def replay_prunes_extra_versions() -> None:
    """A crash damages a large object."""

    def log_the_usual_limit(real, self):
        self._keeps_extra = False
        real(self)

    wrap(VersionStore._write, log_the_usual_limit)


@mutant(
    "an object that is used does not come to rest",
    RESTING,
    f"{FORGETTING}::test_who_uses_an_object_that_is_about_to_rest_finds_all_its_versions",
)
def rest_overtakes_changes() -> None:
    """What was worked out for its rest is written over what has happened since."""

    def stay_about_to_rest(real, self, obj):
        rested = dict(self._rested)
        known = real(self, obj)
        self._rested.update(rested)
        return known

    wrap(VersionStore._read, stay_about_to_rest)


@mutant("only a small state is copied", SMALL, f"{VERSIONS}::test_a_state_that_outgrows_its_copy_is_read_from_the_rows")
def states_of_any_size_are_copied() -> None:
    """A client makes a replica keep whole directories in memory."""
    replace(cached_object._if_small, dict)


@mutant("a fetched state ends the copy", SMALL, f"{LARGE}::test_a_built_state_replaces_the_copy_of_a_small_one")
def the_copy_outlives_its_state() -> None:
    """A replica that has caught up answers from the state that it had before."""

    def keep_the_copy(real, self, version, old):
        saved = self.saved
        at = real(self, version, old)
        self.saved = saved
        return at

    wrap(CachedObject.switch_base_range, keep_the_copy)
