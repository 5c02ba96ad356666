"""The announced time covers all phases."""

import pytest

from qunfs.bench.levels.forecast import Forecast

pytestmark = pytest.mark.quick


def announced(delays_ms=(0,), *, predicts=False, disturbed=False, mounts=1, **more):
    """The totals after each of three rounds of 100 s, which begin after 10 s."""
    now = [0]
    totals = []
    forecast = Forecast(str, [*delays_ms], 3, predicts, clock=lambda: now[0], **more)
    records = [{"workload": "command", "operations": 1, "round_trips_per_op": 1000, "runs": [{"disturbed": disturbed}]}]
    records[0]["mounts"] = mounts
    now[0] = 10
    forecast.begin_rounds(10)
    for number in (1, 2, 3):
        now[0] += 100
        totals.append(forecast.end_round(number, records))
    return totals


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        ({}, 316),
        ({"predicts": True}, 316 + 13 + 390),
        ({"predicts": True, "disturbed": True}, 316),
        ({"delays_ms": (1, 11)}, 316 + 13 + 330),
        ({"delays_ms": (1, 11), "mounts": 5}, 316 + 13 + 306),
        ({"predicts": True, "slices_s": (200, 0), "last_s": 50}, 316 + 200 + 13 + 60 + 50),
    ],
)
def test_steady_rounds_give_the_same_total_from_the_first_on(given, seconds):
    assert announced(**given) == [pytest.approx(seconds)] * 3
