"""A client takes a refusal for the answer when it is one, and only then.

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from dataclasses import replace

import pytest

from qunfs.protocol.model.history import (
    Kind,
    method,
)
from qunfs.protocol.model.messages import (
    Type,
)
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.admission import Squash
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.protocol.adversaries.adopting import made_together
from tests.protocol.adversaries.alone_world import CLIENTS, LoneClientHarness, NotDone, bound
from tests.simulation.scripted import A
from tests.support.harness import RIGHTS

METHOD = Kind.METHOD


class Overtaken(LoneClientHarness):
    """Nine servers: 1 is wrong about something and refuses updates for it, and 0 lies and says the same.

    Somebody else's update is done everywhere just before each of the first four of the client's.
    """

    def __init__(self, wrong_clock: bool) -> None:
        self.met: set[int] = set()
        self.ahead_s = 700.0 if wrong_clock else 0.0
        super().__init__(threshold(1, 2), [0])
        self.liar_says = self._agrees

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        number = number_untrusted(payload)
        if payload[0] == Type.UPDATE and number not in self.met and len(self.met) < 4:
            self.met.add(number)
            for store in self.stores.values():
                latest = store.history(A).latest
                record = method(latest.lt._replace(time=latest.lt.time + 1), (A,), (latest.lt,))
                accept(store, [store.history(A)], record, (latest,), [{}], b"done")
        wall_ns = self.clock.wall_ns(self.ahead_s if server < 2 else 0.0)
        return self.replicas[server].step(origin, payload, self.clock.now, wall_ns)

    def _agrees(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        """No later than honest servers reply."""
        self.dispatch(server, self.step(server, origin, payload))
        return []


def test_nobody_is_told_that_its_clock_is_wrong_by_a_liar_and_one_other() -> None:
    """Two that refuse the client's time are more than can lie.  Where others are in its way, it takes them for the
    reason, gives up after three times, and tells its user to set a clock that is right.
    """
    world = Overtaken(wrong_clock=True)
    made_together(world, (A,), range(9))
    world.run("append", [A])


def test_nobody_is_refused_by_a_liar_and_one_that_knows_older_rights() -> None:
    """Server 1 has not got the file yet by which the client may write.  Where others are in its way once, the client
    takes what these two say for the answer, and its user is told that this is not allowed.
    """
    world = Overtaken(wrong_clock=False)
    made_together(world, (A,), range(9))
    for server in (0, 1):
        world.replicas[server]._rights = dict.fromkeys(range(1, CLIENTS), replace(RIGHTS, read_write=False))
    world.run("append", [A])


def test_nobody_is_refused_a_look_by_a_liar_and_one_that_knows_older_rights() -> None:
    """The same for who reads, and nobody else is there: seven servers answer, and two say that the client may not act
    for this user.  It looks at these first, and two are more than can lie.
    """
    world = LoneClientHarness(threshold(1, 2), [0])
    obj = 63
    made_together(world, (obj,), range(9))
    for server in (0, 1):
        world.replicas[server]._rights = dict.fromkeys(range(1, CLIENTS), replace(RIGHTS, squash=Squash.ROOT))
    world.run("fetch", [obj])


def test_who_may_not_read_is_told_so_though_others_have_left_updates_half_done() -> None:
    """Two servers have one update of a file and two another one, so that the client asks for the version before.  Who
    refuses says so of its latest version instead, and the client asks for ever.
    """
    world = LoneClientHarness(threshold(1), [])
    world.run("append", [A])
    rivals = [world.request(METHOD, [world.view(A, range(5))], client) for client in (1, 2)]
    for request, servers in zip(rivals, ((0, 1), (2, 3)), strict=True):
        assert request is not None
        world.leave(request, servers)
    for replica in world.replicas.values():
        replica._rights = dict.fromkeys(range(1, CLIENTS), replace(RIGHTS, squash=Squash.ROOT))
    world.newcomer()
    with pytest.raises(NotDone, match="replicas refused the query"):
        world.run("fetch", [A], most=bound(world.quorums, [A]))
