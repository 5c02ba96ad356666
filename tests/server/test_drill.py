"""What each stage of a drill does to a replica's messages."""

from collections import Counter
from unittest.mock import Mock

import pytest

from qunfs.host.drill_faults import Fault
from qunfs.host.drill_orders import ANNOUNCED, Order
from qunfs.protocol.model.messages import Query, QueryItem, Status, StatusQuery, UpdateReply
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.replica.state_machine import Origin, Send
from qunfs.server import drill
from qunfs.server.drill import Drill, may_follow

STATUS = StatusQuery().pack(1)
QUERY = Query((QueryItem((7,), (b"",)),)).pack(2)
CLIENT = Origin(False, 1, 1)


def test_a_fault_must_follow_its_announcement():
    stages = ["", ANNOUNCED, Fault.LIE, Fault.DIE, Fault.SLOW]
    orders = [ANNOUNCED, *(fault for fault in Fault if fault is not Fault.REPAIR)]  # That one is a client's.
    allowed = {order: [stage for stage in stages if may_follow(stage, Order(order))] for order in orders}
    assert allowed == {ANNOUNCED: [""], "lie": [ANNOUNCED], "die": [ANNOUNCED], "slow": [ANNOUNCED], "stop": stages}


def test_a_dead_replica_answers_only_status_and_leaves_no_gap():
    mount = Mock()
    check = Mock()
    dead = Drill(Fault.DIE, 0, 6, Counter())
    frames = [(mount, QUERY), (mount, STATUS), (check, STATUS), (mount, b"")]
    assert list(dead.incoming(frames, {})) == [(check, STATUS)]
    dead.end()
    assert (mount.close.call_count, check.close.call_count) == (1, 0)


@pytest.mark.parametrize(
    ("stage", "origin", "answer", "waits"),
    [
        (Fault.LIE, CLIENT, b"0", 0),
        (Fault.LIE, Origin(True, 1, 1), b"1", 0),
        (Fault.SLOW, CLIENT, b"1", 1),
        (ANNOUNCED, CLIENT, b"1", 0),
    ],
)
def test_only_a_liar_changes_answers_and_only_for_clients(monkeypatch, stage, origin, answer, waits):
    monkeypatch.setattr(drill, "time", Mock())
    connection = Mock()
    counters = Counter()
    running = Drill(stage, 0, 6, counters)
    running.delay()
    frames = [(connection, QUERY), (connection, QUERY[:3]), (connection, b"")]
    assert list(running.incoming(frames, {connection: origin})) == frames
    sent = running.outgoing(Send(origin, -1, UpdateReply(Status.ACCEPTED, answer=b"1").pack(2)))
    assert parse_reply_untrusted(sent.payload, ((7,),))[1].answer == answer
    assert (counters["drill_lies"], drill.time.sleep.call_count) == (answer != b"1", waits)
