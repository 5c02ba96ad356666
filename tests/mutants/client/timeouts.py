"""These mutants break how commands and jobs tell slow servers from silent ones."""

import math

from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.client.driver.timeouts import LinkMonitor
from qunfs.maintenance.scan.stragglers import deadline_for_rest
from qunfs.protocol.model.in_flight import usual_time
from qunfs.protocol.model.quorum import ThresholdQuorums
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/client/driver/timeouts.py"
TESTS = "tests/client/driver/test_timeouts.py::test_"
SEVERAL = f"{TESTS}only_several_slow_servers_lengthen_a_wait"


@mutant("a timeout bounds one request", WHERE, f"{TESTS}a_timeout_bounds_each_request", quick=False)
def a_timeout_bounds_a_sequence() -> None:
    """A sequence of slow requests fails although each succeeds."""
    wrap(LinkMonitor.watch, lambda real, links, **_: real(links))


@mutant("a job that advances goes on", WHERE, f"{TESTS}a_job_times_only_its_oldest_operation", quick=False)
def a_job_times_all_operations() -> None:
    """A job fails because its operations wait behind each other."""
    replace(ClientNetworkDriver.stalled, ClientNetworkDriver.waiting)


@mutant("one slow server lengthens no timeout", WHERE, SEVERAL, quick=False)
def the_slowest_server_sets_timeouts() -> None:
    """A liar gains time by seeming far."""
    replace(usual_time, lambda _, times: max(times.values(), default=0.0))


@mutant("one server's bytes restart no timeout", WHERE, SEVERAL, quick=False)
def any_bytes_restart_timeouts() -> None:
    """A liar gains time by trickling a reply."""
    replace(ThresholdQuorums.exceeds_malevolent, lambda _, mask: bool(mask), inside=LinkMonitor.sample)


@mutant("the last servers are compared with the others", WHERE, "tests/admin/health/test_probe.py", quick=False)
def the_last_server_has_no_deadline() -> None:
    """A liar delays the check by a timeout for each request."""
    returns(deadline_for_rest, math.inf)


@mutant(
    "a far server may borrow time for its handshake", WHERE, "tests/admin/health/test_direct_queries.py", quick=False
)
def a_handshake_borrows_no_time() -> None:
    """Status calls a far server silent."""
    returns(LinkMonitor.round_trip_s, 0.0)
