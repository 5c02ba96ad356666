"""Broken rules of write-back, by their numbers."""

from qunfs.client.delegation import caching_client, conflicts, holder, write_back_sender
from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.delegation.write_back_sender import Sender
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.disk_space import Shortage
from qunfs.protocol.model.errors import OperationRefused
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "docs/internals/leases.md, write-back"
TESTS = "tests/client/delegation/test_write_back_queue.py"


@mutant("1: by default nothing", WHERE, f"{TESTS}::test_by_default_nothing_is_queued")
def always_async() -> None:
    """Names are acknowledged before they are sent."""
    wrap(Holder._may_write_back, lambda real, self, call: real(Altered(self, _mode=Mode.ASYNC), call))


@mutant("restrictions are waited for", WHERE, f"{TESTS}::test_the_queue_records_what_takes_rights_away")
def restrictions_stay_queued() -> None:
    """A conflict drops a chmod, and keeps the secret that was written after it."""
    returns(conflicts.takes_rights, False)


@mutant("1: queued updates are journalled", WHERE, f"{TESTS}::test_the_next_mount_sends_the_rest_once")
def updates_not_journalled() -> None:
    """A killed mount loses what it has acknowledged."""
    returns(Backlog._record, True, inside=Backlog.add)


@mutant("2: they leave after 30 ms", WHERE, f"{TESTS}::test_queued_updates_leave_together_and_in_order")
def chains_only_on_demand() -> None:
    """Queued updates stay until somebody waits for them."""
    wrap(Sender.due, lambda real, self, is_awaited: real(self, True) if is_awaited else None)


@mutant("2: at most 512", WHERE, f"{TESTS}::test_the_backlog_is_bounded")
def write_back_unbounded() -> None:
    """Any number of updates are outstanding."""
    caching_client.BACKLOG_MAX = 1 << 30


@mutant("2: no more than can be sent in time", WHERE, f"{TESTS}::test_a_distant_holder_queues_no_more_than_it_can_send")
def backlog_outlasts_the_lease() -> None:
    """A healthy holder is overtaken on a slow network."""
    returns(Sender.has_time, True)


@mutant("2: by recent chains", WHERE, f"{TESTS}::test_one_quick_chain_does_not_let_the_backlog_swell")
def slow_chains_forgotten() -> None:
    """Only the last chain's time counts."""
    write_back_sender._DECAY = 0.0


@mutant("2: an update waits for space", WHERE, f"{TESTS}::test_a_full_backlog_need_not_be_empty_first")
def full_backlog_drained() -> None:
    """Programs stand still until all is sent."""
    returns(Holder._write_back_late, None)


@mutant("2: updates that wait keep their order", WHERE, f"{TESTS}::test_updates_that_wait_keep_their_order")
def waiting_updates_overtaken() -> None:
    """An update is queued past an earlier one of its object."""
    returns(Holder._is_busy, False)


@mutant("2: none while disks are full", WHERE, f"{TESTS}::test_nothing_is_queued_while_disks_are_full")
def write_back_on_full_disks() -> None:
    """Updates are acknowledged for which there is no space."""
    returns(Shortage.prevents_growth, False, inside=Holder._may_write_back)


@mutant("3: updates wait for the backlog", WHERE, f"{TESTS}::test_no_update_overtakes_the_backlog")
def updates_overtake_the_backlog() -> None:
    """Replicas get updates out of order."""
    wrap(Holder._must_wait, lambda real, self, request: not request.is_update and real(self, request))


@mutant("3: queries wait for their objects", WHERE, f"{TESTS}::test_a_query_waits_for_its_objects")
def queries_overtake_the_backlog() -> None:
    """A mount misses its own updates."""
    returns(Holder._last_entry_on, 0)


@mutant("3: queries wait for their objects", WHERE, f"{TESTS}::test_a_lookup_brings_no_outdated_attributes")
def lookups_follow_past_the_backlog() -> None:
    """A lookup brings attributes that lack queued updates."""
    replace(holder._without_followed, lambda completion: completion)


@mutant("4: the same chain again", WHERE, f"{TESTS}::test_the_next_mount_sends_the_rest_once")
def chains_replayed_as_new() -> None:
    """The next mount sends a chain in another session."""
    wrap(Backlog._same_chain, lambda real, self, sending: real(self, sending._replace(session=sending.session[::-1])))


@mutant("4: no chain without a note", WHERE, f"{TESTS}::test_a_full_journal_repeats_nothing")
def full_journal_kept() -> None:
    """The journal keeps updates that were sent without a note."""
    returns(Backlog._do_without_journal, True)


@mutant("5: other answers end the lease", WHERE, f"{TESTS}::test_other_answers_end_the_lease")
def digests_ignored() -> None:
    """Copies serve on although replicas disagree."""
    returns(LeaseLifecycle.end, None, inside=Holder._chain_ended)


@mutant("6: both files are kept", WHERE, f"{TESTS}::test_both_files_of_one_name_are_kept")
def conflicting_files_dropped() -> None:
    """A file whose name is taken is lost."""
    returns(conflicts.under_another_name, None)


@mutant("6: refusals are told", WHERE, f"{TESTS}::test_a_refused_removal_is_told_and_spares_the_contents")
def updates_dropped_silently() -> None:
    """Nobody hears of a refusal."""
    returns(Sender._lose, None)


@mutant("7: contents go after the removal", WHERE, f"{TESTS}::test_contents_go_after_the_removal")
def contents_deleted_at_once() -> None:
    """Contents go while replicas still have the name."""
    replace(Holder.afterwards, lambda self, obj, action: action())


@mutant("8: a stopped chain is tried again", WHERE, f"{TESTS}::test_a_stopped_chain_is_tried_again")
def stopped_chains_dropped() -> None:
    """Full disks and wrong clocks lose updates."""

    def for_good(real, self, call, done, *times):
        return real(self, call, Completion(done.ticket, done.result, done.error and OperationRefused()), *times)

    wrap(Sender.ended, for_good)
