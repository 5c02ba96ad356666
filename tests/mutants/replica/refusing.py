"""Broken checks: MACs, the bound on time, admission, repeats, currentness and arguments."""

from qunfs.protocol.replica import admission as ad
from qunfs.protocol.replica import queries as rd
from qunfs.protocol.replica import state_machine as r
from qunfs.protocol.replica import turns as t
from tests.mutants.mutant import become, mutant, rewrite

AUTHENTICATORS = "docs/protocol.md, MACs say who, to whom, and of what; paper 3.5"
REQUEST = "docs/protocol.md, views of exactly a quorum; paper Figure 3, 1000-1008"
SERVER = "paper Figure 3, 1000-1030"
ADMISSION = "docs/protocol.md, smaller rules (rights, credentials and times)"
SHAPES = "docs/decisions/0007"

LISTS = "docs/protocol.md, lists of objects"
MACS = "tests/protocol/test_authenticator.py"
SCENARIOS = "tests/protocol/test_scenarios.py"
ROLL = "tests/protocol/test_roll.py"
FLOODS = "docs/protocol.md, smaller rules"
HOSTILE = "tests/protocol/test_hostile_input.py"
RULES = "tests/protocol/test_rules_server.py"


# ---- authenticators


# ---- requests


@mutant("CULLED and not cull", REQUEST, f"{RULES}::test_a_history_with_a_bad_mac_is_refused_and_not_culled")
def cull_and_go_on() -> None:
    """The histories of up to b servers that are not valid are overlooked."""
    rewrite(r.Replica._update, ("if culled:", "if len({one.server for one in culled}) > self.quorums.b:"))


@mutant("evidence is authenticated as views are", REQUEST, f"{RULES}::test_evidence_with_a_bad_mac_is_refused_too")
def evidence_unchecked() -> None:
    """Whatever a client shows as evidence is believed."""
    rewrite(r.Replica._invalid, ("(*request.views, *request.evidence)", "request.views"))


@mutant("a bound on time", REQUEST, f"{SCENARIOS}::test_times_beyond_the_bound_are_culled")
def time_unbounded() -> None:
    """One server may show a time that leaves no room for others."""
    rewrite(r.Replica._invalid, ("history.latest.lt.time > newest", "False"))


@mutant("whose MAC does not hold is not merely late", REQUEST, f"{SCENARIOS}::test_times_beyond_the_bound_are_culled")
def late_histories_need_no_macs() -> None:
    """A time that anybody may have made up is passed for one that its server has issued."""
    rewrite(
        r.Replica._invalid,
        ("invalid = self._authenticator", "invalid = [] if history.latest.lt.time > newest else self._authenticator"),
    )


@mutant(
    "the bound on time is absolute",
    "docs/protocol.md, the bound on time",
    f"{SCENARIOS}::test_one_liar_cannot_wedge_an_object_with_high_times",
)
def time_bound_relative_to_own_history() -> None:
    """The bound is relative to what the server holds itself."""
    rewrite(
        r.Replica._invalid,
        ("wall_ns // 1000 + self.limits.time_ahead_max", "0"),
        ("obj = histories.obj", "obj = histories.obj; newest = self.store.history(obj).latest.lt.time + (1 << 30)"),
    )


@mutant("rights", ADMISSION, f"{RULES}::test_admission")
def readers_may_update() -> None:
    """A read-only client may update."""
    rewrite(ad.refusal, ("if not rights.read_write:", "if False:"))


@mutant("credentials are those that the cluster file grants", ADMISSION, f"{RULES}::test_admission")
def credentials_unchecked() -> None:
    """A client may act for anybody."""
    become(ad.credentials_refusal, lambda rights, operation: None)


@mutant("client time within a window", ADMISSION, f"{RULES}::test_admission")
def client_time_unchecked() -> None:
    """A client's clock may say anything."""
    become(ad.in_time, lambda operation, wall_ns, limits: True)


@mutant("repairs of readers are rate limited", ADMISSION, f"{RULES}::test_readers_may_repair_now_and_then")
def repairs_unlimited() -> None:
    """A reader may ask for any number of repairs."""
    become(ad.RepairRate.allows, lambda self, client, obj, now: True)


@mutant("ids are for who may look everywhere", LISTS, f"{ROLL}::test_who_may_not_act_for_root_learns_no_ids")
def ids_for_everybody() -> None:
    """Any client may have the objects listed."""
    become(ad.may_list, lambda rights: True)


@mutant("lists are rate limited", LISTS, f"{ROLL}::test_listing_takes_no_more_than_its_share_of_a_replica")
def lists_unlimited() -> None:
    """A client may keep replicas busy with lists."""
    rewrite(r.Replica._roll, ("if not self._roll_rate.allows(origin.principal, 0, now):", "if False:"))


@mutant("an update names its home and sequence", "docs/protocol.md, exactly once", f"{RULES}::test_admission")
def updates_without_a_home() -> None:
    """An update that no object remembers is run."""
    rewrite(r.Replica._admit, ("request.operation.home == 0 or request.operation.sequence == 0", "False"))


# ---- repeats


@mutant("a repeat gets the stored answer", SERVER, f"{RULES}::test_a_repeat_gets_the_stored_answer_and_nothing_runs")
def repeats_unknown() -> None:
    """A request that was accepted before is judged like a new one."""
    become(r.Replica._repeated, lambda self, candidate, own: None)


@mutant(
    "a repeat gets the stored answer",
    SERVER,
    "tests/protocol/test_execution.py::test_a_repeated_request_gets_the_stored_answer",
)
def repeats_known_by_history_only() -> None:
    """An answer is forgotten when its record is pruned."""
    rewrite(r.Replica._repeated, ("self._answers.get(candidate.wire)", "None"))


# ---- currentness


@mutant("currentness", SERVER, f"{RULES}::test_a_method_on_a_view_that_is_behind_fails")
def currentness_unchecked() -> None:
    """A candidate is accepted over anything later."""
    become(r._is_current, lambda candidate, own: True)


@mutant("currentness on every object", SERVER, f"{RULES}::test_one_object_that_is_ahead_fails_the_whole_update")
def currentness_of_the_first_object() -> None:
    """Only one object of an update need be current."""
    rewrite(r._is_current, ("candidate.cur)", "candidate.cur[:1])"))


@mutant("latest <= cur", SERVER, f"{RULES}::test_a_late_server_accepts_at_its_current_time")
def currentness_strict() -> None:
    """A history that ends at cur itself is not current."""
    rewrite(r._is_current, (".latest.lt > current", ".latest.lt >= current"))


@mutant("latest <= cur and not lt_co", SERVER, f"{RULES}::test_a_barrier_is_accepted_over_what_it_has_seen")
def currentness_at_lt_co() -> None:
    """What counts is lt_co, so that barriers and copies stay outside."""
    rewrite(r._is_current, ("candidate.cur)", "candidate.lt_co)"))


@mutant("FAIL shows the current histories", SERVER, f"{RULES}::test_a_method_on_a_view_that_is_behind_fails")
def fail_without_histories() -> None:
    """A client that is behind is not told where the server stands."""
    rewrite(r.Replica._fail, ("histories=self._current(candidate.objects)", ""))


# ---- arguments


# ---- what one client may have a replica do


@mutant(
    "adoptions that come to nothing are few",
    FLOODS,
    f"{HOSTILE}::test_adoptions_that_nobody_vouches_for_are_few",
)
def any_number_of_questions() -> None:
    """A client that makes records up has all servers asking each other."""
    become(ad.RepairRate.charge, lambda self, client, obj, tokens, now: None)


@mutant(
    "MACs for unused ids are few",
    FLOODS,
    f"{HOSTILE}::test_macs_of_objects_that_nobody_has_used_are_so_many_a_second",
)
def macs_for_any_id() -> None:
    """A client that makes ids up has a replica make MACs for each."""
    become(rd.Reader._may_have_unused, lambda self, client, now: True)


@mutant(
    "who asks too much in vain is not read for a while",
    FLOODS,
    f"{HOSTILE}::test_who_floods_a_replica_in_vain_is_reported_until_it_stops",
)
def floods_are_read() -> None:
    """Reading a flood takes a replica's time even if the answers are short."""
    become(ad.Patience.try_with, lambda self, client, questions, now: None)


@mutant(
    "who does not wait for its turn is not answered",
    FLOODS,
    "tests/protocol/test_turns.py::test_who_does_not_wait_for_its_turn_is_answered_no_more",
)
def everybody_is_answered() -> None:
    """Who goes on asking out of turn takes as much of a replica's time as before."""
    become(t.Turns.is_deaf, lambda self, client, objects, time: False)
