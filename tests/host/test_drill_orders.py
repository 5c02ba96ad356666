"""A replica takes an order for a drill once, and only a valid one."""

import signal

import pytest

from qunfs import cluster
from qunfs.host import drill_orders, processes
from qunfs.host.drill_faults import Fault
from qunfs.host.drill_orders import Order
from qunfs.protocol.model.errors import LocalError


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    made = cluster.create(tmp_path_factory.mktemp("orders") / "c", b=0, clients=1)
    made.run_directory.mkdir(exist_ok=True)
    return made


def test_an_order_is_taken_once(made, monkeypatch):
    taken = []
    monkeypatch.setattr(processes, "replica_pid", lambda *_: 7)
    monkeypatch.setattr(processes, "send_signal", lambda *sent: taken.append((*sent, drill_orders.take(made, 0))))
    drill_orders.send(made, 0, 7, Order(Fault.DIE, 5))
    assert taken == [(7, signal.SIGUSR2, ("die", 5))]
    assert drill_orders.take(made, 0) is None


def test_an_order_is_withdrawn_if_the_replica_may_not_be_signalled(made, monkeypatch):
    def refuse(*_):
        raise LocalError("another user's")

    monkeypatch.setattr(processes, "replica_pid", lambda *_: 7)
    monkeypatch.setattr(processes, "send_signal", refuse)
    with pytest.raises(LocalError):
        drill_orders.send(made, 0, 7, Order(Fault.DIE, 5))
    assert drill_orders.take(made, 0) is None


@pytest.mark.parametrize("text", ["", "7", '["burn", 1]', '["die", 3601]', '["die", NaN]', '["die", "1"]', "[[], 1]"])
def test_an_invalid_order_is_ignored(made, text):
    (made.run_directory / "drill-0.json").write_text(text)
    assert drill_orders.take(made, 0) is None
