"""A broken cache of histories."""

from qunfs.protocol.client import history_cache
from qunfs.protocol.client.history_cache import HistoryCache
from tests.mutants.client._patches import with_arguments
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace

CACHE = "docs/internals/protocol.md, what a MAC binds"

RULES = "tests/protocol/client/test_state_machine.py"


@mutant("a history with a bad MAC is forgotten", CACHE, f"{RULES}::test_a_history_with_a_bad_mac_is_forgotten")
def bad_macs_are_kept() -> None:
    """A liar locks a bad vector in behind "unchanged" replies."""
    replace(HistoryCache.forget, lambda self, obj, server: setattr(self, "changes", self.changes + 1))


@mutant(
    "a history without MACs is asked for again",
    "docs/internals/protocol.md, the query rule",
    f"{RULES}::test_what_a_client_says_that_it_holds",
)
def claims_without_macs() -> None:
    """A client says that it holds a history whose MACs it lacks, and never gets them."""
    with_arguments(history_cache.to_claim, want_auth=False)


@mutant(
    "a later reply takes the place of an earlier",
    "paper 3.5, cached object history sets",
    f"{RULES}::test_what_a_client_says_that_it_holds",
)
def old_histories_stay() -> None:
    """A server is in two histories at once."""
    with_arguments(history_cache._without, servers=0)
