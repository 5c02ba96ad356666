"""Upkeep that litter stops, that blames the wrong client, or that lets a collected commit come back."""

from collections import Counter

from qunfs.maintenance.scan import histories, lagging, object_lists, walk
from qunfs.maintenance.scan.abandoned_records import AbandonedRecords
from qunfs.maintenance.scan.object_lists import ObjectListComparison
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.objects.ids import is_file
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.operation import NO_ARGUMENT
from qunfs.protocol.replica import full_disk
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, wrap

LISTS = "qunfs/maintenance/scan/object_lists.py"
REST = "qunfs/maintenance/upkeep/reference_scan.py"
BLAME = "qunfs/maintenance/scan/abandoned_records.py"
OBJECT_LISTS = "tests/maintenance/scan/test_object_lists.py::test_"
ABANDONED_RECORDS = "tests/maintenance/scan/test_abandoned_records.py::test_"
REVIVAL = "tests/maintenance/upkeep/test_revival.py::test_"


@mutant("lists go at the pace of a quorum", LISTS, f"{OBJECT_LISTS}a_list_that_goes_on_for_ever_costs_two_pages_a_step")
def every_list_is_read_to_its_end() -> None:
    """A liar's has none."""
    replace(ObjectListComparison._end_of_step, lambda _, streams: min(stream.end_of_page for stream in streams))


@mutant("a quorum lists each id", LISTS, f"{OBJECT_LISTS}what_one_replica_does_not_list_is_there")
def the_shortest_list_sets_the_pace() -> None:
    """A liar with an empty list has the others skipped."""
    replace(ObjectListComparison._end_of_step, lambda _, streams: max(stream.end_of_page for stream in streams))


@mutant("lists are read two pages ahead", LISTS, f"{OBJECT_LISTS}lists_of_what_quorums_hold_are_not_skipped")
def lists_are_read_one_page_ahead() -> None:
    """Healthy replicas are skipped."""

    async def fill(stream) -> None:
        if len(stream._ahead) < object_lists._PAGE and stream.reach < object_lists._END:
            await stream._fetch()

    replace(object_lists._ObjectListReader.fill, fill)


@mutant(
    "late replicas are asked again",
    LISTS,
    f"{OBJECT_LISTS}a_replica_that_was_late_once_frees_the_census_from_an_endless_list",
)
def late_lists_are_given_up() -> None:
    """One delay makes a liar's list necessary."""

    def stop(real, stream, why: str) -> None:
        real(stream, why)
        stream._again_at = float("inf")

    wrap(object_lists._ObjectListReader.stop, stop)


@mutant(
    "late replicas come back", LISTS, f"{ABANDONED_RECORDS}replicas_that_were_late_once_are_asked_again_after_the_lists"
)
def late_once_is_left_out() -> None:
    """Two delays make gc rewrite every object."""

    async def fill(real, self, streams) -> None:
        earlier = self.failures
        await real(self, streams)
        self.failures |= earlier

    wrap(ObjectListComparison._fill, fill)


@mutant(
    "fsck waits for slow replicas", REST, f"{ABANDONED_RECORDS}fsck_waits_for_a_slow_replica_to_say_that_it_is_behind"
)
def slow_replicas_are_not_behind() -> None:
    """They pass for being up to date."""
    wrap(histories.histories_of, lambda real, *arguments, patient=False: real(*arguments))


@mutant("failed creations are no litter", BLAME, f"{ABANDONED_RECORDS}creations_that_fail_within_a_group_are_no_litter")
def empty_versions_are_litter() -> None:
    """Clients are blamed for names that exist."""

    def listed(real, self, obj, listings, heard) -> None:
        real(self, obj, {s: one._replace(lt=one.lt._replace(time=1)) for s, one in listings.items()}, heard)

    def weigh(real, self, obj, listings, heard) -> bool:
        self.abandoned_records.listed(obj, listings, heard)
        return real(self, obj, listings, heard)

    wrap(AbandonedRecords.listed, listed)
    wrap(ObjectListComparison._weigh, weigh)


@mutant("an update settles", REST, f"{ABANDONED_RECORDS}rival_updates_of_an_unused_id_do_not_hold_up_a_rebuild")
def reading_settles() -> None:
    """A learner waits for ever."""

    async def read(core, obj: int) -> None:
        await core.query(Call("counter.fetch", ((obj, "counter"),), NO_ARGUMENT, SUPERUSER))

    replace(lagging.settle, read)


@mutant("any type is settled", REST, f"{ABANDONED_RECORDS}an_object_of_a_wrong_type_is_settled_all_the_same")
def wrong_types_stop_the_settling() -> None:
    """One object ends gc."""

    async def settle(core, obj: int) -> None:
        await core.update(Call("fsck.refresh", ((obj, "attr"),), NO_ARGUMENT, SUPERUSER, home=obj, everyone=True))

    replace(lagging.settle, settle)


def _agreed(quorums, shown) -> bool:
    return max(Counter(shown).values(), default=0) >= quorums.q


@mutant("a barrier is no rest", REST, f"{REVIVAL}a_copy_that_was_held_back_under_a_barrier_revives_nothing")
def agreed_versions_are_at_rest() -> None:
    """A copy that was held back brings a commit back whose blocks are gone."""
    replace(histories.is_at_rest, lambda quorums, shown: _agreed(quorums, [h.head.src for h in shown.values()]))


@mutant("a barrier is no rest", REST, f"{REVIVAL}a_barrier_that_all_hold_is_no_rest")
def agreed_barriers_are_at_rest() -> None:
    """Either version may still be copied."""
    replace(histories.is_at_rest, lambda quorums, shown: _agreed(quorums, [h.latest for h in shown.values()]))


@mutant("one record at a quorum", REST, f"{REVIVAL}renewals_of_one_version_are_not_one_record")
def renewals_are_at_rest_together() -> None:
    """A server that missed the barrier takes a rival's copy."""

    def is_at_rest(quorums, shown) -> bool:
        return _agreed(quorums, [h.latest.src for h in shown.values() if h.latest.kind is not Kind.BARRIER])

    replace(histories.is_at_rest, is_at_rest)


@mutant(
    "directories are settled", REST, f"{REVIVAL}an_update_that_the_repair_of_a_directory_hides_on_a_file_is_decided"
)
def only_files_are_settled() -> None:
    """A group comes back by its directory."""

    async def refresh(real, self, obj: int) -> None:
        if is_file(obj):
            await real(self, obj)

    wrap(ReferenceScan._refresh, refresh)


@mutant("gc looks twice", REST, f"{REVIVAL}an_update_that_moves_during_one_look_is_decided")
def one_look_finds_rest() -> None:
    """An update moves from the replicas that have yet to answer to those that have."""
    replace(ReferenceScan._settle, lambda self, servers: self._bring_to_rest("listed", servers))


@mutant("only a quorum rules a file out", REST, f"{REVIVAL}a_new_file_that_one_list_alone_shows_is_decided")
def unheard_replicas_have_nothing() -> None:
    """A file that one list shows may be repairable."""
    replace(
        ObjectListComparison._is_unused, lambda self, listings, _: self._quorums.n - len(listings) >= self._quorums.q
    )


@mutant("what is settled is read", REST, f"{REVIVAL}a_file_that_is_completed_after_the_lists_were_made_is_found")
def lists_say_which_files_are_read() -> None:
    """A file comes to be without its blocks."""

    def without_what_is_half_made(real, self, obj, listings, heard) -> bool:
        return real(self, obj, listings, heard) and self._may_be_there(listings)

    wrap(ObjectListComparison._weigh, without_what_is_half_made)


@mutant("b+1 servers blame", BLAME, f"{ABANDONED_RECORDS}a_liar_has_nobody_blamed_and_nobody_for_more")
def one_server_blames() -> None:
    """A liar has a correct client removed."""
    replace(
        AbandonedRecords.by_client, lambda self: {client: n for counts in self._counts for client, n in counts.items()}
    )


@mutant("a repairable set lacks it", BLAME, f"{ABANDONED_RECORDS}what_a_liar_denies_of_a_finished_update_is_no_litter")
def what_no_quorum_shows_is_litter() -> None:
    """A liar denies what it has accepted."""

    def is_unfinished(self, _obj, record, shown) -> bool:
        return sum(record in history for history in shown.values()) < self._quorums.q

    replace(AbandonedRecords._is_unfinished, is_unfinished)


@mutant("litter is seen twice", BLAME, f"{ABANDONED_RECORDS}an_update_that_is_under_way_is_no_litter")
def one_look_finds_litter() -> None:
    """Clients are blamed for working."""

    async def examine(self, objects, servers) -> None:
        for obj, server, record in await self._unfinished(objects, servers):
            self._examined[server][obj] = record.lt.client

    replace(AbandonedRecords.examine, examine)


@mutant(
    "wrong types are litter",
    BLAME,
    f"{ABANDONED_RECORDS}an_object_of_a_wrong_type_without_a_name_is_litter_and_no_fault",
)
def wrong_types_are_faults() -> None:
    """Any client makes fsck fail for good."""

    async def never(*_: object) -> bool:
        return False

    replace(walk._is_mistyped, never)


@mutant("full disks settle unused ids", REST, f"{ABANDONED_RECORDS}litter_is_settled_on_full_disks")
def full_disks_settle_nothing_unused() -> None:
    """One object keeps gc from making room."""
    full_disk._ON_UNUSED_IDS = full_disk._ON_UNUSED_IDS[:2]
