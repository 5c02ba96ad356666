"""Which servers are struck and restarted, and when a fault counts."""

import threading
from itertools import count
from unittest.mock import Mock, call

import pytest

from qunfs.bench.cells.faults import FaultInjector
from qunfs.bench.cells.target import FaultHadNoEffect
from qunfs.bench.rows import Fault

pytestmark = pytest.mark.quick


def injector(b, t, status=lambda: {"method": 0}):
    servers = Mock(dead=set(), ask=lambda: [status()] * (3 * t + 2 * b + 1))
    servers.system.cluster = Mock(b=b, t=t, replicates_contents=False)
    return FaultInjector(servers, launcher := Mock()), launcher


def test_the_moment_of_a_fault_is_on_the_clock_of_its_run(monkeypatch):
    monkeypatch.setattr("qunfs.bench.cells.faults.time", Mock(monotonic=lambda: 7.0))
    served = count()
    faults, launcher = injector(0, 1, lambda: {"method": next(served)})
    struck = threading.Event()
    launcher.kill.side_effect = lambda _: struck.set()
    with faults.faulted(Fault.DEAD, strikes_during=True) as strike:
        for _ in range(2):
            with strike.during():
                assert struck.wait(60)
    assert (strike.struck_after_s, launcher.kill.call_count) == (0, 1)


def test_a_liar_and_a_crash_strike_different_servers_which_are_then_restored():
    faults, launcher = injector(1, 3)
    with faults.faulted(Fault.LYING_AND_DEAD, strikes_during=False) as strike:
        assert launcher.mock_calls[-3:] == [call.start([1], as_liars=True), call.begin_lies(), call.kill(range(2, 4))]
    assert (strike.lies, launcher.end_lies.call_count) == (0, 1)
    launcher.reset_mock()
    for _ in range(2):
        with faults.faulted(Fault.HEALTHY, strikes_during=True):
            pass
    launcher.stop.assert_called_once_with([1, 2, 3])
    launcher.start.assert_any_call([1, 2, 3])


def test_a_fault_that_meets_no_work_has_no_effect():
    faults, launcher = injector(0, 1)
    with pytest.raises(FaultHadNoEffect), faults.faulted(Fault.DEAD, strikes_during=True) as strike, strike.during():
        pass
    launcher.kill.assert_not_called()


def test_a_liar_that_is_triggered_but_never_lies_has_no_effect():
    served = count()
    faults, launcher = injector(1, 1, lambda: {"method": next(served)})
    struck = threading.Event()
    launcher.begin_lies.side_effect = struck.set
    with pytest.raises(FaultHadNoEffect), faults.faulted(Fault.LYING, strikes_during=True) as strike, strike.during():
        assert struck.wait(60)
    launcher.end_lies.assert_called_once()
