"""Broken limits on the metadata that confined clients add."""

from qunfs.delegation import caching_client
from qunfs.protocol.replica import growth_limit
from qunfs.protocol.replica.growth_limit import GrowthLimit
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "docs/internals/sharing.md, growth"
TESTS = "tests/protocol/adversaries/test_growth_limit.py"


@mutant("the daily allowance", WHERE, f"{TESTS}::test_the_allowance_follows_the_quota")
def allowance_ignores_the_quota() -> None:
    """Every client has the largest allowance."""
    returns(growth_limit.daily_allowance, growth_limit.ALLOWANCE_WITHOUT_QUOTA)


@mutant(
    "a notice above one allowance",
    WHERE,
    f"{TESTS}::test_only_the_client_above_its_allowance_hears_that_the_disk_is_full",
)
def growth_is_not_announced() -> None:
    """A correct client gets no ENOSPC, and later hangs."""
    returns(GrowthLimit._classify, None)


@mutant(
    "a notice for that client alone",
    WHERE,
    f"{TESTS}::test_only_the_client_above_its_allowance_hears_that_the_disk_is_full",
)
def growth_is_announced_to_all() -> None:
    """One client's growth gives all clients ENOSPC."""
    wrap(Replica.notice, lambda real, replica, client: real(replica, min(replica.growth.exhausted, default=client)))


@mutant(
    "BUSY above two allowances",
    WHERE,
    f"{TESTS}::test_above_two_allowances_only_updates_that_cost_nothing_are_accepted",
)
def growth_is_never_refused() -> None:
    """A client that ignores the notice fills the disk."""
    wrap(GrowthLimit.admits, lambda real, *arguments: real(*arguments) or True)


@mutant(
    "BUSY only above two allowances",
    WHERE,
    f"{TESTS}::test_above_two_allowances_only_updates_that_cost_nothing_are_accepted",
)
def growth_has_no_reserve() -> None:
    """Queued updates are refused as soon as the notice is sent."""
    wrap(GrowthLimit._allowance, lambda real, *arguments: real(*arguments) // 2, inside=GrowthLimit.admits)


@mutant("the bucket drains", WHERE, f"{TESTS}::test_the_bucket_drains_by_one_allowance_a_day_and_saves_nothing_up")
def growth_never_drains() -> None:
    """The allowance is given only once."""
    returns(GrowthLimit._allowance, 0, inside=GrowthLimit._drained)


@mutant("accounts are stored", WHERE, f"{TESTS}::test_the_account_survives_a_restart")
def growth_is_forgotten() -> None:
    """A restart empties the bucket."""
    wrap(growth_limit._Account.__init__, lambda real, account, note: real(account, b""))


@mutant("refunds wait", WHERE, f"{TESTS}::test_a_refund_comes_once_when_another_update_builds_on_the_removal")
def refunds_come_at_once() -> None:
    """A removal that never takes effect is refunded."""

    def admits(real, limit, client, record, own, views, wall_ns):
        is_admitted = real(limit, client, record, own, views, wall_ns)
        limit._charge(*limit._pending.pop(record.lt, (client, 0, 0)), wall_ns)
        return is_admitted

    wrap(GrowthLimit.admits, admits)


@mutant("large rows count half", WHERE, f"{TESTS}::test_large_rows_are_refunded_by_half")
def large_rows_are_refunded_in_full() -> None:
    """Old versions of large rows are free."""
    wrap(growth_limit.cost_of, lambda real, own, views: (real(own, views)[1],) * 2)


@mutant(
    "no refund without a charge", WHERE, f"{TESTS}::test_a_replica_refunds_nothing_for_rows_that_it_has_only_fetched"
)
def fetched_rows_are_refunded() -> None:
    """A client empties its bucket at each replica in turn."""
    returns(GrowthLimit.fetched, None)


@mutant("all rows count", WHERE, f"{TESTS}::test_claims_and_cached_replies_count")
def reserved_rows_are_free() -> None:
    """Lock claims and cached replies cost nothing."""

    def visible(view):
        changes = view.settle()
        kept = [one for at, one in enumerate(changes) if changes[at - at % 3][0]]
        return Altered(view, settle=lambda: kept)

    wrap(growth_limit.cost_of, lambda real, own, views: real(own, {obj: visible(views[obj]) for obj in views}))


@mutant("removed objects are refunded", WHERE, f"{TESTS}::test_temporary_files_cost_little_but_not_nothing")
def removed_objects_keep_their_charge() -> None:
    """Temporary files cost almost as much as lasting ones."""

    def unmarked(views):
        return {obj: Altered(view, writes={}) for obj, view in views.items()}

    wrap(growth_limit.cost_of, lambda real, own, views: real(own, unmarked(views)))


@mutant("first records count", WHERE, f"{TESTS}::test_an_id_counts_even_if_it_stays_empty")
def empty_ids_are_free() -> None:
    """The history of a new object costs nothing."""
    wrap(growth_limit.cost_of, lambda real, own, views: real([], views))


@mutant("only confined clients are limited", WHERE, f"{TESTS}::test_an_unconfined_client_with_a_quota_has_no_limit")
def quotas_limit_everyones_growth() -> None:
    """An unconfined client with a quota gets ENOSPC."""
    replace(GrowthLimit._is_confined, lambda limit, client: limit._rights[client].quota_bytes is not None)


@mutant("large updates are not queued", WHERE, f"{TESTS}::test_large_updates_in_a_volume_are_not_queued")
def large_updates_are_queued_in_volumes() -> None:
    """A full queue exceeds the second allowance."""
    returns(caching_client._is_large_in_volume, False)
