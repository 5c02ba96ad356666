"""What a trace tells of the round trips of a client with six replicas."""

from collections import defaultdict
from dataclasses import replace
from random import Random

import pytest

from qunfs.cli.round_view import round_lines
from qunfs.cli.trace_view import _without_checks
from qunfs.daemons.round_report import report_of
from qunfs.daemons.trace_source import _TraceSession
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from qunfs.server.wrong_answers import wrong_answers
from tests.support.harness import Harness, appending, fetching

A = 60
"""An object whose preferred quorum begins at server 0."""


class Traced:
    """A client that reports its rounds by ticket.  The replies of ``liar`` are falsified on their way."""

    liar = None

    def __init__(self, world, number=1):
        self.world = world
        self.origin = Origin(False, number, 1)
        self.client = world.new_client(Identity(number, bytes([number]) * 16), Random(7))
        world.connect(self.client)
        self.reports = defaultdict(list)
        self.client.on_round = self._report

    def _report(self, phase, tickets):
        for ticket in tickets:
            self.reports[ticket].append(report_of(phase, self.world.quorums.q))

    def append(self, objects, fresh=()):
        return self.client.submit_update(appending(objects, b"entry", fresh), self.world.now)

    def fetch(self, objects):
        return self.client.submit_query([fetching(objects)], self.world.now)

    def ask(self, server, payload):
        replies = self.world.deliver(server, self.origin, payload)
        if server != self.liar:
            return replies
        parsed = [parse_reply_untrusted(reply, ((A,),), self.world.quorums.n) for reply in replies]
        return [wrong_answers(reply).pack(number) for number, reply in parsed]

    def rounds_of(self, ticket):
        self.world.result(self.client, self.ask, ticket)
        return self.reports[ticket]


@pytest.fixture
def talk():
    talk = Traced(Harness(threshold(1), clients=[1, 2]))
    talk.rounds_of(talk.append([A], fresh=[A]))
    return talk


def votes(report):
    return [(reply["servers"], reply["answer"]) for reply in report["replies"]]


def test_a_query_shows_the_timestamp_of_the_update_before_it(talk):
    (update,) = talk.rounds_of(talk.append([A]))
    (query,) = talk.rounds_of(talk.fetch([A]))
    latest = str(talk.world.history(0, A).latest.lt)
    for report, request, status in [(update, "METHOD", "ACCEPTED"), (query, "QUERY", "OK")]:
        assert report["replies"] == [
            {"servers": [0, 1, 2, 3, 4], "status": status, "timestamps": (latest,), "answer": 1}
        ]
        assert (report["request"], report["asked"], report["order"]) == (request, [0, 1, 2, 3, 4], 5)
        assert (report["agreed"], report["outvoted"], report["unanswered"]) == (True, [], [])


@pytest.mark.parametrize("method", ["append", "fetch"])
def test_a_wrong_answer_is_outvoted_counted_and_named_in_the_proof(talk, method):
    talk.liar = 1
    (report,) = talk.rounds_of(getattr(talk, method)([A]))
    assert votes(report) == [([0, 2, 3, 4], 1), ([1], 2)]
    (wrong,) = report["outvoted"]
    assert (report["agreed"], wrong["servers"], talk.client.counters["outvoted"]) == (False, [1], 1)
    (finding,) = talk.client.findings()
    assert f"ledger.{method}" in wrong["text"]
    assert wrong["text"] in finding.text
    assert max(map(len, round_lines(report))) <= 80
    assert 1 not in talk.rounds_of(talk.fetch([A]))[0]["asked"]


def test_an_update_shows_the_version_of_each_object_that_it_is_conditioned_on(talk):
    latest = str(talk.world.history(0, A).latest.lt)
    (update,) = talk.rounds_of(talk.append([A, A + 6], fresh=[A + 6]))
    assert [(int(one["id"], 16), one["conditioned_on"]) for one in update["objects"]] == [
        (A, latest),
        (A + 6, "0.0.000000"),
    ]
    assert "305" not in "".join(list(round_lines(update | {"attempt": 1}))[:1])
    assert "305" in next(round_lines(update | {"attempt": 2}))


def test_attempts_are_counted_for_each_update(talk):
    other = Traced(talk.world, number=2)
    other.rounds_of(other.append([A]))
    phases = []
    talk.client.on_round = lambda phase, _: phases.append(phase)
    for _ in range(2):  # The first update has stale histories.
        talk.rounds_of(talk.append([A]))
    session = _TraceSession(None, 0, with_rounds=True)
    for _ in range(2):  # As for the members of a group.
        assert [session._attempt(phase) for phase in phases if phase.name == "METHOD"] == [1, 2, 1]


def test_lease_checks_are_left_out_and_counted_unless_they_show_a_lie():
    check = {"method": "lease.check", "outvoted": []}
    lie = check | {"outvoted": [{"servers": [1]}]}
    events = [
        {"kind": "own", "rounds": [check]},
        {"kind": "own", "rounds": [lie]},
        {"kind": "query", "rounds": [check]},
    ]
    *kept, end = _without_checks([*events, {"totals": {}}])
    assert (kept, end["totals"]) == ([events[1], {"kind": "query", "rounds": []}], {"lease checks": 2})


def test_a_long_answer_agrees_with_its_digests(talk):
    (report,) = talk.rounds_of(talk.client.submit_query([replace(fetching([A]), large=True)], talk.world.now))
    assert (votes(report), report["agreed"]) == ([([0, 1, 2, 3, 4], 1)], True)


def test_a_silent_server_is_named_and_one_that_is_behind_is_not_outvoted(talk):
    talk.world.down = {2}
    (report,) = talk.rounds_of(talk.fetch([A]))
    assert (report["asked"], report["unanswered"], report["order"]) == ([0, 1, 2, 3, 4, 5], [2], 4)
    assert (votes(report), report["outvoted"]) == ([([0, 1, 3, 4], 1), ([5], 2)], [])


def test_an_unfinished_update_is_seen_and_repaired(talk):
    talk.append([A])
    del talk.client.rpc.outgoing[2:]
    talk.world.exchange(talk.client, talk.ask)
    other = Traced(talk.world, number=2)
    reports = other.rounds_of(other.append([A]))
    assert [report["request"] for report in reports] == ["READ", "BARRIER", "COPY", "METHOD"]
    assert len({reply["timestamps"] for reply in reports[0]["replies"]}) > 1
    assert [report["order"] >= report["q"] for report in reports] == [False, True, True, True]
    assert [report["agreed"] for report in reports] == [None, None, None, True]


def test_each_update_of_a_group_gets_the_group_s_round(talk):
    tickets = [talk.append([A]) for _ in range(3)]
    methods = [[report["method"] for report in talk.rounds_of(ticket)] for ticket in tickets]
    assert methods == [["ledger.append"], ["group"], ["group"]]
