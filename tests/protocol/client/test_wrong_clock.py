"""A client with a wrong clock takes the replicas' time (qunfs/protocol/client/update.py)."""

from random import Random

import pytest

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.errors import WrongClock, cause_of
from qunfs.protocol.model.messages import Status, Type, UpdateReply
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.support.harness import Harness, appending, fetching
from tests.support.ledgers import unpack

OBJECT = 36
ORIGIN = Origin(False, 1, 1)
HOUR_S = 3600
YEAR_S = 365 * 86400


class Stage(Harness):
    def __init__(self, client_ahead_s, b=1, t=1, follows=True):
        super().__init__(threshold(b, t), clients=[1])
        self.client = self.new_client(Identity(1, bytes(16)), Random(1))
        self.client.wall_ns += client_ahead_s * 10**9
        self.connect(self.client)
        self.taken_s = []
        """How far each time that the client has taken was off."""
        if follows:
            self.client.follow_clocks(lambda wall_ns: self.taken_s.append((wall_ns - self.wall_ns) / 1e9))

    def ask(self, server, payload):
        return self.deliver(server, ORIGIN, payload)

    def append(self, ask=None):
        return self.drive(self.client, ask or self.ask, self.client.submit_update(appending([OBJECT], b"x"), self.now))

    def appended(self):
        (answer,) = self.result(self.client, self.ask, self.client.submit_query([fetching([OBJECT])], self.now))
        return [list(entries) for entries in unpack(answer.value)]


@pytest.mark.parametrize("ahead_s", [-YEAR_S, -HOUR_S, -601, 601, HOUR_S, YEAR_S])
@pytest.mark.parametrize(("b", "t"), [(0, 0), (1, 1), (1, 2)])
def test_an_update_runs_once_with_the_time_of_the_replicas(ahead_s, b, t):
    stage = Stage(ahead_s, b, t)
    right = Stage(0, b, t)
    assert [stage.append().result for _ in range(2)] == [right.append().result for _ in range(2)]
    assert stage.appended() == [[b"x", b"x"]]
    assert (stage.taken_s, right.taken_s) == ([0], [])


def test_a_client_that_does_not_follow_is_told_of_its_clock():
    assert isinstance(Stage(HOUR_S, follows=False).append().error, WrongClock)


@pytest.mark.parametrize("liar", range(6))
@pytest.mark.parametrize("claim", [b"0", b"9" * 99, b"", b"noon"])
def test_a_liar_does_not_choose_the_time(liar, claim):
    def ask(server, payload):
        if server == liar:
            return [UpdateReply(Status.TIME, answer=claim).pack(number_untrusted(payload))]
        return stage.ask(server, payload)

    stage = Stage(-HOUR_S)
    stage.skews = {server: 10.0 * server for server in range(6)}
    assert stage.append(ask).error is None
    (taken_s,) = stage.taken_s
    assert 0 <= taken_s <= 50


@pytest.mark.parametrize("skews", [{1: HOUR_S, 2: HOUR_S}, {0: HOUR_S, 1: HOUR_S, 2: -HOUR_S, 3: -HOUR_S}])
def test_an_update_waits_until_wrong_servers_are_set_and_does_not_move_a_right_client(skews):
    def ask(server, payload):
        if stage.now > began + 20:
            stage.skews = {}
        else:
            blamed.update(stage.client.wrong_clocks)
        return stage.ask(server, payload)

    stage = Stage(0)
    blamed = set()
    stage.skews, began = skews, stage.now
    assert stage.append(ask).error is None
    assert stage.now > began + 20
    assert stage.appended() == [[b"x"]]
    assert (stage.taken_s, blamed, stage.client.wrong_clocks) == ([], set(skews), [])


def test_an_update_does_not_wait_if_servers_with_right_clocks_refuse_its_time():
    """They do so if a commit's blocks are too old."""

    def ask(server, payload):
        if payload[0] != Type.UPDATE:
            return stage.ask(server, payload)
        return [UpdateReply(Status.TIME, answer=b"%d" % stage.wall_ns).pack(number_untrusted(payload))]

    stage = Stage(0)
    assert isinstance(cause_of(stage.append(ask).error), WrongClock)
