"""Broken rules of read leases."""

from qunfs.client.delegation.caching_client import CachingClient
from qunfs.protocol.client import query_attempts
from qunfs.protocol.client import read_leases as held
from qunfs.protocol.client.read_leases import HeldLeases
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.quorum import ThresholdQuorums
from qunfs.protocol.model.read_leases import HONOURED_S, permissions_id
from qunfs.protocol.replica import permission_leases
from qunfs.protocol.replica.admission import running_since
from qunfs.protocol.replica.delegation_checks import writing_back
from qunfs.protocol.replica.read_leases import GrantedLeases, _backdated, _exceed_shared_burst, _Reader
from qunfs.protocol.replica.replica_rebuild import Rebuild
from qunfs.protocol.replica.startup import Startup
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

RULES = "docs/internals/leases.md, rules"
PERMISSIONS = "docs/internals/leases.md, permissions"
REPLICA = "qunfs/protocol/replica/read_leases.py"
TESTS = "tests/protocol/test_read_leases.py::test_"
QUEUED = "tests/client/delegation/test_read_leases.py::test_"
CROSSING = f"{TESTS}a_grant_that_crosses_an_own_update_does_not_outlive_it"


@mutant("only quiet objects are leased", RULES, f"{TESTS}an_object_that_has_just_changed_is_not_leased")
def busy_objects_are_leased() -> None:
    """Every update waits for a recall."""
    returns(GrantedLeases._is_quiet, True)


@mutant("a reader's own changes do not count", RULES, f"{TESTS}the_only_writer_leases_what_it_has_just_changed")
def own_changes_prevent_leases() -> None:
    """Each path through a directory that the mount is filling costs a query."""
    wrap(GrantedLeases._last_change_by_others, lambda real, self, obj, origin: real(self, obj, None))


@mutant("terms end", RULES, f"{TESTS}a_term_counts_from_the_renewal_and_not_from_its_reply")
def terms_never_end() -> None:
    """An idle reader misses changes."""
    returns(HeldLeases._in_term, 0b111111)


@mutant("an update recalls leases", RULES, f"{TESTS}an_update_recalls_the_leases_on_its_objects_only")
def updates_recall_nothing() -> None:
    """Readers miss changes."""
    returns(Replica._recall_leases, [], inside=Replica._method)


@mutant("a copy recalls leases", RULES, f"{TESTS}a_repair_recalls_too[copy]")
def copies_recall_nothing() -> None:
    """Readers miss a repaired update."""
    returns(Replica._recall_leases, [], inside=Replica._repair)


@mutant("an adoption recalls leases", RULES, f"{TESTS}a_repair_recalls_too[adopted]")
def adoptions_recall_nothing() -> None:
    """Readers miss an adopted update."""
    returns(Replica._recall_leases, [], inside=Replica._adopt)


@mutant(
    "a change waits for its recalls", RULES, f"{TESTS}a_reader_that_is_cut_off_delays_one_update_until_its_term_is_over"
)
def recalls_are_not_awaited() -> None:
    """A reader that is cut off misses changes."""
    wrap(GrantedLeases.recall, lambda real, *given: real(*given)[:0])


@mutant(
    "recalls between terms are delivered",
    RULES,
    f"{TESTS}an_idle_reader_costs_nothing_and_revalidates_all_in_one_round_trip",
)
def idle_readers_hear_of_no_recall() -> None:
    """A new term revives old leases."""
    wrap(GrantedLeases._recall, lambda real, self, reader, *rest: real(self, reader, *rest) or reader.unsent.clear())


@mutant("a gap ends leases", RULES, f"{TESTS}a_lost_recall_ends_the_leases")
def gaps_are_ignored() -> None:
    """A lost recall goes unnoticed."""
    returns(HeldLeases.end, None)


@mutant("old notices are ignored", RULES, f"{TESTS}a_repeated_grant_is_ignored")
def old_notices_count() -> None:
    """A late grant undoes a recall."""
    wrap(HeldLeases._is_in_sequence, lambda real, *given: real(*given) or True)


@mutant("leases end with their connection", RULES, f"{TESTS}a_new_connection_has_none_of_the_old_leases")
def leases_survive_reconnects() -> None:
    """A new term covers leases that nobody recalls."""
    returns(HeldLeases.disconnected, None)


@mutant("leases end with their incarnation", RULES, f"{TESTS}a_new_incarnation_ends_the_leases_of_the_old_one")
def predecessors_still_lease() -> None:
    """A replaced server counts beside its successor."""
    returns(HeldLeases.end, None, inside=Client._reset_for_new_incarnations)


@mutant("a repairable set must lease", RULES, f"{TESTS}a_liar_and_a_server_that_misses_the_update_keep_no_lease_alive")
def few_leases_suffice() -> None:
    """A liar keeps a lease alive."""
    replace(ThresholdQuorums.contains_repairable, ThresholdQuorums.exceeds_malevolent, inside=HeldLeases._is_leased)


@mutant("a quorum must give terms", RULES, f"{TESTS}leases_need_terms_from_a_quorum")
def few_terms_suffice() -> None:
    """A reader need not hear of a new incarnation."""
    returns(ThresholdQuorums.contains_quorum, True, inside=HeldLeases.current)


@mutant("a writer gives up its lease", RULES, f"{TESTS}an_own_update_returns_the_lease_without_a_recall")
def writers_keep_their_leases() -> None:
    """A mount misses its own change."""
    returns(HeldLeases.changing, None)


@mutant("a writer ignores earlier grants", RULES, f"{CROSSING}[False]")
def earlier_grants_count() -> None:
    """A grant in transit outlives the update."""
    returns(HeldLeases._is_returned, False)


@mutant("a writer's later lease is recalled", RULES, f"{CROSSING}[True]")
def writers_are_never_recalled() -> None:
    """A delayed update ends a lease silently."""
    replace(GrantedLeases._has_returned, lambda self, reader, origin, request: reader.origin == origin)


@mutant("a restart waits out terms", RULES, f"{TESTS}restarted_servers_wait_out_the_terms_that_they_forgot")
def restarts_forget_terms() -> None:
    """A reader misses a change just after a restart."""
    returns(GrantedLeases.wait_out_unknown, None)


@mutant("a rebuild waits out terms", RULES, f"{TESTS}a_successor_rebuilds_nothing_while_its_predecessor_s_terms_run")
def rebuilds_forget_terms() -> None:
    """A successor completes an update that its predecessor held up."""
    returns(Startup._are_leases_over, True)
    returns(Rebuild._is_leased, False)


@mutant("a closed connection keeps its term", RULES, f"{TESTS}a_closed_connection_keeps_its_term_and_is_then_forgotten")
def closing_ends_the_term() -> None:
    """A reader that has not noticed misses changes."""

    def disconnected(leases: GrantedLeases, origin: object) -> None:
        if origin in leases._readers:
            leases._readers[origin].until = 0.0

    replace(GrantedLeases.disconnected, disconnected)


@mutant("no caching under others' write-back", RULES, f"{QUEUED}nothing_is_cached_that_another_mount_may_write_back")
def write_back_marks_are_ignored() -> None:
    """A reader misses queued updates."""
    returns(query_attempts._may_be_queued, False)


@mutant("no lease beside own queued updates", RULES, f"{QUEUED}a_mount_s_queued_update_hides_its_own_lease")
def own_queue_is_ignored() -> None:
    """A mount misses its queued update."""
    replace(CachingClient.read_lease, Client.read_lease)


@mutant("new permissions are recalled", PERMISSIONS, f"{TESTS}a_lease_on_permissions_lasts_until_they_change[writer]")
def permissions_are_never_recalled() -> None:
    """Paths lead through a directory that has been closed."""
    returns(permission_leases.keeps_permissions, True)


@mutant("other changes recall no permissions", PERMISSIONS, f"{TESTS}a_lease_on_permissions_lasts_until_they_change")
def permissions_are_always_recalled() -> None:
    """Each path through a busy directory costs a query."""
    returns(permission_leases.keeps_permissions, False)


@mutant(
    "write-back ends leases on permissions",
    PERMISSIONS,
    f"{QUEUED}a_write_back_lease_on_a_directory_ends_the_lease_on_its_permissions",
)
def leased_permissions_ignore_write_back() -> None:
    """A reader misses a queued chmod."""
    returns(writing_back, b"", inside=permission_leases._promised)


@mutant(
    "no leased permissions beside own queued updates",
    PERMISSIONS,
    f"{QUEUED}a_mount_s_queued_update_hides_its_own_lease_on_permissions",
)
def leased_permissions_ignore_the_own_queue() -> None:
    """A mount misses its queued chmod."""
    returns(permissions_id, 0, inside=CachingClient.read_lease)


@mutant("answers are cached for each user", REPLICA, f"{TESTS}an_answer_serves_only_its_own_user")
def users_share_answers() -> None:
    """One user reads what only another may."""
    wrap(held._key_of, lambda real, call: real(call)[:2])


@mutant("new rights end leases", REPLICA, f"{TESTS}leases_end_with_the_rights[narrowed]")
def leases_outlast_rights() -> None:
    """A client goes on reading what it no longer may."""
    returns(GrantedLeases._recall, None, inside=GrantedLeases.renew)


@mutant("a client's delays are limited", REPLICA, f"{TESTS}a_hoarder_gets_its_share_of_a_fifth_at_each_replica[9-256]")
def only_connections_have_budgets() -> None:
    """Many connections stall all writers."""
    replace(_Reader.allowed_term_s, lambda self, now: HONOURED_S * (self.owed_s < 0.1))


@mutant("the budget covers each term", REPLICA, f"{TESTS}a_hoarder_cannot_overdraw_its_burst")
def terms_overdraw_the_budget() -> None:
    """A hoarder takes one more term at each replica."""
    replace(_Reader.allowed_term_s, lambda self, now: HONOURED_S * (self.shared.left_s(now) > 0))


@mutant("a reader is told of a shorter term", REPLICA, f"{TESTS}a_shortened_term_ends_first_at_the_reader")
def short_terms_look_whole() -> None:
    """A reader relies on a term that the replicas no longer respect."""
    replace(_backdated, lambda sent_at, _: sent_at)


@mutant(
    "a connection's delays are limited",
    REPLICA,
    f"{TESTS}a_far_mount_that_keeps_leasing_leaves_budget_for_others_with_its_keys",
)
def only_clients_have_budgets() -> None:
    """One far mount uses up the budget of all."""
    replace(_Reader.allowed_term_s, lambda self, now: min(HONOURED_S, self.shared.left_s(now)))


@mutant(
    "connections divide one share", REPLICA, f"{TESTS}all_readers_together_get_a_tenth_however_often_they_lease[20]"
)
def each_connection_has_a_share() -> None:
    """Far readers add up against a writer."""

    def repay(real, self, now):
        real(self, now)
        for reader in self._owing:
            reader.sharers = 1

    wrap(GrantedLeases._repay, repay)


@mutant(
    "a second delay takes all leases",
    REPLICA,
    f"{TESTS}a_reader_beside_a_slow_steady_writer_has_leases_on_what_does_not_change",
    quick=False,
)
def old_leases_stay() -> None:
    """An old listing keeps a reader without terms."""
    returns(_Reader.holds_too_much, False)


@mutant(
    "in debt, the quiet time is longer",
    REPLICA,
    f"{TESTS}a_far_reader_that_follows_a_changing_object_has_leases_on_the_others",
    quick=False,
)
def debtors_lease_what_keeps_changing() -> None:
    """Following a log keeps a far reader without terms."""
    returns(_Reader.quiet_times, 1)


WHOSE = f"{TESTS}whose_debts_cost_a_reader_new_leases"


@mutant("readers share one burst", REPLICA, f"{TESTS}readers_that_keep_listing_share_one_burst", quick=False)
def bursts_add_up() -> None:
    """Readers that keep listing slow down a bulk change."""
    returns(GrantedLeases._find_overdrawn, set())


@mutant("one client cannot spend the shared burst", REPLICA, WHOSE)
def any_debt_spends_the_shared_burst() -> None:
    """A malevolent reader keeps the others from getting leases."""
    replace(_exceed_shared_burst, lambda debts: sum(debts) > 0.1)


@mutant("only those who delay share the burst", REPLICA, WHOSE)
def bystanders_are_liable() -> None:
    """A reader pays for the delays of others."""

    def grant(real, self, origin, query, versions, now):
        self._readers[origin].delayed_at = now
        real(self, origin, query, versions, now)

    wrap(GrantedLeases.grant, grant)


@mutant("the shared burst applies to bulk changes", REPLICA, WHOSE)
def slow_writers_end_leases_too() -> None:
    """Readers beside a slow writer get no leases on what does not change."""

    def grant(real, self, origin, query, versions, now):
        self._last_changes[0] = now
        real(self, origin, query, versions, now)

    wrap(GrantedLeases.grant, grant)


@mutant("a single delay takes one", REPLICA, f"{TESTS}one_change_now_and_then_leaves_a_far_reader_its_other_leases")
def each_recall_takes_all() -> None:
    """A far reader loses its cache at each change."""
    returns(_Reader.holds_too_much, True)


@mutant("a replica's pause is not charged", REPLICA, f"{TESTS}a_pause_of_the_replica_is_not_charged_to_readers[tick]")
def pauses_are_charged_to_readers() -> None:
    """A stall ends read leases for minutes."""
    replace(running_since, lambda last, now: last)


@mutant("a replica's leases are limited", REPLICA, f"{TESTS}a_replica_recalls_old_leases_to_stay_within_its_limits")
def leases_are_unlimited() -> None:
    """A reader fills the replicas' memory."""
    returns(GrantedLeases._has_space, True)
