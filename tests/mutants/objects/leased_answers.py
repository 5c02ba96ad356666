"""Lookups that conclude too much from answers under a read lease."""

from qunfs.client.vfs import leased_answers
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "docs/internals/file-layer.md, reading"
TESTS = "tests/client/vfs/test_leased_answers.py::test_"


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
