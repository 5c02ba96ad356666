"""Who may have a replica do its maintenance tasks now."""

from dataclasses import replace

import pytest

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import HEADER, MaintenanceTask, StatusQuery, Type
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.admission import Squash
from qunfs.protocol.replica.state_machine import Origin
from tests.simulation.scripted import CLIENT, Scripted
from tests.support.harness import RIGHTS
from tests.support.simulated_clock import WALL_ORIGIN_NS


def tasks_taken(task, origin=CLIENT, **rights):
    replica = Scripted(liar=False).replicas[0]
    taken = []
    replica._rights = {1: replace(RIGHTS, **rights)}
    replica.on_maintenance = taken.append
    (send,) = replica.step(origin, StatusQuery(task).pack(7), 0.0, WALL_ORIGIN_NS)
    assert parse_reply_untrusted(send.payload)[1].values.get("chore") == (task if taken else None)
    return taken


def test_maintenance_tasks_are_heeded_twice_a_second() -> None:
    replica = Scripted(liar=False).replicas[0]
    taken = []
    replica.on_maintenance = taken.append
    for number in range(101):
        replica.step(CLIENT, StatusQuery(MaintenanceTask.REAP).pack(number), number / 100, WALL_ORIGIN_NS)
    assert len(taken) in (3, 4)


@pytest.mark.parametrize("task", list(MaintenanceTask))
def test_who_may_write_as_root_is_heard(task) -> None:
    assert tasks_taken(task) == ([] if task is MaintenanceTask.NONE else [task])


@pytest.mark.parametrize(
    "who",
    [
        {"read_write": False},
        {"squash": Squash.ROOT},
        {"uids": (1, 9)},
        {"origin": Origin(True, 1, 1)},
        {"origin": Origin(False, 99, 1)},
    ],
    ids=["a reader", "root squashed", "no user 0", "a server", "a stranger"],
)
def test_others_only_get_the_status(who) -> None:
    assert not tasks_taken(MaintenanceTask.REWRITE, **who)


@pytest.mark.parametrize("body", [(0,), (-1,), (len(MaintenanceTask),), (True,), (1, 1), (b"",), 1])
def test_an_unknown_maintenance_task_is_malformed(body) -> None:
    with pytest.raises(MalformedMessage):
        parse_to_server_untrusted(HEADER.pack(Type.STATUS, 7) + pack(body), 1)
