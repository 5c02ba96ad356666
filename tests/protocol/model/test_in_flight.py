"""The waits that a sender remembers are those that the whole record of its replies would give."""

from random import Random

import pytest

from qunfs.protocol.model.in_flight import InFlight
from qunfs.protocol.model.quorum import threshold


@pytest.mark.parametrize("seed", range(5))
def test_the_allowed_time_follows_the_longest_wait_since_the_work_began(seed: int) -> None:
    chance = Random(seed)
    in_flight = InFlight(threshold(0))
    now = 0.0
    waits = []
    for number in range(60):
        in_flight.sent(0, number, now)
        now += (wait_s := chance.randint(1, 8) / 8)
        in_flight.answered(0, number, now)
        waits.append((now, wait_s))
        for since, _ in waits:
            assert in_flight.allowed_s(since, now) == 2 * max(wait_s for ended, wait_s in waits if ended >= since)


@pytest.mark.parametrize("count", [1, 2, 5])
def test_a_reply_ends_its_request_and_the_earlier_ones(count: int) -> None:
    for answered in range(count):
        in_flight = InFlight(threshold(0))
        for number in range(count):
            in_flight.sent(0, number, 0.0)
        in_flight.answered(0, answered, 1.0)
        assert [number for number in range(count) if in_flight.has(0, number)] == list(range(answered + 1, count))
