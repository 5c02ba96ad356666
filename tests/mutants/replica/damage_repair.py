"""Broken rules for the repair of damaged objects."""

from qunfs.protocol.client.query_round import QueryRound
from qunfs.protocol.model.operation import Code
from qunfs.protocol.replica import rebuild_rule, replica_rebuild, startup
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.replica_rebuild import Rebuild
from qunfs.protocol.replica.restore_rule import Restoration
from qunfs.protocol.replica.sibling_records import SiblingRecords
from qunfs.protocol.replica.startup import Startup
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.store.versions import VersionStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

RULE = "docs/internals/lost-data.md, repairing damaged objects"
REBUILDING = "docs/internals/lost-data.md, rebuilding"
RESTORING = "docs/internals/lost-data.md, restoring a replica's own state"
RESTORED = "tests/protocol/replica/test_restore_rule.py::test_"
DAMAGE = "server/damaged_rows.py"
TESTS = "tests/protocol/adversaries/test_damage_repair.py"
FORGOTTEN = f"{TESTS}::test_a_forgotten_acceptance_counts_no_longer"
SET_BACK = f"{TESTS}::test_repairs_go_on_after_all_clocks_were_set_back"
UNFINISHED = f"{TESTS}::test_an_update_that_no_quorum_can_finish_holds_up_no_repair"


@mutant("a repair begins a new incarnation", RULE, FORGOTTEN)
def repair_keeps_the_incarnation() -> None:
    """A forgotten acceptance completes a quorum."""
    wrap(Startup._announce, lambda real, self, number: real(self, self._incarnation.number), inside=Startup.repair)


@mutant("a repair forgets cached answers", RULE, FORGOTTEN)
def repair_keeps_answers() -> None:
    """A replica acknowledges a record that it does not hold."""

    def keep(real, self, now, wall_ns):
        answers = self._answers
        sends = real(self, now, wall_ns)
        self._answers = answers
        return sends

    wrap(Replica._repair_damage, keep)


@mutant("a repair needs a quorum of others", RULE, f"{TESTS}::test_a_lone_server_erases_nothing")
def repair_without_peers() -> None:
    """The only server begins a repair that can never end."""
    returns(Startup._may_repair, True)


@mutant(
    "rows stay until peers can supply them",
    RULE,
    f"{TESTS}::test_rows_that_no_peer_can_supply_stay_and_hold_up_no_other_repair",
)
def repair_erases_at_once() -> None:
    """The last intact rows are erased."""
    wrap(Rebuild._erase, lambda real, self, objects: real(self, list(self.given_up)))


@mutant("a repair checks the clock", RULE, f"{TESTS}::test_a_repair_waits_for_a_wrong_clock_to_be_corrected")
def repair_trusts_the_clock() -> None:
    """One bad row takes a server with a wrong clock out of service."""
    returns(startup._would_confirm, True)


@mutant("a corrected clock stops no repair", RULE, SET_BACK)
def repair_waits_for_the_wrong_date() -> None:
    """A server repairs nothing until the date that the clocks once showed."""
    returns(Startup._has_served_a_step, False)


@mutant("a repair waits until peers accept the next number", RULE, SET_BACK)
def repair_takes_the_next_number_at_once() -> None:
    """One bad row takes a server out of service for ten seconds."""
    returns(Startup._has_served_a_step, True)


@mutant("a repair is no rebuild", RULE, f"{TESTS}::test_a_store_remembers_when_it_was_empty_and_its_repairs")
def repair_passes_for_a_rebuild() -> None:
    """The repair of one row ends a proof against the server."""
    returns(Startup._record_kept_data, None)


@mutant("a repair skips tombstones", RULE, f"{TESTS}::test_the_search_skips_tombstones_and_reports_its_progress")
def repair_reads_tombstones() -> None:
    """A repair takes longer with each file that was ever removed."""
    wrap(VersionStore.unreaped_histories, lambda _real, self, after, most: self.histories(after, most))


@mutant("a waiting server reports what it lacks", RULE, f"{TESTS}::test_an_object_that_two_servers_lack_is_repaired")
def repair_waits_for_the_empty() -> None:
    """An empty server and a damaged one wait for each other."""
    wrap(Startup.lacking, lambda real, self, among=(): None if self.lacks_data else real(self, among))


@mutant(
    "a successor does not wait for repairs",
    RULE,
    f"{TESTS}::test_a_successor_rebuilds_the_rest_beside_an_object_that_is_beyond_repair",
)
def repair_holds_up_successors() -> None:
    """One lost object keeps a server empty for good."""
    wrap(Startup._reporting, lambda real, self, test: real(self, startup._is_whole), inside=Startup._can_be_rebuilt)


@mutant("repairs begin few incarnations", RULE, f"{TESTS}::test_a_failing_disk_begins_few_incarnations")
def repair_without_pause() -> None:
    """A failing disk keeps all clients asking again."""
    wrap(Startup._may_repair, lambda real, self, wall_ns: real(self, 2 * wall_ns))


@mutant(
    "a repair keeps the other objects in service",
    RULE,
    f"{TESTS}::test_other_objects_are_served_while_a_repair_waits_across_a_crash",
)
def repair_stops_the_server() -> None:
    """One bad row and one stopped server halt the cluster."""

    def as_if_empty(real, self):
        was_whole = self._was_whole
        self._was_whole = False
        real(self)
        self._was_whole = was_whole

    wrap(Startup._finish_announcing, as_if_empty)


@mutant("a repair respects the siblings' records", RULE, f"{TESTS}::test_a_record_on_a_kept_sibling_is_not_forgotten")
def repair_ignores_siblings() -> None:
    """An update wins on one object and loses on another."""
    returns(SiblingRecords.allow, True)


@mutant("a repair recalls read leases", RULE, f"{TESTS}::test_a_repair_waits_for_read_leases")
def repair_ignores_leases() -> None:
    """A rebuilt version completes a quorum while a reader still uses the old one."""
    returns(Rebuild._is_leased, False)


@mutant("a repair ignores heads that it never accepted", RESTORING, UNFINISHED)
def repair_needs_every_head() -> None:
    """Two servers and a client wait for each other."""
    returns(Restoration._has_missed, False)


@mutant("a replica restores its own record", RESTORING, UNFINISHED)
def repair_needs_a_proven_head() -> None:
    """Two servers and a client wait for each other."""
    returns(SiblingRecords.held, None)


@mutant(
    "a dropped record is not restored",
    RESTORING,
    f"{TESTS}::test_a_record_that_the_sibling_drops_meanwhile_is_not_restored",
)
def restoring_revives_a_loser() -> None:
    """An update wins on one object and loses on another."""
    returns(Rebuild._has_dropped_own, False)


@mutant("the peers' histories come first", RESTORING, f"{TESTS}::test_a_finished_update_is_repaired_without_a_barrier")
def restoring_comes_first() -> None:
    """Each repair leaves a barrier."""
    replica_rebuild._RESTORES_EVERY = 1


@mutant("replies are judged once", RESTORING, f"{TESTS}::test_replies_from_before_a_sibling_moved_on_are_not_used")
def restoring_reuses_replies() -> None:
    """A replica forgets a record that was established after its peers had replied."""
    wrap(Rebuild._plan_restoration, lambda real, self, obj, *more: real(self, obj, *more) and obj in self._restored)


@mutant("restoring forgets no version", RESTORING, f"{RESTORED}a_version_that_may_be_established_is_not_forgotten")
def restoring_forgets_versions() -> None:
    """An established update loses a holder."""
    returns(Restoration._may_forget, False)


@mutant("restoring forgets no promise", RESTORING, f"{RESTORED}the_barrier_is_after_every_promise")
def restoring_forgets_barriers() -> None:
    """A replica accepts what it has promised to refuse."""
    wrap(Restoration._barrier, lambda real, self, least, head: real(self, head.lt, head))


@mutant("no liar times a restored barrier", RESTORING, f"{RESTORED}a_liar_cannot_choose_the_time_of_the_barrier")
def restoring_takes_any_time() -> None:
    """All others refuse a correct replica's history."""
    returns(Restoration._is_reached, True)


@mutant("a restored base is established", RESTORING, f"{RESTORED}a_liar_cannot_choose_the_base")
def restoring_takes_any_base() -> None:
    """A liar and a correct replica prove a version that has lost."""
    returns(Restoration._is_established, True)


@mutant("a restored base is no peer's renewal", RESTORING, f"{RESTORED}a_renewal_that_may_have_lost_gains_no_holder")
def restoring_takes_renewals() -> None:
    """A copy that has lost passes for the latest record."""
    returns(Restoration._is_original, True)


@mutant(
    "servers that lack an object complete a quorum",
    REBUILDING,
    f"{TESTS}::test_an_object_that_two_servers_lack_is_repaired",
)
def repair_needs_a_quorum_of_histories() -> None:
    """One bad row keeps a new disk from ever being whole."""
    wrap(rebuild_rule.least_time_without, lambda real, quorums, histories, lacking: real(quorums, histories, []))


@mutant(
    "servers that lack an object may have reached any time",
    REBUILDING,
    f"{TESTS}::test_servers_that_lack_an_object_may_have_accepted_anything",
)
def repair_takes_lacking_for_old() -> None:
    """An established update is lost."""
    replace(rebuild_rule.least_time_without, lambda quorums, histories, _: rebuild_rule.least_time(quorums, histories))


@mutant("damage fails one query only", DAMAGE, f"{TESTS}::test_a_batch_of_queries_survives_damage_on_two_servers")
def damage_fails_the_batch() -> None:
    """A directory with two damaged entries cannot be listed."""

    def all_or_none(real, self, items, *args):
        for item in items:
            self.store.history(item.objects[0])
        return real(self, items, *args)

    wrap(Reader.answer, all_or_none)


@mutant(
    "a batch's first query is never put off", DAMAGE, f"{TESTS}::test_a_batch_of_damaged_objects_still_gets_its_repairs"
)
def damage_passes_for_a_full_reply() -> None:
    """A client repeats a query for ever."""

    def put_off(real, self, index, item, place):
        real(self, index, item, place)
        item.put_off = any(one.reply.results[index].code is Code.LATER for one in self.alike)

    wrap(QueryRound._settle, put_off)
