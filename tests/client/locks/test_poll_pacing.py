"""The pauses of a waiter that gets no hints."""

from qunfs.client.locks.poll_pacing import BEHIND_MAX_S, POLL_MAX_S, PollPacing


def test_one_long_hold_does_not_lengthen_the_pauses():
    pacing = PollPacing()
    pacing.behind(10, 0.0)
    assert pacing.behind(9, 6.0) < POLL_MAX_S


def test_holds_that_are_all_long_do():
    pacing = PollPacing()
    pauses = [pacing.behind(10 - turn, 6.0 * turn) for turn in range(4)]
    assert pauses[-1] == BEHIND_MAX_S


def test_waiters_without_a_slot_poll_at_different_times():
    pauses = [PollPacing().outside(bytes([seed])) for seed in range(20)]
    assert max(pauses) > 2 * min(pauses)
