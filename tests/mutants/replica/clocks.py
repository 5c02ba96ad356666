"""Broken recovery from wrong clocks."""

from qunfs.client.delegation import holder, write_back_sender
from qunfs.client.vfs import files, open_file
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.upkeep import local_garbage
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.net import tls
from qunfs.objects import invocation
from qunfs.protocol.client import update
from qunfs.protocol.replica import abandoned_record_limit, admission, duplicate_requests
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

ONCE = "docs/internals/protocol.md, exactly once"
WHERE = "qunfs/protocol/model/limits.py"
OLD = "tests/protocol/replica/test_duplicate_requests.py::test_"
LOST = f"{OLD}an_update_passes_such_a_horizon_although_replies_are_lost"
MTIME = "tests/objects/test_invocation.py::test_mtime_leaves_the_far_future_and_both_times_keep_changing"
WRITES = "tests/client/vfs/test_commits.py::test_writes_have_the_present_time_after_a_clock_was_ahead"
SCRUBS = "tests/maintenance/snapshots/test_intruder_servers.py::test_a_scrub_"


def _never(*_: int) -> bool:
    return False


@mutant(
    "since may pass the horizon", ONCE, f"{OLD}an_update_passes_a_horizon_that_wrong_clocks_have_left_in_the_future"
)
def future_horizons_block_updates() -> None:
    """A directory stays unwritable for a year."""
    wrap(admission.in_time, lambda real, operation, wall_ns, limits, _: real(operation, wall_ns, limits))


@mutant("attempts on one version get one answer", ONCE, LOST)
def lost_replies_fail_at_future_horizons() -> None:
    """A lost message gives EIO after the clocks are corrected."""
    replace(update._UpdateAttempts._has_not_run, lambda self, phase: not self.may_have_run)


@mutant(
    "attempts on other versions stay in doubt",
    ONCE,
    f"{OLD}a_client_whose_replies_were_lost_for_hours_is_told_that_nobody_knows",
)
def any_attempt_passes_the_horizon() -> None:
    """An update whose answer was evicted runs twice."""
    returns(update._UpdateAttempts._basis, ())


@mutant("a corrected clock drops the cached histories", WHERE, LOST)
def histories_outlast_a_correction() -> None:
    """The first attempt is on an old version, so a lost message gives EIO."""
    returns(update._notice_corrected_clock, None)


@mutant("but only just", ONCE, f"{OLD}such_a_horizon_lets_nothing_run_twice_and_admits_no_later_time")
def horizons_can_be_pushed_ahead() -> None:
    """A client moves its horizon ahead step by step, and has its answers kept for ever."""
    wrap(admission.in_time, lambda real, op, wall_ns, limits, since: real(op, wall_ns, limits, since + 10**12))


@mutant("a refused chain has not run", ONCE, f"{OLD}what_is_queued_when_clocks_are_corrected_passes_such_a_horizon")
def backdated_chains_are_in_doubt() -> None:
    """The correction of the clocks loses acknowledged updates."""
    write_back_sender.replace = lambda call, **_: call


@mutant("future answers go first", WHERE, f"{OLD}entries_from_the_future_are_evicted_first")
def future_answers_evict_live_ones() -> None:
    """A retry fails although its update has just run."""
    duplicate_requests.is_misdated = _never


@mutant("but not for users' types", WHERE, f"{OLD}an_update_without_a_protocol_evicts_by_age_as_in_every_release")
def own_types_evict_future_answers() -> None:
    """Replicas of two releases keep different answers in a user's object."""
    duplicate_requests.protocol_of = lambda _: 1


@mutant("times leave the future", WHERE, MTIME)
def mtime_follows_a_future_ctime() -> None:
    """A directory's ctime and mtime stay in the future."""
    invocation.needs_mending = _never


@mutant("a write has the present time", WHERE, WRITES)
def writes_follow_a_future_ctime() -> None:
    """A file's mtime stays in the future."""
    open_file.needs_mending = _never


@mutant("a write changes ctime at once", WHERE, WRITES)
def future_ctimes_wait_for_the_commit() -> None:
    """A file seems to change when it is closed."""
    files.needs_mending = _never


@mutant(
    "future blocks are stored again",
    WHERE,
    "tests/client/delegation/test_outcomes.py::test_blocks_that_were_stored_in_the_far_future_may_have_any_age",
)
def future_blocks_stay_fresh() -> None:
    """A queued commit names blocks that gc has deleted."""
    holder.is_misdated = _never


@mutant(
    "future debts are cleared",
    WHERE,
    "tests/protocol/replica/test_abandoned_record_limit.py::test_a_clock_that_was_far_ahead_leaves_no_debt",
)
def future_debts_stay() -> None:
    """Status advises removing a correct client."""
    abandoned_record_limit.is_misdated = _never


@mutant(
    "a job with a future record is due",
    WHERE,
    "tests/maintenance/upkeep/test_schedule.py::test_a_check_that_replaces_a_future_record_does_not_put_off_the_job",
)
def checks_put_off_jobs() -> None:
    """The check stays UNKNOWN after a round of upkeep."""
    wrap(JobRecord.due, lambda real, self, every_s: real(self._replace(runner=self.runner and "other"), every_s))


@mutant(
    "future marks are dated anew",
    WHERE,
    "tests/maintenance/upkeep/test_local_garbage.py::test_they_go_after_the_grace_unless_the_cluster_has_never_had_the_file",
    quick=False,
)
def future_marks_keep_local_garbage() -> None:
    """The contents of removed files stay for a year."""
    local_garbage.min = lambda _, second: second


@mutant(
    "local garbage ages only while its folder is in use",
    "server/blocks/run_clock.py",
    "tests/maintenance/upkeep/test_local_garbage.py::test_they_go_after_the_grace_unless_the_cluster_has_never_had_the_file",
    quick=False,
)
def local_garbage_ages_by_the_date() -> None:
    """A wrong date ends the grace period."""
    replace(local_garbage.FolderClock.now, lambda _: local_garbage.time.time())


@mutant(
    "a refused date names the clock",
    WHERE,
    f"{SCRUBS}whose_pins_are_refused_for_their_date_names_the_clock",
    quick=False,
)
def refused_pins_blame_rights() -> None:
    """The operator looks for a fault in cluster.toml."""
    returns(JobClock.require_same, None)


@mutant(
    "pins last by the servers' clocks",
    WHERE,
    f"{SCRUBS}with_a_clock_that_is_behind_pins_for_the_whole_time",
    quick=False,
)
def slow_clocks_shorten_pins() -> None:
    """A scrub reports success, and its new copies are not pinned."""

    async def nothing(*_) -> None:
        """The scrub keeps its machine's date."""

    replace(SnapshotPinner.follow_servers, nothing)


@mutant(
    "dates of certificates are ignored",
    WHERE,
    "tests/net/test_tls.py::test_the_dates_of_a_pinned_certificate_do_not_matter",
)
def certificates_have_dates() -> None:
    """A machine that starts in 1970 is told that its keys are wrong."""
    tls._NO_CHECK_TIME = 0
