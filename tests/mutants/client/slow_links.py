"""Broken rules for slow servers and links."""

from qunfs.protocol.client import distances
from qunfs.protocol.client.distances import Distances
from qunfs.protocol.client.quorum_rpc import QuorumRpc
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.in_flight import InFlight
from qunfs.protocol.model.quorum import ThresholdQuorums, completing
from qunfs.protocol.replica.object_sync import Synchroniser
from qunfs.protocol.replica.peer_requests import PeerRequest
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

RULES = "qunfs/protocol/model/in_flight.py"
TESTS = "tests/protocol/test_slow_links.py::test_"
BYTES = f"{TESTS}a_link_ten_times_slower_carries_hardly_more_bytes"


@mutant("a request in transit is not repeated", RULES, f"{BYTES}[queries]")
def requests_in_transit_are_resent() -> None:
    """A client fills its link with copies."""
    returns(InFlight.has, False, inside=QuorumRpc._resend_dropped)


@mutant("a page in transit is not requested again", RULES, f"{BYTES}[rebuild]")
def pages_in_transit_are_requested_again() -> None:
    """A rebuilding server fills its link with copies."""
    returns(InFlight.has, False, inside=PeerRequest.ask)


@mutant("a ping finds out what was dropped", RULES, f"{TESTS}dropped_requests_are_sent_again")
def nobody_pings() -> None:
    """A dropped request is awaited for ever."""
    returns(InFlight.take_ping, False)


@mutant(
    "a peer is late only in comparison",
    RULES,
    "tests/protocol/test_slow_links.py::test_a_slow_link_does_not_change_the_quorum",
    f"{BYTES}[syncs]",
)
def fetches_have_fixed_timeouts() -> None:
    """Every peer is asked for every chunk."""
    returns(InFlight.allowed_s, 0.0)


@mutant("a server is late only in comparison", RULES, f"{TESTS}a_slow_link_does_not_change_the_quorum")
def slow_links_cause_probes() -> None:
    """A client on a slow link sends everything to all servers."""
    returns(QuorumRpc._is_link_slow, False)


@mutant("t servers cannot set the pace", RULES, f"{TESTS}a_peer_that_trickles_delays_fetches_no_more_than_a_silent_one")
def the_slowest_sets_the_pace() -> None:
    """A liar that trickles is waited for."""
    returns(ThresholdQuorums.exceeds_faulty, True, inside=completing)


@mutant("concurrent fetches use t+1 sources", RULES, f"{BYTES}[syncs]")
def one_source_for_all_fetches() -> None:
    """The source seems late beside peers that send only digests."""
    wrap(Synchroniser._order, lambda real, self, job, now: setattr(job, "turn", 0) or real(self, job, now))


@mutant("a long answer comes from one server at a time", RULES, f"{BYTES}[long_answers]")
def long_answers_from_the_late_server() -> None:
    """All servers end up sending the answer."""
    replace(QuorumRpc.first_of, lambda self, order, now: order[0])


@mutant("a slow server is asked last", RULES, f"{TESTS}a_slow_server_costs_nothing[round_trips-0.001-0.008]")
def distance_is_ignored() -> None:
    """The farthest server sets the speed."""
    returns(ServerSuspicion.set_far, None)


@mutant("only t servers count as slow", RULES, f"{TESTS}only_a_server_that_can_be_spared_is_avoided")
def all_slow_servers_are_equal() -> None:
    """The farthest server is used in place of the second farthest."""
    returns(distances.is_clearly_slower, True, inside=Distances._set_lag)


@mutant(
    "reads go to slow servers too", RULES, f"{TESTS}what_only_a_distant_server_can_confirm_is_read_in_one_round_trip"
)
def reads_skip_slow_servers() -> None:
    """Reading what others wrote takes two round trips."""
    returns(QuorumRpc._far_to_read, 0)


@mutant("slow servers are measured again", RULES, f"{TESTS}a_server_that_has_become_fast_is_used_again")
def slow_for_ever() -> None:
    """Preferred quorums never return."""
    wrap(Distances._set_lag, lambda real, self, server, lag_s, now: real(self, server, lag_s, now + 1e9))
