import errno

import pytest

from qunfs.bench.harness.result_format import record
from qunfs.bench.harness.rounds import in_rounds, set_ratio
from qunfs.protocol.model.errors import LocalError


def contestant(name, rates, order, **more):
    def turn(number):
        order.append(f"{name}{number}")
        return [record({"variant": name}, [{"ops_per_s": rates[number - 1], "projected": 7}], **more)]

    return name, turn


def test_turns_alternate_and_a_share_is_the_median_of_those_within_rounds():
    order = []
    turns = [contestant("a", [10, 20, 90], order), contestant("b", [100, 40, 100], order)]
    ours, theirs = in_rounds(3, turns, lambda _: None, lambda both: set_ratio("share", both[0]["runs"][0], both[1]))
    assert order == ["a1", "b1", "a2", "b2", "a3", "b3"]
    assert (ours["variant"], ours["repeat"], ours["ops_per_s"], theirs["ops_per_s"]) == ("a", 3, 20, 100)
    assert ours["share"] == 0.5


def test_a_figure_is_unknown_only_when_it_is_in_every_round():
    (some,) = in_rounds(3, [contestant("a", [None, 2, 4], [], projected=None)], lambda _: None)
    assert (some["ops_per_s"], some["projected"]) == (3, None)


def test_the_turn_that_failed_is_named():
    def failing(number):
        if number == 2:
            raise OSError(errno.EIO, "Input/output error")
        return []

    with pytest.raises(LocalError, match=r"^b, round 2 of 3: .*Input/output error"):
        in_rounds(3, [contestant("a", [1, 1, 1], []), ("b", failing)], lambda _: None)
