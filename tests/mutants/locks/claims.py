"""Broken rules of claims, by their numbers."""

from unittest.mock import ANY

from qunfs.client.locks import ranges
from qunfs.client.locks.claim_keeper import ClaimKeeper
from qunfs.client.locks.competing_claims import CompetingClaims
from qunfs.client.vfs import change_check
from qunfs.client.vfs.lock_coherence import FileLocks
from qunfs.client.vfs.write_back import WriteBack
from qunfs.daemons import upkeep_run
from qunfs.maintenance.fsck import removed_objects
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.objects import attributes, fsck_methods, locks, unlinked_files
from qunfs.objects.ids import is_file
from qunfs.protocol.model.removal import make_final
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/client/locks/claim_keeper.py"
RULES = "tests/client/locks/test_locker.py"
HARD = "tests/client/locks/test_hard_cases.py"
COSTS = "tests/client/locks/test_costs.py"
REMOVED = "tests/client/locks/test_removed.py"
SEES = f"{RULES}::test_the_next_holder_sees_what_was_written"


async def _nothing(*_: object) -> None:
    pass


@mutant("1: claims do not exclude each other", WHERE, f"{RULES}::test_ranges_and_kinds_exclude_as_on_one_machine")
def wishes_are_always_granted() -> None:
    """Replicas give a range to two claims."""
    returns(locks._FileLockState.is_free, True, inside=locks._FileLockState.serve)


@mutant("1: nor by their own word", WHERE, f"{HARD}::test_a_claim_cannot_say_that_it_holds_what_another_does")
def claims_hold_what_they_say() -> None:
    """A client takes a range by publishing that it has it."""
    returns(locks._FileLockState.is_free, True, inside=locks.publish)


@mutant("1: only its client publishes", WHERE, f"{RULES}::test_a_claim_is_its_clients_alone")
def anybody_publishes_any_claim() -> None:
    """A client gives another's claim back."""
    returns(locks.client_of, ANY, inside=locks.publish)


@mutant("1: the user may open the file", WHERE, f"{RULES}::test_who_may_not_open_a_file_cannot_hold_it_up")
def anybody_claims_any_file() -> None:
    """A client holds up, and breaks the locks of, files that it cannot read."""
    returns(locks._FileLockState.may_open, True)


@mutant("1: claims are bounded", WHERE, f"{RULES}::test_claims_are_bounded_and_dead_ones_free_a_slot")
def claims_without_number() -> None:
    """A client makes a file's object grow."""
    returns(locks._FileLockState.has_space, True)


@mutant("1: so are their ranges", WHERE, f"{HARD}::test_the_spans_of_a_claim_are_bounded")
def spans_without_number() -> None:
    """A client makes its claim grow."""
    wrap(locks._spans, lambda real, spans, _: real(spans, len(spans)))


@mutant("2: alone, it keeps everything", WHERE, f"{RULES}::test_a_locker_that_is_alone_makes_no_operation_for_a_lock")
def lockers_are_never_alone() -> None:
    """Every lock costs a round trip."""
    returns(ClaimKeeper._has_everything, False)


@mutant("2: for a minute", WHERE, f"{RULES}::test_nothing_stays_of_lockers_that_are_idle_or_have_ended")
def idle_claims_stay() -> None:
    """A mount has a claim on every file that was ever locked there."""
    returns(ClaimKeeper._is_unused_for, False)


@mutant("3: claims are served in turn", WHERE, f"{RULES}::test_a_waiter_does_not_starve_behind_a_loop")
def the_last_holder_is_served_first() -> None:
    """A mount that locks in a loop keeps the lock."""
    wrap(locks._FileLockState.serve, lambda real, self, last: real(self, last[:-1]))


@mutant(
    "3: what is unlocked goes back",
    WHERE,
    f"{HARD}::test_a_waiter_does_not_starve_behind_locks_that_are_shorter_than_a_round_trip",
)
def ranges_are_handed_on_within_a_locker() -> None:
    """Two programs of one mount keep a lock between them."""
    replace(ClaimKeeper._grantable_spans, lambda self, claim: list(claim.held))


@mutant("4: the file is read anew", WHERE, SEES)
def locks_refresh_nothing() -> None:
    """A holder reads what it had cached before."""
    replace(FileLocks.refresh, _nothing)


CHANGED = f"{COSTS}::test_a_lock_drops_the_pages_of_just_those_open_files_whose_contents_have_changed"


@mutant("4: so are other open files that have changed", WHERE, CHANGED)
def other_open_files_stay_as_they_are() -> None:
    """A holder's mappings show what other files had before."""
    returns(FileLocks._may_be_outdated, False)


@mutant(
    "4: one query finds those", WHERE, f"{COSTS}::test_open_files_cost_a_lock_one_query_together_and_keep_their_pages"
)
def every_open_file_is_read_anew() -> None:
    """Each open file costs a lock a query."""
    returns(change_check.may_have_changed, True, inside=FileLocks._refresh_changed)


@mutant("5: the file is committed first", WHERE, SEES)
def claims_shrink_before_the_commit() -> None:
    """The next holder misses the last one's writes."""
    returns(ClaimKeeper._must_flush, False)


@mutant("5: with what else its users have written", WHERE, SEES)
def only_the_locked_file_is_committed() -> None:
    """The next holder misses writes to the files that the lock guards."""
    wrap(FileLocks._guarded, lambda real, self, obj, _: real(self, obj, ()), inside=FileLocks.settle)


@mutant("5: unlocking commits", WHERE, f"{RULES}::test_unlocking_commits")
def unlocking_commits_nothing() -> None:
    """A program does not hear that its writes have failed."""
    returns(FileLocks._ends_writing, False)


@mutant("5: what cannot be committed is dropped", WHERE, f"{RULES}::test_what_cannot_be_committed_does_not_land_later")
def failed_commits_are_kept() -> None:
    """They land on the next holder's bytes."""
    returns(ClaimKeeper._mark_lost, None, inside=ClaimKeeper._flush)
    replace(ClaimKeeper._discard, _nothing, inside=ClaimKeeper._flush)


@mutant("5: and no lock is lost by that", WHERE, f"{HARD}::test_a_full_disk_costs_no_lock")
def failed_commits_cost_the_lock() -> None:
    """Anybody gets the lock of a holder whose disk is full."""
    replace(ClaimKeeper._mark_lost, lambda self, _: self.lose(), inside=ClaimKeeper._flush)


@mutant("6: claims outlast their file's name", WHERE, f"{REMOVED}::test_waiters_go_on_waiting_and_then_take_turns")
def removals_end_claims() -> None:
    """A holder loses its lock when somebody removes the file."""
    replace(unlinked_files.end_unless_claimed, lambda view, now, _: make_final(view, now))


@mutant("6: the file ends with the last", WHERE, f"{REMOVED}::test_a_removed_file_is_final_with_its_last_claim")
def unlinked_files_never_end() -> None:
    """No lock file is ever reaped."""
    returns(unlinked_files.end_unless_claimed, None, inside=locks._FileLockState.write)


@mutant("6: which lingers", WHERE, f"{REMOVED}::test_who_opened_a_lock_file_just_before_its_removal_gets_the_lock")
def no_claim_lingers() -> None:
    """A program that takes turns by a lock file gets ENOLCK."""
    returns(ClaimKeeper._lingers, False)


@mutant("6: for a while", WHERE, f"{REMOVED}::test_a_removed_file_is_final_with_its_last_claim")
def claims_linger_for_ever() -> None:
    """A mount keeps a claim on every lock file that it has used."""
    returns(ClaimKeeper._is_unused_for, False, inside=ClaimKeeper._lingers)


SILENT = (
    "tests/maintenance/fsck/test_removed_objects.py"
    "::test_only_a_claim_that_has_long_been_silent_is_taken_from_a_nameless_file"
)


@mutant("8: dead claims are ended", WHERE, SILENT)
def dead_claims_keep_their_file() -> None:
    """The lock files of a killed mount are never reaped."""
    replace(removed_objects.end_unlinked, _nothing)


@mutant("8: when no journal waits any more", WHERE, SILENT)
def silent_claims_are_ended_at_once() -> None:
    """A mount that is away for a night loses what it has queued."""
    removed_objects.KEPT_NS = 0


@mutant("8: and no file that has claims", WHERE, SILENT)
def compacting_ends_unlinked_files() -> None:
    """A holder that lives loses its lock."""
    returns(unlinked_files.last_of, (b"", 0), inside=fsck_methods.may_end)


@mutant(
    "8: also on directories",
    WHERE,
    "tests/maintenance/fsck/test_removed_objects.py::test_a_dead_claim_does_not_keep_a_removed_directory",
)
def claims_keep_directories() -> None:
    """A client keeps removed directories from being reaped."""
    wrap(
        removed_objects.end_unlinked,
        lambda real, core, client, absent: real(core, client, list(filter(is_file, absent))),
    )


@mutant(
    "8: once in a period",
    WHERE,
    "tests/maintenance/upkeep/test_shortage.py::test_hurried_runs_look_for_nameless_files_once_in_a_period",
    quick=False,
)
def every_collection_looks_for_claims() -> None:
    """While space is short, each removed file is queried again and again."""
    wrap(upkeep_run._collect, lambda real, *arguments: real(*arguments[:-1], JobRecord(0)))


@mutant(
    "6: an unlinked file is removed",
    WHERE,
    "tests/maintenance/fsck/test_removed_objects.py::test_a_nameless_file_counts_as_removed",
)
def unlinked_files_are_not_removed() -> None:
    """A dead holder's claim keeps a file's local contents on the disk."""
    returns(unlinked_files.last_of, (b"", 0), inside=attributes.removed)


FINAL = f"{REMOVED}::test_only_its_remover_locks_a_file_that_was_removed_without_claims"


@mutant("7: the remover locks a final file", WHERE, FINAL)
def nobody_locks_a_final_file() -> None:
    """No temporary file can be locked."""
    returns(FileLocks._has_removed, False)


@mutant("7: and nobody else", WHERE, FINAL)
def everybody_locks_a_final_file() -> None:
    """Two mounts grant the same lock."""
    returns(FileLocks._has_removed, True)


@mutant("7: once the replicas agree", WHERE, f"{REMOVED}::test_a_queued_removal_that_is_refused_gives_no_right_to_lock")
def queued_removals_count() -> None:
    """The same, if both have removed the file."""
    replace(WriteBack.afterwards, lambda _self, _obj, action: action())


MANY = "tests/client/locks/test_ranges.py"


@mutant(
    "9: many ranges leave free what others want", WHERE, f"{MANY}::test_free_bytes_can_be_locked_with_one_question_each"
)
def outlines_ignore_what_others_want() -> None:
    """Free bytes between many locks cannot be locked."""
    returns(CompetingClaims.wanted, [])


@mutant("9: and stay within the claim", WHERE, f"{MANY}::test_free_bytes_can_be_locked_with_one_question_each")
def outlines_grow() -> None:
    """A holder publishes bytes that it has given away, and loses all its locks."""
    returns(ranges.covers, True, inside=ranges._joined)


@mutant(
    "9: a rough span refuses nobody",
    WHERE,
    f"{MANY}::test_a_claim_that_cannot_be_cut_further_gives_enolck_until_there_are_few_locks",
)
def rough_spans_count_as_locks() -> None:
    """A free byte gives EAGAIN, and a wait for it does not end."""
    replace(ranges.lock_in_the_way, ranges.in_the_way)


@mutant("9: a test asks again once its span is wanted", WHERE, f"{MANY}::test_a_test_gets_the_true_answer")
def tests_go_by_the_first_answer() -> None:
    """F_GETLK gives ENOLCK although the holder could have told."""
    returns(CompetingClaims.ask_anew, None)
