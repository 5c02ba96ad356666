"""Broken checks of the histories in a request: their MACs and the bound on time."""

import math

from qunfs.protocol.replica import culling
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import wrap
from tests.mutants.replica._arguments import Altered, latest_call

TIME_BOUND = "docs/internals/protocol.md, the bound on time"
REQUEST = "docs/internals/protocol.md, views of exactly a quorum; paper Figure 3, 1000-1008"

RULES = "tests/protocol/replica/test_admission.py"
SCENARIOS = "tests/protocol/test_scenarios.py"


@mutant("CULLED and not cull", REQUEST, f"{RULES}::test_a_history_with_a_bad_mac_is_refused_and_not_culled")
def cull_and_go_on() -> None:
    """The histories of up to b servers that are not valid are overlooked."""

    def overlook_a_few(real, self, *rest):
        culled = real(self, *rest)
        return culled if len({one.server for one in culled}) > self.quorums.b else ()

    wrap(Replica._invalid, overlook_a_few)


@mutant("evidence is authenticated as views are", REQUEST, f"{RULES}::test_evidence_with_a_bad_mac_is_refused_too")
def evidence_unchecked() -> None:
    """Whatever a client shows as evidence is believed."""
    wrap(culling.invalid_in, lambda real, request, *rest: real(Altered(request, evidence=()), *rest))


@mutant("a bound on time", TIME_BOUND, f"{SCENARIOS}::test_times_beyond_the_bound_are_culled")
def time_unbounded() -> None:
    """One server may show a time that leaves no space for others."""
    wrap(culling._check, lambda real, authenticator, time_max, *rest: real(authenticator, math.inf, *rest))


@mutant("whose MAC does not hold is not merely late", REQUEST, f"{SCENARIOS}::test_times_beyond_the_bound_are_culled")
def late_histories_need_no_macs() -> None:
    """A time that anybody may have made up is passed for one that its server has issued."""

    def believe_the_late(real, authenticator, time_max, obj, history, *rest):
        if history.latest.lt.time > time_max:
            authenticator = Altered(authenticator, invalid=lambda *args: [])
        real(authenticator, time_max, obj, history, *rest)

    wrap(culling._check, believe_the_late)


@mutant(
    "the bound on time is absolute",
    "docs/internals/protocol.md, the bound on time",
    f"{SCENARIOS}::test_one_liar_cannot_wedge_an_object_with_high_times",
)
def time_bound_relative_to_own_history() -> None:
    """The bound is relative to what the server holds itself."""
    checking = latest_call(Replica._invalid)

    def relative(real, authenticator, time_max, obj, *rest):
        real(authenticator, checking.self.store.history(obj).latest.lt.time + (1 << 30), obj, *rest)

    wrap(culling._check, relative)
