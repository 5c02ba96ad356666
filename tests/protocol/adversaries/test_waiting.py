"""A client waits for distant servers, and not for those that are late on purpose (qunfs/protocol/client/quorum_rpc.py).

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from collections.abc import Mapping, Sequence

import pytest

from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
)
from qunfs.protocol.model.messages import (
    IncarnationsReply,
    Status,
    StatusQuery,
    Type,
    UpdateReply,
)
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.adopting import made_together
from tests.protocol.adversaries.alone_world import ALONE, LATENCY_S, LoneClientHarness, bound
from tests.protocol.contention import RIVAL
from tests.simulation.scripted import A
from tests.support.records import method_at


def _seconds(world: LoneClientHarness) -> float:
    """How long fifty updates of a client take that is alone: without a liar a twentieth of a second."""
    return sum([world.run("append", [A])[1] for _ in range(50)])


def test_a_liar_that_is_almost_late_is_not_waited_for_each_time() -> None:
    """Six servers, one lies.  A silent one costs a client 50 ms every two seconds.  This one says the truth, a little
    later each time: the client finds that round trips take long, gives all servers more time, and never notices
    anything.
    """
    world = LoneClientHarness(threshold(1), [0])
    delays = [0.045 * 1.05**times for times in range(60)]

    def says(server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        delay = delays.pop(0) if len(delays) > 1 else delays[0]
        return [(delay, send.payload) for send in world.step(server, origin, payload) if send.origin == origin]

    world.liar_says = says
    world.newcomer()
    assert _seconds(world) < 0.5


def test_a_silent_liar_is_not_waited_for_because_it_says_something_else() -> None:
    """Six servers, one lies: it never answers, and repeats the reply to the first question all the time, for which it
    is forgiven that it was late.  Each update waits for 50 ms.
    """
    world = LoneClientHarness(threshold(1), [0])
    replies = []

    def says(server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if not replies:
            replies.extend([send.payload for send in world.step(server, origin, payload)])
            repeat()
        return []

    def repeat() -> None:
        client.receive(0, replies[0], world.clock.now)
        if world.clock.now < 6.0:
            world.clock.after(0.001, repeat)

    world.liar_says = says
    client = world.newcomer()
    assert _seconds(world) < 0.5


def test_who_was_late_a_moment_ago_is_not_waited_for_again() -> None:
    """Six servers, 2 says nothing.  The client knows that, and asks it last.  But where the replies of the others
    settle nothing, as of files that one of them lacks, it asks 2 as well and gives it 50 ms each time.
    """
    world = LoneClientHarness(threshold(1), [], silent=[2])
    files = range(60, 180, 6)
    for obj in files:
        made_together(world, (obj,), range(5))
    world.newcomer()
    assert sum([world.run("fetch", [obj])[1] for obj in files]) < 0.5, "it is 0.12 s if 2 hangs up"


class Apart(LoneClientHarness):
    """Six servers, some of them so many seconds further away; 0 refuses all updates at once, as one does that learns
    anew what it has lost.
    """

    def __init__(self, further: Mapping[int, float]) -> None:
        self.further = further
        super().__init__(threshold(1), [0])
        self.liar_says = self._refuses

    def carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        more = self.further.get(server, 0.0) + (self.further.get(origin.principal, 0.0) if origin.is_server else 0.0)
        super().carry(server, origin, payload, delay + more)

    def _refuses(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if payload[0] in (Type.UPDATE, Type.ADOPT):
            return [(0.0, UpdateReply(Status.BUSY).pack(number_untrusted(payload)))]
        return [(0.0, send.payload) for send in self.step(server, origin, payload) if send.origin == origin]


@pytest.mark.parametrize("further", [{5: 0.015}, {4: 0.03, 5: 0.03}, {5: 0.1}], ids=["15 ms", "two", "100 ms"])
def test_updates_are_done_with_servers_that_are_further_away(further: Mapping[int, float]) -> None:
    """Server 0 refuses, so that it takes all others.  Who replied much later than others a moment ago is not waited
    for, though it replies every time: each phase ends without it, and no update is ever done.
    """
    world = Apart(further)
    for _ in range(3):
        world.run("append", [A], most=bound(world.quorums, [A]))


def test_who_answers_a_question_of_its_own_is_not_late() -> None:
    """Mounts ask each server now and then how it is.  Nobody else is asked the same, so that no reply takes long in
    comparison; but whoever takes more than 10 ms, as all do that are in another place, counts as late for two seconds.
    """
    world = LoneClientHarness(threshold(1), [])
    client = world.newcomer()
    client.submit_question(3, StatusQuery(), 0.0)
    (payload,) = [payload for server, payload in client.rpc.outgoing if server == 3]
    (send,) = world.step(3, Origin(False, ALONE, 1), payload)
    client.receive(3, send.payload, 0.02)
    assert client.rpc.silent(0.02) == []


def test_a_silent_liar_is_not_forgiven_for_what_it_says_of_lives() -> None:
    """Six servers, one lies: it answers nothing.  When it is late it tells of another life and takes that back at once.
    So it can be reached anew, is asked again as if it had never been late, and each update waits for it.
    """
    world = LoneClientHarness(threshold(1), [0])
    changes = [(0.0493, IncarnationsReply(numbers).pack()) for numbers in ((77, 0, 0, 0, 0, 0), (0,) * 6)]
    world.liar_says = lambda _server, _origin, _payload: changes
    world.newcomer()
    assert sum([world.run("append", [A])[1] for _ in range(50)]) < 0.5


def _made_with_a_row(world: LoneClientHarness, obj: int, servers: Sequence[int]) -> None:
    """Some servers have made a new object together."""
    record = method_at(1, obj, client=RIVAL, digest=obj.to_bytes(32, "big"))
    for server in servers:
        accept(world.stores[server], [ZERO_HISTORY], record, (ZERO,), [{b"k": b"v"}], b"done")


def test_a_liar_that_answers_one_question_late_is_not_waited_for_each_time() -> None:
    """Six servers, and 5 lacks some files.  2 lies: it answers each question when it is asked the next one.  So it has
    always said something since it was late, and the client gives it 50 ms for each file; it is 6 ms if 2 is silent.
    """
    world = LoneClientHarness(threshold(1), [2])
    late = list[bytes]()

    def says(server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        replies = [send.payload for send in world.step(server, origin, payload) if send.origin == origin]
        if not origin.is_server:
            replies, late[:] = late[:], replies
        return [(0.0, reply) for reply in replies]

    world.liar_says = says
    files = range(60, 180, 6)
    for obj in files:
        _made_with_a_row(world, obj, range(5))
    world.newcomer()
    assert sum([world.run("fetch", [obj])[1] for obj in files]) < 0.5
