"""Broken limits on the metadata that confined clients add."""

from qunfs.client.delegation import caching_client
from qunfs.protocol.client import update
from qunfs.protocol.replica import growth_limit, state_machine
from qunfs.protocol.replica.growth_limit import GrowthLimit
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "qunfs/protocol/replica/growth_limit.py"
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
    f"{TESTS}::test_above_two_allowances_only_essential_updates_are_accepted",
)
def growth_is_never_refused() -> None:
    """A client that ignores the notice fills the disk."""
    wrap(GrowthLimit.admits, lambda real, *arguments: real(*arguments) or True)


@mutant(
    "BUSY only above two allowances",
    WHERE,
    f"{TESTS}::test_above_two_allowances_only_essential_updates_are_accepted",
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


@mutant("the first replies are free", WHERE, f"{TESTS}::test_changes_that_add_nothing_cost_nothing")
def all_replies_are_charged() -> None:
    """``chmod -R`` uses up the allowance."""
    growth_limit._FREE_REPLY_BYTES = 0


@mutant("a delegation is free", WHERE, f"{TESTS}::test_changes_that_add_nothing_cost_nothing")
def delegations_are_charged() -> None:
    """A mount with a lease pays for each object that it changes."""
    returns(growth_limit._is_free, False)


@mutant("only the first replies are free", WHERE, f"{TESTS}::test_new_sessions_fill_an_object_only_so_far")
def all_replies_are_free() -> None:
    """New sessions fill each object at no cost."""
    growth_limit._FREE_REPLY_BYTES = 1 << 30


@mutant("essential updates pass", WHERE, f"{TESTS}::test_removals_and_cancellations_are_accepted_at_any_level")
def costly_removals_are_refused() -> None:
    """A removal over NFS is refused for its receipt."""
    replace(growth_limit._is_essential, lambda views, charge: charge <= 0)


@mutant("essential updates are small", WHERE, f"{TESTS}::test_above_two_allowances_only_essential_updates_are_accepted")
def large_updates_are_essential() -> None:
    """Large rows can be rewritten at any level."""
    wrap(growth_limit._is_essential, lambda real, views, charge: real(views, 0))


@mutant("they use no new id", WHERE, f"{TESTS}::test_above_two_allowances_only_essential_updates_are_accepted")
def new_ids_are_essential() -> None:
    """Lease objects can be created at any level."""
    returns(growth_limit._is_new, False)


@mutant("no-ops pass", WHERE, f"{TESTS}::test_removals_and_cancellations_are_accepted_at_any_level")
def cancellations_are_refused() -> None:
    """A refused update of a new object can never be cancelled."""
    state_machine.VOID = ""


@mutant(
    "a lowered allowance cuts the level", WHERE, f"{TESTS}::test_a_lowered_allowance_leaves_room_for_queued_updates"
)
def levels_outlast_their_allowance() -> None:
    """A write-back queue is stuck for weeks."""
    growth_limit._LOWERED_LEVEL = 1e9


@mutant("an admin's removals count", WHERE, f"{TESTS}::test_an_admins_removal_is_refunded_to_the_volume")
def only_confined_clients_earn_refunds() -> None:
    """A volume that an admin has emptied stays full."""
    returns(GrowthLimit.refund, None)


@mutant("clients share the account", WHERE, f"{TESTS}::test_the_clients_of_a_volume_share_its_account")
def a_second_client_has_no_account() -> None:
    """Only one of a volume's clients hears that it is full."""
    wrap(GrowthLimit._account_of, lambda real, limit, client: real(limit, client) if client == 3 else None)


@mutant("earlier accounts count", WHERE, f"{TESTS}::test_the_accounts_of_an_earlier_release_are_added_up")
def an_upgrade_empties_the_bucket() -> None:
    """The clients' stored accounts are ignored."""
    growth_limit._CLIENT_NOTE = b"none %d"


@mutant(
    "a refusal ends the update",
    WHERE,
    f"{TESTS}::test_one_refusal_ends_an_update_if_no_quorum_is_left",
    f"{TESTS}::test_a_refused_update_ends_with_its_true_outcome",
)
def refused_updates_are_retried() -> None:
    """An append waits until the bucket has drained."""
    returns(update._exceeds_allowance, False)


@mutant("one liar ends no update", WHERE, f"{TESTS}::test_one_refusal_ends_an_update_if_no_quorum_is_left")
def one_refusal_ends_an_update() -> None:
    """A liar makes removals fail."""
    replace(update._exceeds_allowance, lambda context, phase: bool(phase.update_replies()))
