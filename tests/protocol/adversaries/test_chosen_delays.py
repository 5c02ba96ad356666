"""b liars that answer correctly, and choose when (qunfs/protocol/client/quorum_rpc.py).

The client begins phases at a steady pace, so several are open while a liar holds its replies.  What liars cost is the
share of the phases that they hold up.
"""

from functools import partial

import pytest

from qunfs.protocol.client.delay_budget import ALLOWED_S, ALLOWED_SHARE
from qunfs.protocol.client.quorum_rpc import PROBE_MIN_S, SETTLE_MIN_S, QuorumRpc
from qunfs.protocol.model.messages import BODY_HEADER, Type
from qunfs.protocol.model.quorum import threshold
from tests.protocol.rounds import AnyQuorum

pytestmark = [pytest.mark.full, pytest.mark.pure]

STEP_S = 0.004
"""Between two phases."""
USUAL_S = 0.001
STEPS = 3000
UNNOTICED = int(SETTLE_MIN_S / STEP_S)
UNPROBED = int(PROBE_MIN_S / STEP_S)
"""Steps for which a reply can be held."""


class Quorum(AnyQuorum):
    def judge(self, _final):
        return self.replies >= self.sufficient or None


# A plan gets the steps at which the open requests came, and says which are answered now, in which order.


def each_after(steps, held, step):
    return [asked for asked in held if step - asked >= steps]


def oldest_first(steps, held, step):
    """The last reply is in time, as if the server had recovered."""
    return list(held) if step - held[0] >= steps else []


def newest_first(steps, held, step):
    """The long waits seem to overlap with a short one."""
    return oldest_first(steps, held, step)[::-1]


def share_held_up(b, plan):
    quorums = threshold(b)
    rpc = QuorumRpc(quorums)
    replies = {}
    held_up = 0
    held = {liar: [] for liar in range(b)}
    for server in range(quorums.n):
        rpc.connected(server, 0.0)
    waiting = {}
    for step in range(STEPS):
        now = step * STEP_S
        phase = Quorum("any", range(quorums.n), ())
        rpc.start(phase, now)
        rpc.tick(now)
        waiting[phase], replies[step] = step, BODY_HEADER.pack(Type.UPDATE_REPLY, phase.number, 1) + b"\0"
        for one, began in waiting.items():
            for server in [server for server, asked in one.asked.items() if asked == now]:
                if server in held:
                    held[server].append(began)
                else:
                    rpc.receive(server, replies[began], now + USUAL_S)
        at_work = next((liar for liar in held if held[liar]), None)  # the others save their allowance
        for liar, own in held.items():
            for began in plan(own, step) if liar == at_work else list(own):
                own.remove(began)
                rpc.receive(liar, replies[began], now + USUAL_S)
        while rpc.finished:
            held_up += step - waiting.pop(rpc.finished.pop()[0]) > UNNOTICED
    return held_up / STEPS


@pytest.mark.parametrize("steps", [UNPROBED, UNPROBED + 1], ids=["before the probe", "after it"])
@pytest.mark.parametrize("plan", [each_after, oldest_first, newest_first])
@pytest.mark.parametrize("b", [1, 3])
def test_each_liar_costs_its_allowance_at_most(b, plan, steps):
    at_first = 2 * ALLOWED_S / (STEPS * STEP_S)
    assert 0 < share_held_up(b, partial(plan, steps)) < b * (ALLOWED_SHARE + at_first)
