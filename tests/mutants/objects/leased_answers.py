"""Lookups that conclude too much from answers under a read lease."""

from qunfs.client.vfs import leased_answers
from qunfs.fuse_client import directories, name_lookup
from qunfs.nfs.attributes import AttributeProcedures
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/file-layer.md, reading"
NAMES = "docs/internals/file-layer.md, names that the kernel has cached"
LOOKUPS = "tests/fuse_client/test_name_lookup.py::test_"
TESTS = "tests/client/vfs/test_leased_answers.py::test_"


async def _always(*_) -> bool:
    return True


@mutant("only a gapless listing proves absence", WHERE, f"{TESTS}only_pages_without_a_gap_prove_a_name_absent")
def leased_listings_may_have_gaps() -> None:
    """After a seekdir, an open misses a file that exists."""
    returns(leased_answers.UserView._is_listed_to, True)


@mutant("leased names need search permission", WHERE, f"{TESTS}a_listing_answers_no_lookup_without_search_permission")
def leased_listings_need_no_search_permission() -> None:
    """A user who may only list a directory gets other results than EACCES from lookups."""
    returns(leased_answers._is_searchable_by_all, True)


@mutant("leased names serve one user", WHERE, f"{TESTS}answers_serve_only_the_same_credentials")
def leased_names_serve_every_user() -> None:
    """A user finds names in another's private directory."""
    wrap(leased_answers.view_of, lambda real, obj, cached, _: real(obj, cached, next(iter(cached.answers))[2]))


@mutant("a path needs current permissions", NAMES, f"{LOOKUPS}a_path_notices_a_chmod_at_once")
def leased_names_take_any_cached_mode() -> None:
    """After another mount has closed a directory, paths lead through it for a second."""
    replace(AttributeProcedures.has_permissions, _always, inside=name_lookup.NameLookup._from_parent)


@mutant("a listing needs current permissions", NAMES, f"{LOOKUPS}a_listing_loses_its_search_permission_at_once")
def listings_keep_their_permissions() -> None:
    """After another mount has closed a directory, a program that lists it still finds its entries."""
    replace(AttributeProcedures.has_permissions, _always, inside=directories.Directories.leased_entry)


@mutant(
    "a stat passes by no cached times", NAMES, f"{LOOKUPS}a_stat_that_passes_a_busy_directory_gets_its_current_times"
)
def any_call_passes_by_cached_attributes() -> None:
    """A stat of ``DIR/.`` misses the latest change."""
    returns(directories.Directories.opened_by, True, inside=name_lookup.NameLookup._from_parent)


@mutant("a stat gets current attributes", NAMES, f"{LOOKUPS}a_stat_of_a_busy_directory_is_current")
def last_names_take_recent_attributes() -> None:
    """A stat misses the latest change of a directory."""
    returns(name_lookup.is_of_inner_name, True)


@mutant(
    "an unlink takes only its last name from the cache",
    NAMES,
    "tests/fuse_client/test_dentry_cache.py::test_a_removed_name_has_no_file_type",
)
def unlinks_take_any_name_from_the_cache() -> None:
    """Removing ``x/f`` fails with ENOTDIR because ``x`` used to be a file."""
    returns(name_lookup.is_of_last_name, True)
