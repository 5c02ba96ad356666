"""These mutants break how a resize lists and copies objects."""

import math

from qunfs.admin import resize
from qunfs.maintenance.mirror import change_feed
from qunfs.maintenance.mirror.copy_progress import CopyProgress
from qunfs.maintenance.mirror.incremental_copy import FIRST
from qunfs.maintenance.resize.objects import ObjectMover
from qunfs.objects import resize_methods
from qunfs.objects.state import CLAIM_ROWS
from qunfs.protocol.model import change_feed_pages
from qunfs.protocol.model.lease import MARK_KEY
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica import admission, duplicate_requests, execution
from qunfs.protocol.replica import change_feed_replies as listing
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.store.versions import VersionStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

STEPS = "qunfs/admin/resize.py"
COPYING = "qunfs/maintenance/resize/objects.py"
KEYS = "docs/internals/maintenance.md, how a resize works"
TESTS = "tests/maintenance/resize/test_objects.py::test_"
LISTERS = f"{TESTS}an_object_is_read_if_more_servers_list_it_than_can_lie"
CHANGES = f"{TESTS}what_changes_after_a_pass_is_listed"
BURIED = f"{TESTS}what_is_buried_after_its_copy_is_dead_at_the_new_servers"
PAGES = f"{TESTS}a_copy_of_several_pages_is_of_one_version"
QUORUMS = type(threshold(1))


@mutant("a pass hears a quorum to their end", COPYING, f"{TESTS}a_pass_waits_for_a_whole_quorum")
def a_pass_hears_a_repairable_set() -> None:
    """A liar and a server that is behind hide an acknowledged update."""
    replace(QUORUMS.contains_quorum, QUORUMS.contains_repairable, inside=change_feed.ChangeFeedReader.listen)


@mutant("a server that is rebuilding tells no news", COPYING, f"{TESTS}a_server_that_may_lack_objects_tells_no_news")
def rebuilding_servers_report_changes() -> None:
    """Empty lists make up a quorum, and the resize ends without the objects."""

    def tell(real, replica, *arguments):
        startup = replica._unfinished_startup
        replica._unfinished_startup = None
        try:
            return real(replica, *arguments)
        finally:
            replica._unfinished_startup = startup

    wrap(Replica._list_changes, tell)


@mutant("the last passes hear only sealed servers", STEPS, "tests/maintenance/resize/test_keys.py", quick=False)
def the_last_passes_use_the_copy_key() -> None:
    """Clients go on at the old servers, and their updates are lost."""

    def connected(real, cluster, key, *more, **options):
        return real(cluster, "copy" if key == "seal" else key, *more, **options)

    wrap(resize._connected, connected)


@mutant("a list that is far longer than those of a quorum is cut off", COPYING, f"{TESTS}an_endless_list_is_cut_off")
def lists_of_objects_may_be_endless() -> None:
    """A liar fills the mover's notes."""
    assert change_feed._PAGES_FREE
    change_feed._PAGES_FREE = math.inf


@mutant("passes repeat until one copies nothing", STEPS, f"{TESTS}the_next_pass_finds_the_other_half_of_an_update")
def one_sealed_pass_is_enough() -> None:
    """An update that the mover's own query completes arrives on only one of its objects."""

    async def once(real, *arguments) -> int:
        await real(*arguments)
        return 0

    wrap(ObjectMover.one_pass, once, inside=ObjectMover.finish)


@mutant("b+1 listers are enough", COPYING, LISTERS)
def objects_need_a_repairable_set_of_listers() -> None:
    """An update is lost if a server that had it is rebuilding."""
    replace(QUORUMS.exceeds_malevolent, QUORUMS.contains_repairable, inside=ObjectMover._is_due)


@mutant("b listers are not enough", COPYING, LISTERS)
def one_lister_has_an_object_read() -> None:
    """A liar stretches the pause with objects that it invents."""
    returns(QUORUMS.exceeds_malevolent, True, inside=ObjectMover._is_due)


@mutant("a server notes each history that changes", COPYING, f"{CHANGES}[from the log]")
def the_change_log_misses_histories() -> None:
    """Updates after the first pass are lost."""
    returns(VersionStore._note_change, None, inside=VersionStore.set_history)


@mutant("a server notes each burial", COPYING, f"{TESTS}a_server_that_has_missed_a_removal_tells_of_the_burial")
def the_change_log_misses_tombstones() -> None:
    """A server that has missed a removal never tells of it."""
    returns(VersionStore._note_change, None, inside=VersionStore.reap)


@mutant("a server that has restarted lists everything again", COPYING, f"{CHANGES}[after a restart]")
def the_change_log_continues_any_cursor() -> None:
    """What changed before a restart is never listed."""

    def continuing(real, log, cursor, *rest):
        if not log.is_on and cursor != change_feed_pages.START:
            log.is_on, (log._began_ns, log._first, _, _) = True, change_feed_pages._CURSOR.unpack(cursor)
        return real(log, cursor, *rest)

    wrap(change_feed_pages.ChangeLog.changes, continuing)


@mutant("the first listing has tombstones", COPYING, f"{BURIED}[from the first listing]")
def tombstones_are_not_listed() -> None:
    """An object that was buried while the command did not run lives on."""
    wrap(listing._page, lambda real, *given: [row for row in real(*given) if not row.endswith(change_feed_pages.DEAD)])


@mutant("news have tombstones", COPYING, f"{BURIED}[from the log]")
def tombstones_are_no_changes() -> None:
    """An object that was buried between two passes lives on."""
    wrap(listing._row, lambda real, *given: b"" if (row := real(*given)).endswith(change_feed_pages.DEAD) else row)


@mutant("a tombstone is copied as a removed object", COPYING, BURIED)
def tombstones_are_copied_as_nothing() -> None:
    """The id of a buried object can be used again."""

    def read(real, views, context):
        return pack(([], None)) if views[context.objects[0]].get(FINAL_KEY) == b"" else real(views, context)

    wrap(resize_methods.read, read)


@mutant(
    "the copy of a tombstone answers for no update",
    COPYING,
    f"{TESTS}an_update_whose_home_was_buried_is_not_told_that_it_failed",
)
def copies_of_tombstones_run_methods() -> None:
    """An update that has run is told that it has failed."""
    returns(execution.is_copy_of_tombstone, False)


@mutant("nothing is built on a final object", COPYING, f"{TESTS}nothing_is_built_on_a_final_copy")
def final_copies_are_written_again() -> None:
    """A new server may bury an object on which others have built."""

    def put(views, context):
        for obj, start, stop, chunks in context.argument:
            resize_methods._put_page(views[obj], start, stop, chunks)
        return pack(True)

    replace(resize_methods.put, put)


def _leave_out(prefix: bytes) -> None:
    def put_page(real, view, start, stop, chunks):
        real(view, start, stop, [chunk for chunk in chunks if not chunk[0].startswith(prefix)])

    wrap(resize_methods._put_page, put_page)


@mutant("the duplicate cache is copied", COPYING, f"{TESTS}an_update_whose_replies_were_lost_gets_its_first_answer")
def remembered_answers_are_not_copied() -> None:
    """An update that was under way at the seal runs twice."""
    _leave_out(duplicate_requests.ENTRIES)


@mutant("marks are copied", COPYING, f"{TESTS}marks_and_claims_arrive")
def marks_are_not_copied() -> None:
    """Others change and read what a holder relies on, without asking it."""
    _leave_out(MARK_KEY)


@mutant("claims are copied", COPYING, f"{TESTS}marks_and_claims_arrive")
def claims_are_not_copied() -> None:
    """Two mounts hold one lock."""
    _leave_out(CLAIM_ROWS)


@mutant("a copy loses the rows that its object has lost", COPYING, PAGES)
def copies_keep_deleted_rows() -> None:
    """A name that was removed between two passes comes back."""

    def put_page(real, view, start, stop, chunks):
        before = dict(view.scan(start, stop))
        real(view, start, stop, chunks)
        for key in [key for key in before if view.get(key) is None]:
            view.put(key, before[key])

    wrap(resize_methods._put_page, put_page)


@mutant("all pages of an object are of one version", COPYING, PAGES)
def pages_are_of_any_version() -> None:
    """A copy that is half old is noted as the new version."""

    async def patch(real, copier, source, base, page):
        return page.start != FIRST or await real(copier, source, base, page)

    wrap(ObjectMover._patch, patch)


@mutant(
    "a counter at the new servers grows with the notes",
    COPYING,
    f"{TESTS}the_mover_notices_that_the_new_servers_have_lost_their_data",
)
def the_witness_is_not_asked() -> None:
    """The cluster switches to servers that have lost what the notes say they have."""
    returns(CopyProgress.witness, 0)


@mutant("only the keys read raw rows", KEYS, f"{TESTS}only_the_keys_read_raw_rows")
def anybody_reads_raw_rows() -> None:
    """Any client reads any file's rows, whatever its rights."""
    returns(admission.may_move, True, inside=Reader._answer_item)


@mutant("only the keys write raw rows", KEYS, f"{TESTS}only_the_keys_write_raw_rows")
def anybody_writes_raw_rows() -> None:
    """Any client overwrites any object."""
    returns(admission.may_move, True, inside=Replica._method)
