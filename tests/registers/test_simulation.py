"""The theorems hold in simulated runs, do not in the controls, and their oracles notice what they should."""

from collections import Counter

import pytest

from tests.registers.oracles import UNSETTLED, Operation, Violation, judge
from tests.registers.world import CONTROLS, VARIANTS, Plan, RegisterRun, violation

SEEDS = range(100)


@pytest.mark.full
@pytest.mark.parametrize("variant", VARIANTS)
def test_the_theorems_hold(variant):
    seen = sum((RegisterRun(Plan(variant, seed)).run() for seed in SEEDS), Counter())
    assert seen["reads held to the newest value"] > 5 * len(SEEDS)
    assert min(seen["server crashes"], seen["client crashes"], seen["partitions"]) > 0
    assert bool(seen["bounds waited for"]) == ("self-timed" in variant)


@pytest.mark.full
@pytest.mark.parametrize("control", CONTROLS)
@pytest.mark.parametrize("variant", VARIANTS)
def test_a_control_reads_a_wrong_value(variant, control):
    assert any((violation(Plan(variant, seed, control)) or "").startswith("semantics") for seed in SEEDS)


@pytest.mark.parametrize(
    ("value", "at", "is_safe", "is_regular"),
    [
        (b"b", 15, True, True),
        (b"a", 15, False, False),
        (b"c", 15, False, False),
        (None, 15, False, False),
        (UNSETTLED, 15, False, False),
        (b"b", 21, True, True),
        (b"c", 21, True, True),
        (b"a", 21, True, False),
        (UNSETTLED, 21, True, False),
        (b"forged", 21, False, False),
    ],
)
def test_the_oracle(value, at, is_safe, is_regular):
    writes = [Operation(1, b"x", True, each, t, t + 3, t + 3) for each, t in ((b"a", 0), (b"b", 10), (b"c", 20))]
    operations = [*writes, Operation(2, b"x", False, value, at, at + 1)]
    for regular, holds in ((False, is_safe), (True, is_regular)):
        if holds:
            assert judge(operations, regular) == (regular or at == 15)
        else:
            with pytest.raises(Violation):
                judge(operations, regular)
