"""The plan of attacks, and correct clients beside real attackers."""

import pytest

from qunfs.bench.adversary import adaptive_liars, attacks, malevolent
from qunfs.bench.jobs.attack import NONE, Attack
from qunfs.bench.jobs.attackers import ATTACKS, USUAL
from qunfs.bench.rows import Cell, Fault
from tests.bench.commands.commands import place, result

__all__ = ["place"]


@pytest.mark.quick
def test_every_attack_has_a_name_of_its_own_and_a_line():
    assert len(ATTACKS) == sum(map(len, (attacks.KINDS, attacks.OF_READERS, adaptive_liars.KINDS, malevolent.KINDS)))
    assert {name for name in ATTACKS if ATTACKS[name].by_servers} == {*adaptive_liars.KINDS, *malevolent.KINDS}
    assert all(kind.description.endswith(".") for kind in ATTACKS.values())
    assert NONE not in ATTACKS
    assert "silent" not in USUAL
    assert "reader-barriers" in USUAL


@pytest.mark.quick
def test_nobody_attacks_first_and_servers_lie_last():
    plan = Attack("newer-barriers barriers", "5 1").plan(3)
    assert plan == [(NONE, 0), ("barriers", 1), ("barriers", 5), ("newer-barriers", 3)]


def test_only_attacks_get_long_runs():
    assert Attack(seconds=60).times("hoarded-leases") == (15, 60)
    assert Attack(seconds=60).times(NONE) == Attack(seconds=4).times(NONE)


def test_only_a_sound_cluster_that_tolerates_liars_is_attacked():
    cells = [Cell(b=1), Cell(b=0), Cell(b=1, fault=Fault.LYING)]
    assert [*map(Attack().suits, cells)] == [True, False, False]
    assert Attack().needs.is_used_up


@pytest.mark.long
def test_an_attack_is_measured_beside_the_same_without_it(place):
    records = result(
        "attack", "--faults", 1, "--attackers", 1, "--clients", 2, "--kinds", "reader-barriers,newer-barriers",
        "--seconds", 0.2, "--in", place,
    )["results"]  # fmt: skip
    works = ["contested", "own", "files", "quiet"]
    kinds = [(NONE, 0), ("reader-barriers", 1), ("newer-barriers", 1)]
    assert [(one["variant"], one["attackers"], one["work"]) for one in records] == [
        (*kind, work) for kind in kinds for work in works
    ]
    assert all(one["goodput_share"] == 1 and one["operations"] > 0 for one in records[: len(works)])
    for one in records:
        assert one["latency_us"]["max"] > 0  # of what is never done, the time that it has waited
        assert one["goodput_share"] >= 0
