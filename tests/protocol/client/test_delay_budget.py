"""Whom a client asks when one server of the preferred quorum is late (qunfs/protocol/client/quorum_rpc.py)."""

import pytest

from qunfs.protocol.client.delay_budget import DelayBudget
from qunfs.protocol.client.quorum_rpc import PROBE_MIN_S, QuorumRpc
from qunfs.protocol.model.messages import BODY_HEADER, Type
from qunfs.protocol.model.quorum import threshold
from tests.protocol.rounds import AnyQuorum

pytestmark = pytest.mark.pure

USUAL_S = 0.001
LATE = 2
SPARE = 5


def run(delays):
    """A phase for each delay of the late server; how long all took, and how many began without that server."""
    rpc = QuorumRpc(threshold(1))
    now = 0.0
    without = 0
    for server in range(6):
        rpc.connected(server, now)
    for delay in delays:
        phase = AnyQuorum("any", range(6), ())
        rpc.start(phase, now)
        reply = BODY_HEADER.pack(Type.UPDATE_REPLY, phase.number, 1) + b"\0"
        now += USUAL_S
        for server in set(phase.asked) - {LATE}:
            rpc.receive(server, reply, now)
        if LATE not in phase.asked:
            without += 1
            continue
        now += delay
        rpc.tick(now)
        if SPARE in phase.asked:
            rpc.receive(SPARE, reply, now)
        rpc.receive(LATE, reply, now)
    return now, without


@pytest.mark.full
@pytest.mark.parametrize("pause", [0.02, 0.09])
def test_a_pause_now_and_then_leaves_the_quorum_as_it_is(pause):
    _, without = run(([0.0] * 2000 + [pause]) * 5)
    assert without == 0


@pytest.mark.full
@pytest.mark.parametrize("delay", [0.012, 0.045, 0.09])
def test_a_server_that_is_always_late_costs_a_small_share(delay):
    seconds, _ = run([delay] * 10_000)
    assert seconds < 10_000 * USUAL_S * 1.1


def test_one_pause_counts_once_however_many_operations_wait():
    lateness = DelayBudget()
    assert all(lateness.is_excused(0, 0.04, 7 + reply / 100_000) for reply in range(64))


def first_asked_after_pauses(pauses, times, every_s=1):
    """Servers reply after their pauses, every so often; whom the client asks first after each time."""
    rpc = QuorumRpc(threshold(1))
    asked = set()
    for server in range(6):
        rpc.connected(server, 0.0)
    for second in [every_s * time for time in range(times)]:
        phase = AnyQuorum("any", range(6), ())
        rpc.start(phase, second)
        asked.add(tuple(sorted(phase.asked)))
        rpc.tick(second + PROBE_MIN_S + USUAL_S)
        for pause, server in sorted((pause, server) for server, pause in enumerate(pauses)):
            rpc.tick(second + pause)
            rpc.receive(server, BODY_HEADER.pack(Type.UPDATE_REPLY, phase.number, 1) + b"\0", second + pause)
        rpc.cancel(phase)
    return asked


def test_a_pause_of_all_is_held_against_none():
    assert first_asked_after_pauses([0.20, 0.21, 0.22, 0.23, 0.24, 0.25], 30) == {(0, 1, 2, 3, 4)}
    assert first_asked_after_pauses([1.20, 1.21, 1.22, 1.23, 1.24, 1.25], 2, 1.5) == {(0, 1, 2, 3, 4)}


def test_a_server_cannot_hide_a_longer_pause_behind_that_of_all():
    assert (0, 1, 3, 4, 5) in first_asked_after_pauses([0.06, 0.06, 0.22, 0.06, 0.06, 0.06], 2)


def test_a_silent_server_is_not_forgiven_what_it_cost_before_the_others_paused():
    rpc = QuorumRpc(threshold(1))
    for server in range(6):
        rpc.connected(server, 0.0)
    for now in (0.0, 1.0):
        phase = AnyQuorum("any", range(6), ())
        rpc.start(phase, now)
        reply = BODY_HEADER.pack(Type.UPDATE_REPLY, phase.number, 1) + b"\0"
        for server in set(phase.asked) - {LATE} if now == 0 else ():
            rpc.receive(server, reply, now + USUAL_S)
        rpc.tick(now + 0.06)
        rpc.cancel(phase)
    for server in (LATE, 0, 1, 3, 4, SPARE):
        rpc.receive(server, reply, 1.07)
    assert rpc.silent(1.08) == [LATE]


def test_a_liar_cannot_hide_behind_one_slow_server():
    rpc = QuorumRpc(threshold(1))
    for server in range(6):
        rpc.connected(server, 0.0)
    phase = AnyQuorum("any", range(6), ())
    rpc.start(phase, 0.0)
    for server in set(phase.asked) - {LATE}:
        rpc.receive(server, BODY_HEADER.pack(Type.UPDATE_REPLY, phase.number, 1) + b"\0", USUAL_S)
    rpc.tick(0.06)
    rpc.tick(0.12)
    rpc.receive(LATE, BODY_HEADER.pack(Type.UPDATE_REPLY, phase.number + 1, 1) + b"\0", 0.2)  # answers nothing
    assert rpc.silent(0.2) == [LATE, SPARE]
