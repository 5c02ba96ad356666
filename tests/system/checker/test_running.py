"""``python -m tests.system.checker --help`` runs it longer, and with other seeds."""

import pytest

from tests.simulation.oracles import Violation
from tests.support.programs import needs_fuse
from tests.support.unusual_callers import CALLERS, build
from tests.system.checker.running import LEASE_COUNTERS, Plan, run
from tests.system.checker.scripted import SCRIPTED
from tests.system.checker.worker import CHOICES

pytestmark = [pytest.mark.long, needs_fuse]


def test_programs_get_the_right_result_or_an_error(tmp_path):
    plan = Plan(seed=13)  # which stalls and kills the mount that writes back
    print(plan, f"\nhistories and logs: {tmp_path}")
    seen = run(plan, tmp_path, print)
    assert all(seen[f"{kind} OK"] >= 50 for kind, _ in CHOICES), seen
    assert all(seen[name] for name in LEASE_COUNTERS), seen
    lacking = build(tmp_path)
    assert all(seen[f"OK by {name}"] >= 50 for name in CALLERS if name not in lacking), seen
    if lacking:
        pytest.skip(f"passed, but without some callers: {lacking}")


def test_readers_see_what_the_only_writer_has_queued(tmp_path):
    plan = Plan(seed=1, rounds=2, faults=["server", "program"], writers=1)
    print(plan, f"\nhistories and logs: {tmp_path}")
    seen = run(plan, tmp_path, print)
    assert seen["flushes for readers"] > 0, seen


def test_a_lying_block_server_changes_nothing(tmp_path):
    plan = Plan(seed=3, rounds=3, faults=["restart", "quota", "program"], liar="wrong")
    print(plan, f"\nhistories and logs: {tmp_path}")
    seen = run(plan, tmp_path, print)
    assert seen["evidence: wrong-block"], seen


@pytest.mark.full
def test_slowness_and_refused_writes_harm_nothing(tmp_path):
    kinds = ["slow-link", "refused-buffered", "refused-direct", "refused-mapped", "open-reader", "leased"]
    plan = Plan(seed=2, rounds=len(kinds), faults=kinds)
    print(plan, f"\nhistories and logs: {tmp_path}")
    seen = run(plan, tmp_path, print, SCRIPTED)
    assert all(seen[f"slow-link: {name}"] for name in ("commits queued", "heartbeats")), seen
    assert all(seen[f"leased: {name}"] for name in LEASE_COUNTERS), seen


def test_locks_that_hold_only_within_a_mount_are_found_out(tmp_path):
    with pytest.raises(Violation, match=r"^(ledger|guarded|slots)"):
        run(Plan(seed=2, rounds=3, faults=["program"], options="locallocks"), tmp_path, print)
