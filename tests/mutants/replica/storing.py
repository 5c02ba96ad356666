"""Broken storing: large versions, damaged objects, and what an older format has left."""

from qunfs.protocol.replica import acceptance as a
from qunfs.protocol.replica import object_sync as y
from qunfs.protocol.store import migration as o
from qunfs.protocol.store import versions as v
from tests.mutants.mutant import mutant, rewrite

SIZES = "docs/decisions/0002, object sync"
DAMAGE = "docs/protocol.md, damaged objects"
FORMATS = "docs/upgrade.md"

SYNCING = "tests/protocol/test_sync.py"
DAMAGED = "tests/protocol/test_damaged.py"
STORE = "tests/store/test_versions.py"
RELEASED = "tests/store/test_released.py"


@mutant(
    "a version is there when it is whole", SIZES, f"{SYNCING}::test_a_state_of_any_size_comes_through_little_memory"
)
def half_a_version_is_served() -> None:
    """What has come of a large version passes for all of it."""
    whole = "return self._finish(key, job, success=self._keep(job))"
    rewrite(y.Synchroniser._take_chunk, ("job.building = building", f"job.building = building; {whole}"))


@mutant("any size can be fetched", SIZES, f"{SYNCING}::test_a_state_of_any_size_comes_through_little_memory")
def large_versions_are_given_up() -> None:
    """A sync ends for good when it has no more room in memory."""
    rewrite(
        y.Synchroniser._take_chunk,
        ("building = self._store.build(job.obj)", "return self._finish(key, job, success=False)"),
    )


@mutant(
    "what is built is a whole state", SIZES, f"{SYNCING}::test_a_difference_too_large_for_memory_comes_as_a_whole_state"
)
def differences_are_built_upon_nothing() -> None:
    """A difference that is too large for memory becomes a version by itself."""
    rewrite(y.Synchroniser._take_chunk, ("if job.bases[0] != ZERO_TIMESTAMP:", "if False:"))


@mutant(
    "what was damaged stays out of use",
    DAMAGE,
    f"{STORE}::test_an_object_once_damaged_stays_out_of_use_and_others_do_not",
)
def damage_is_forgotten() -> None:
    """After a restart a replica shows again what it can read of a damaged object, older than it was."""
    rewrite(v.VersionStore._damage, ("self._unsaid.append(obj)", "pass"))


@mutant("damage stays with its object", DAMAGE, f"{DAMAGED}::test_what_follows_for_a_damaged_sibling_harms_nobody")
def damaged_siblings_are_in_the_way() -> None:
    """An update ends halfway because of a sibling that it does not touch."""
    rewrite(a.history_of_sibling, ("return ZERO_HISTORY", "raise"))


@mutant("copies stand for what they copied", FORMATS, f"{RELEASED}::test_a_replica_has_what_it_had")
def released_copies_stand_for_nothing() -> None:
    """What is held only under a copy's name is not found under that of the version copied."""
    rewrite(o._stand_ins, ("if not record.starts_segment:", "if False:"))
