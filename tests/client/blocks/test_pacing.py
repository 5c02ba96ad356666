"""The limit on an upload's rate, against a model of a link with a deep buffer."""

import pytest

from qunfs.client.blocks.dispatcher import TICK_S
from qunfs.client.blocks.pacing import Pacer
from qunfs.net.tcp import Traffic


def upload(rate, idle_s, foreign_s=0.0):
    """Return the share of the link that a minute's upload uses, and the longest queue in its second half."""
    pacer = Pacer()
    queued = 0.0
    carried = 0.0
    waits = []
    sent = 0.0
    for tick in range(int(60 / TICK_S)):
        round_trip_s = idle_s + foreign_s + queued / rate
        sending = Traffic(round_trip_s, delivered=carried, in_flight=sent / TICK_S * round_trip_s)
        limit = pacer.limit(sending, idle_s, tick * TICK_S)
        queued += min(limit, 2 * rate) * TICK_S
        sent = min(queued, rate * TICK_S)
        queued = min(queued - sent, rate)
        carried = carried + sent
        waits.append(queued / rate)
    return carried / rate / 60, max(waits[len(waits) // 2 :])


@pytest.mark.parametrize(("rate", "idle_s"), [(1e5, 0.02), (1e8, 0.0002), (1e8, 0.15)])
def test_an_upload_fills_the_link_but_not_its_buffer(rate, idle_s):
    used, wait_s = upload(rate, idle_s)
    assert used > 0.95
    assert wait_s < 0.2


def test_other_traffic_does_not_starve_an_upload():
    assert upload(1e6, 0.02, foreign_s=0.5)[0] > 0.85
