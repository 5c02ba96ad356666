"""Broken queries: what makes an answer count."""

from qunfs.protocol.model import history as hi
from tests.mutants.mutant import mutant, rewrite

QUERIES = "docs/protocol.md, the query rule"
SNAPSHOTS = "docs/protocol.md, snapshots"

ANSWERING = "tests/protocol/test_answering.py"
QUERYING = "tests/protocol/test_querying.py"
RULES = "tests/protocol/test_rules_queries.py"


@mutant("renewals are no later versions", QUERIES, f"{RULES}::test_a_renewal_is_no_later_version")
def renewals_are_later_versions() -> None:
    """Copies of the newest version keep a query of it waiting."""
    rewrite(hi.ObjectHistorySet.holders, ("segment = record.segment", "segment = record.lt, record.whole, record.bot"))


@mutant("bot counts like a base", QUERIES, f"{RULES}::test_a_server_that_has_missed_the_base_still_says_that_it_is_one")
def only_bases_hide_versions() -> None:
    """Who has let go of an established version for what descends from a later one does not count."""
    rewrite(hi.ReplicaHistory.floor, ("max(self.base.src, self.head.bottom(obj))", "self.base.src"))
