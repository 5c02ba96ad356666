"""The simulator's oracles notice broken rules."""

from collections.abc import Callable

import msgpack
import pytest

from qunfs.client.delegation import conflicts
from qunfs.client.delegation.write_back_queue import Backlog, QueuedUpdate
from qunfs.objects.state import unpack_attributes
from qunfs.protocol.client import removal_check, update
from qunfs.protocol.model import lease
from qunfs.protocol.model.errors import WrongClock
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import ThresholdQuorums
from qunfs.protocol.replica import delegation_checks
from tests.mutants.catalogue import MUTANTS
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.running import _in_child
from tests.simulation.plans import (
    first_violation,
    locks_plan,
    mirrors_plan,
    outages_plan,
    read_leases_plan,
    reaping_plan,
    resizes_plan,
)
from tests.simulation.read_leases import WORLDS
from tests.simulation.world import Plan


def violation_with(breaks, plans, is_wanted=bool) -> str:
    """Call ``breaks`` in a child process, and return the first wanted violation of the plans there."""

    def search():
        breaks()
        return "the simulator", first_violation(plans, is_wanted)

    return _in_child(search, (), 600, "the simulator")[1]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("dead_objects_are_erased", "resurrection:"),
        ("reaped_without_closing", "stuck:"),
        ("reaped_homes_never_ran_anything", "answers:"),
        ("few_closers_reap", "burial:"),
        ("final_heads_are_closed", "burial:"),
        ("one_tombstone_reaps", "burial:"),
        ("one_witness_is_enough", "vanished:"),
    ],
)
def test_the_oracles_of_burials_notice(name: str, why: str) -> None:
    found = violation_with(MUTANTS[name].apply, map(reaping_plan, range(60)), lambda found: found.startswith(why))
    assert found.startswith(why)


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "recalls_not_waited_for",
        "copies_outlive_their_lease",
        "updates_not_journalled",
        "chains_replayed_as_new",
        "sent_updates_folded",
        "readers_never_wait",
        "heartbeats_ignored",
        "followed_leases_ignored",
        "late_read_passes_count",
        "step_before_the_flush",
        "anybody_ends_a_flush",
        "queuing_resumes_at_once",
    ],
)
def test_the_oracles_of_delegations_notice(name: str) -> None:
    """A seed in which the broken code crashes, or another oracle is first, says nothing about these."""
    oracles = ("stale:", "order:", "lost:", "exactly once:")
    found = violation_with(
        MUTANTS[name].apply,
        (Plan(seed, workload="delegations") for seed in range(200)),
        lambda found: found.startswith(oracles),
    )
    assert found.startswith(oracles)


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "why"), [("successors_are_new", "without having learnt"), ("one_word_renews_a_server", "has lost nothing")]
)
def test_the_oracles_of_disks_notice(name: str, why: str) -> None:
    found = violation_with(MUTANTS[name].apply, (Plan(seed, malevolent=1, workload="disks") for seed in range(40)))
    assert why in found


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "seed", "oracle"),
    [
        ("wishes_are_always_granted", 12, "exclusion:"),
        ("suspends_do_not_count", 32, "exclusion:"),
        ("commits_name_no_claim", 9, "fencing:"),
        ("changes_under_way_are_tried_again", 3, "fencing:"),
        ("queued_updates_have_no_guard", 3, "fencing:"),
        ("claims_shrink_before_the_commit", 30, "stale:"),
        ("failed_commits_cost_the_lock", 18, "loss:"),
        ("outages_count_as_silence", 7, "loss:"),
        ("claims_refuse_by_themselves", 47, "refusal:"),
        ("ranges_are_handed_on_within_a_locker", 11, "starvation:"),
        ("turns_never_end", 11, "starvation:"),
        ("silent_claims_stay", 1, "liveness:"),
        ("claims_without_number", 36, "bounds:"),
        ("anybody_claims_any_file", 7, "rights:"),
    ],
)
def test_the_oracles_of_locks_notice(name: str, seed: int, oracle: str) -> None:
    """A change of the protocol may give the likely seed another course."""
    found = violation_with(
        MUTANTS[name].apply, map(locks_plan, (seed, *range(100))), lambda found: found.startswith(oracle)
    )
    assert found.startswith(oracle)


def _ctimes_guard_the_queue() -> None:
    """A queued SETATTR needs the ctime that its mount saw, which the late run of an earlier update has moved."""

    def add(real: Callable[..., bool], backlog: Backlog, entry: QueuedUpdate, n: int) -> bool:
        if entry.member.method == conflicts.SETATTR and entry.before is not None:
            argument = (msgpack.unpackb(entry.member.argument)[0], unpack_attributes(entry.before).ctime)
            entry.member = conflicts.with_packed_argument(entry.member, pack(argument))
        return real(backlog, entry, n)

    wrap(Backlog.add, add)


def _removals_meet_no_conflict() -> None:
    """A queued removal or rename runs whatever others have done to the object that goes."""
    wrap(
        delegation_checks.is_in_conflict,
        lambda real, member, views: not member.method.startswith("dir.") and real(member, views),
    )


def _a_wrong_clock_means_no_effect() -> None:
    """The refusal of a clock is taken to speak for the earlier attempts too."""
    wrap(update.unknown_after, lambda real, refusal: refusal if isinstance(refusal, WrongClock) else real(refusal))


def _chains_have_no_home() -> None:
    """A chain is remembered by the home of its first member, which may be buried."""
    returns(lease.home_of_chains, 0)


def _inquests_forget_wrong_clocks() -> None:
    """An object counts as closed when more servers say so than can lie."""
    replace(
        ThresholdQuorums.exceeds_faulty, ThresholdQuorums.exceeds_malevolent, inside=removal_check._RemovalCheck.judge
    )


@pytest.mark.full
@pytest.mark.parametrize(
    ("breaks", "t", "kind", "detail"),
    [
        (_ctimes_guard_the_queue, None, "dropped:", "NOT_SYNC"),
        (_removals_meet_no_conflict, None, "destroyed:", "acknowledged before"),
        (_a_wrong_clock_means_no_effect, None, "untrue:", "WrongClock"),
        (_chains_have_no_home, None, "untrue:", "may not have taken effect"),
        (_inquests_forget_wrong_clocks, 2, "forgotten:", "removed"),
    ],
)
def test_the_oracles_of_outages_notice(breaks: Callable[[], None], t: int | None, kind: str, detail: str) -> None:
    found = violation_with(
        breaks,
        (outages_plan(seed, t=t) for seed in range(100)),
        lambda found: found.startswith(kind) and detail in found,
    )
    assert found.startswith(kind)


@pytest.mark.full
@pytest.mark.parametrize("name", ["no_receipts", "lookups_have_the_last_word"])
def test_the_oracles_of_receipts_notice(name: str) -> None:
    found = violation_with(MUTANTS[name].apply, (Plan(seed, workload="receipts") for seed in range(30)))
    assert found.startswith("no order explains")


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("the_change_log_misses_histories", "loss:"),
        ("updates_are_numbered_anew_at_a_move", "twice:"),
        ("tombstones_are_no_changes", "resurrection:"),
        ("pages_are_of_any_version", "rows:"),
        ("marks_are_not_copied", "rows:"),
    ],
)
def test_the_oracles_of_resizes_notice(name: str, why: str) -> None:
    found = violation_with(MUTANTS[name].apply, map(resizes_plan, range(100)), lambda found: found.startswith(why))
    assert found.startswith(why)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("any_pass_proves_a_moment", "cut:"),
        ("the_change_log_misses_histories", "loss:"),
        ("one_server_is_believed_about_rows", "rows:"),
        ("the_mirror_flushes_no_holder", "write-back:"),
    ],
)
def test_the_oracles_of_mirrors_notice(name: str, why: str) -> None:
    found = violation_with(MUTANTS[name].apply, map(mirrors_plan, range(100)), lambda found: found.startswith(why))
    assert found.startswith(why)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "seed"),
    [
        ("terms_never_end", 0),
        ("updates_recall_nothing", 0),
        ("copies_recall_nothing", 45),
        ("recalls_are_not_awaited", 0),
        ("idle_readers_hear_of_no_recall", 25),
        ("gaps_are_ignored", 5),
        ("few_leases_suffice", 0),
        ("writers_keep_their_leases", 0),
        ("closing_ends_the_term", 40),
        ("restarts_forget_terms", 0),
        ("restarts_forget_terms", 76),
        ("restarts_forget_terms", 4),
        ("write_back_marks_are_ignored", 13),
        ("own_queue_is_ignored", 18),
        ("permissions_are_never_recalled", 0),
    ],
)
def test_the_oracles_of_read_leases_notice(name: str, seed: int) -> None:
    """If the likely seed takes another course, later runs of the same kind are tried."""
    found = violation_with(MUTANTS[name].apply, map(read_leases_plan, range(seed, 500, len(WORLDS))))
    assert found.startswith(("stale:", "loss:", "resurrection:"))
