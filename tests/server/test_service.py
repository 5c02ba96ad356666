"""The service loop: what one peer sends in one wake-up costs the others neither memory nor the log."""

import logging
import math
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.replica.state_machine import Origin, Send
from qunfs.server.service import REPLY_BYTES_AT_ONCE, Service

pytestmark = [pytest.mark.full, pytest.mark.pure]
ORIGIN = Origin(False, 1, 1)


def service_with(step: Any) -> tuple[Any, Any]:
    """A service that hears of frames and nothing else, and its only connection."""
    connection = Mock(peer=Peer("client", 1), closed=False)
    made = Service.__new__(Service)
    made.registers = Mock()
    made._is_voting = {}
    made.__dict__.update(
        _replica=SimpleNamespace(step=step, changes=bytes, growth=SimpleNamespace(changed=set())),
        _to_throttle=set(),
        _shunned={},
        _drill=None,
        _scheduler=Mock(),
        _store=Mock(damaged=(), disk=Mock(is_unlinked=bool)),
        _damaged_logged=0,
        _reactor=Mock(),
        _origins={connection: ORIGIN},
        _links={1: connection},
        _warned_at={},
        _batches=0,
        _frames=0,
    )
    return made, connection


def test_large_answers_leave_before_the_whole_wakeup_is_answered() -> None:
    large = bytes(REPLY_BYTES_AT_ONCE // 4)
    waiting = 0
    most = 0

    def step(*_arguments: object) -> list[Send]:
        nonlocal waiting, most
        waiting += len(large)
        most = max(most, waiting)
        return [Send(ORIGIN, -1, large)]

    def sent(payload: bytes) -> None:
        nonlocal waiting
        assert service._store.commit.called
        waiting -= len(payload)

    service, connection = service_with(step)
    connection.send.side_effect = sent
    service.on_frames([(connection, b"question")] * 100)
    assert connection.send.call_count == 100
    assert most <= 2 * REPLY_BYTES_AT_ONCE


def test_a_client_that_is_cut_off_for_not_reading_gets_no_more_answers() -> None:
    step = Mock(return_value=[Send(ORIGIN, -1, bytes(REPLY_BYTES_AT_ONCE // 4))])
    service, connection = service_with(step)

    def too_slow(_payload: bytes) -> None:
        connection.closed = True

    connection.send.side_effect = too_slow
    service.on_frames([(connection, b"question")] * 100)
    assert step.call_count < 10


def test_a_malformed_message_is_the_last_that_is_looked_at(caplog: pytest.LogCaptureFixture) -> None:
    step = Mock(side_effect=MalformedMessage("nonsense"))
    service, connection = service_with(step)
    with caplog.at_level(logging.WARNING, "qunfs.server"):
        service.on_frames([(connection, b"?")] * 1000)
    assert step.call_count == 1
    assert len(caplog.records) == 1
    assert connection.close.call_count == 1


def test_reconnecting_to_send_nonsense_does_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    service, _ = service_with(Mock(side_effect=MalformedMessage("nonsense")))
    with caplog.at_level(logging.WARNING, "qunfs.server"):
        for _ in range(100):
            again = Mock(peer=Peer("client", 1), closed=False)
            service._origins[again] = ORIGIN
            service.on_frames([(again, b"?")])
            assert again.close.called
    assert len(caplog.records) == 1


def test_a_client_that_wastes_work_is_throttled_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    service, connection = service_with(Mock(return_value=[]))
    with caplog.at_level(logging.WARNING, "qunfs.server"):
        for _ in range(3):
            service._to_throttle.add(1)
            service.on_frames([(connection, b"?")])
    assert service._scheduler.put_off.call_args_list == [((Peer("client", 1),),)] * 3
    assert not service._to_throttle
    assert len(caplog.records) == 1


def test_notes_that_wait_are_written_though_nobody_asks_for_anything() -> None:
    service, _ = service_with(None)
    service._replica.announce_start = lambda _now: []
    service.__dict__.update(_durability="sync", _announced_at=-math.inf)
    service._announce_start()
    assert service._store.commit.called
