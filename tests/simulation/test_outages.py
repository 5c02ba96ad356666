"""Updates that come late destroy nothing, arrive once and are reported truly; the oracles notice when they do not."""

import os
from collections.abc import Callable

import msgpack
import pytest

from qunfs.delegation import conflicts
from qunfs.delegation.write_back_queue import Backlog, Entry
from qunfs.objects.state import unpack_attributes
from qunfs.protocol.client import removal_check, update
from qunfs.protocol.model import lease
from qunfs.protocol.model.errors import WrongClock
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import ThresholdQuorums
from qunfs.protocol.replica import delegation_checks
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.running import _in_child
from tests.simulation.runner import Workers, complaint, run
from tests.simulation.tally import PATHS, Tally
from tests.simulation.world import Plan


def _plan(seed: int, b: int = 1, t: int | None = None) -> Plan:
    return Plan(seed, b, t, workload="outages")


def _clean(plans: list[Plan], jobs: int = 1) -> Tally:
    tally = Tally()
    with Workers(jobs) as workers:
        for outcome in workers.run(plans):
            assert outcome.violation is None, f"python -m tests.simulation: {complaint(outcome)}"
            tally.add(outcome)
    return tally


def test_a_few_seeds_break_no_rule() -> None:
    total = _clean([*map(_plan, range(6)), _plan(0, t=2), _plan(1, t=2)]).total
    assert [path for path in ("updates replayed", "outages", "pauses", "burials") if not total[path]] == []


def test_a_seed_repeats_itself() -> None:
    assert run(_plan(1)) == run(_plan(1))


@pytest.mark.full
def test_many_seeds_walk_every_path() -> None:
    plans = [_plan(seed, b, t) for b, t, seeds in ((1, None, 60), (1, 2, 30), (2, None, 6)) for seed in range(seeds)]
    tally = _clean(plans, len(os.sched_getaffinity(0)))
    assert [path for path in PATHS["outages"] if not tally.total[path]] == []
    assert tally.vain("outages") == []


def test_a_mount_that_only_takes_an_object_causes_no_conflict() -> None:
    """One mount has queued a chmod and is cut off.  Another takes the file, as before a removal, and leaves it."""
    _clean([_plan(74)])


def test_a_refused_rewrite_takes_its_rename_along_although_a_truncation_follows() -> None:
    _clean([_plan(201999, 2)])


def _ctimes_guard_the_queue() -> None:
    """A queued SETATTR needs the ctime that its mount saw, which the late run of an earlier update has moved."""

    def add(real: Callable[..., bool], backlog: Backlog, entry: Entry, n: int) -> bool:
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


def _first_violation(breaks: Callable[[], None], t: int | None, kind: str, detail: str) -> tuple[str, str] | None:
    breaks()
    violations = (run(_plan(seed, t=t)).violation or "" for seed in range(100))
    return next(((kind, found) for found in violations if found.startswith(kind) and detail in found), None)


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
def test_the_oracles_notice(breaks: Callable[[], None], t: int | None, kind: str, detail: str) -> None:
    found = _in_child(_first_violation, (breaks, t, kind, detail), 600, "the simulator")
    assert found is not None
    assert found[1].startswith(kind)
