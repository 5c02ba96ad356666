"""Requests that wait for object sync are bounded, for each client and for all."""

from dataclasses import replace

from qunfs.protocol.model.history import ZERO
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.replica.waiting_requests import WaitingRequests

KEYS = [(obj, ZERO.lt, None) for obj in range(3)]


def test_a_request_goes_on_when_the_last_thing_that_it_waits_for_is_there() -> None:
    parking: WaitingRequests[str] = WaitingRequests(DEFAULT_LIMITS)
    assert parking.add("one", 1, b"first", KEYS[:2])
    assert parking.add("two", 2, b"second", KEYS[1:])
    assert list(parking.ended(KEYS[0], success=True)) == []
    assert [(parked.origin, parked.failed) for parked in parking.ended(KEYS[1], success=False)] == [("one", True)]
    assert [(parked.payload, parked.failed) for parked in parking.ended(KEYS[2], success=True)] == [(b"second", True)]
    assert not parking._count_of


def test_one_client_leaves_room_for_others() -> None:
    """In number and in bytes."""
    parking: WaitingRequests[str] = WaitingRequests(
        replace(DEFAULT_LIMITS, waiting_requests_max=8, waiting_bytes_max=1 << 20)
    )
    assert [parking.add("greedy", 1, b"", KEYS) for _ in range(6)] == [True] * 4 + [False] * 2
    assert parking.add("late", 2, b"", KEYS)
    parking = WaitingRequests(replace(DEFAULT_LIMITS, waiting_bytes_max=80))
    assert [parking.add("greedy", 1, bytes(10), KEYS) for _ in range(6)] == [True] * 4 + [False] * 2
    assert parking.add("late", 2, bytes(20), KEYS)
    assert not parking.add("late", 2, bytes(1), KEYS)
    list(parking.ended(KEYS[0], success=True))
    list(parking.ended(KEYS[1], success=True))
    list(parking.ended(KEYS[2], success=True))
    assert parking.add("greedy", 1, bytes(40), KEYS)
