"""Requests that wait for object sync are bounded, for each client and for all."""

from dataclasses import replace

from qunfs.protocol.model.history import ZERO
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.replica.waiting_requests import WaitingRequests

KEYS = [(obj, ZERO.lt, None) for obj in range(3)]


def test_a_request_goes_on_when_the_last_thing_that_it_waits_for_is_there() -> None:
    waiting: WaitingRequests[str] = WaitingRequests(DEFAULT_LIMITS)
    assert waiting.add("one", 1, b"first", KEYS[:2])
    assert waiting.add("two", 2, b"second", KEYS[1:])
    assert list(waiting.ended(KEYS[0], success=True)) == []
    assert [(request.origin, request.failed) for request in waiting.ended(KEYS[1], success=False)] == [("one", True)]
    assert [(request.payload, request.failed) for request in waiting.ended(KEYS[2], success=True)] == [
        (b"second", True)
    ]
    assert not waiting._count_of


def test_one_client_leaves_space_for_others() -> None:
    """In number and in bytes."""
    waiting: WaitingRequests[str] = WaitingRequests(
        replace(DEFAULT_LIMITS, waiting_requests_max=8, waiting_bytes_max=1 << 20)
    )
    assert [waiting.add("greedy", 1, b"", KEYS) for _ in range(6)] == [True] * 4 + [False] * 2
    assert waiting.add("late", 2, b"", KEYS)
    waiting = WaitingRequests(replace(DEFAULT_LIMITS, waiting_bytes_max=80))
    assert [waiting.add("greedy", 1, bytes(10), KEYS) for _ in range(6)] == [True] * 4 + [False] * 2
    assert waiting.add("late", 2, bytes(20), KEYS)
    assert not waiting.add("late", 2, bytes(1), KEYS)
    list(waiting.ended(KEYS[0], success=True))
    list(waiting.ended(KEYS[1], success=True))
    list(waiting.ended(KEYS[2], success=True))
    assert waiting.add("greedy", 1, bytes(40), KEYS)
