"""A correct client is not refused for what others have done.

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from qunfs.protocol.model.messages import (
    Adopt,
    AskTurns,
    Query,
    QueryItem,
    Status,
    Type,
    VouchReply,
)
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.adopting import FILES, Adopting, made_together
from tests.protocol.adversaries.alone_world import ALONE, LoneClientHarness
from tests.protocol.contention import FOUGHT_FOR, RIVAL, ContentionHarness
from tests.support.records import method_at


def test_who_prolongs_the_turns_of_others_does_not_use_them_up() -> None:
    """A client may have 256 objects go by turns.  It has fought with a rival for as many, one after the other, and
    that rival goes on asking for turns there.  So the client gets none for the next one, and the rival keeps it from
    that for ever.
    """
    replica = ContentionHarness().replicas[0]
    wall_ns = 1_700_000_000 * 10**9
    contested: list[int] = []

    def ask(client: int, objects: list[int], now: float) -> None:
        payload = AskTurns(tuple(objects), True).pack(0)
        replica.step(Origin(False, client, 1), payload, now, wall_ns + int(now * 1e9))

    for step in range(256):
        contested.append(10_000 + step)
        ask(1, contested[-1:], step * 0.5)
        if step % 10 == 9:
            for at in range(0, len(contested), 8):
                ask(RIVAL, contested[at : at + 8], step * 0.5)
            replica.tick(step * 0.5, wall_ns + int(step * 0.5e9))
    ask(1, [FOUGHT_FOR], 128.0)
    assert FOUGHT_FOR in replica._contention.turns.contests


def test_a_client_with_much_to_read_is_served_while_a_server_is_down() -> None:
    """Nobody lies.  Servers 0 to 4 have a hundred files, and 2 is down, so that it takes 5 to read them.  A client
    that reads them all at once has 5 adopt what the others have.  It takes that for a flood and does not read what
    the client sends for a second, for two, four and eight: half a minute for what takes a quarter of a second.
    """
    world = LoneClientHarness(threshold(1), [], silent=[2])
    for obj in range(60, 660, 6):
        adopt = Adopt(made_together(world, (obj,), range(5)), 0b11011)
        world.step(5, Origin(False, ALONE, 1), adopt.pack(obj))
    assert not world.replicas[5].wasted_work.lost


def test_who_repairs_what_others_have_left_is_no_flood() -> None:
    """A malevolent client has left updates of fifty files half done, each together with seven ids that nobody has
    ever used.  Whoever reads these files has to read all eight objects to repair them, twice at least: correct
    servers take that for questions about nothing, and do not serve it any more.
    """
    world = LoneClientHarness(threshold(1), [])
    client = Origin(False, ALONE, 1)
    for _ in range(2):
        for obj in range(60, 360, 6):
            objects = (obj, *range(10_000 + 8 * obj, 10_007 + 8 * obj))
            if not world.stores[5].history(obj).latest.objects:
                made_together(world, (obj,), range(6))
            world.step(5, client, Query((QueryItem(objects, (b"",) * 8, want_auth=True),)).pack(obj))
    assert not world.replicas[5].wasted_work.lost


def test_nobody_is_put_off_for_long_because_servers_were_cut_off_for_a_second() -> None:
    """Server 2 is down, and a client that reads thirty files has 5 adopt them.  For a second no server reaches another
    one.  5 takes it that nobody has any of this and refuses the client for a quarter of a minute; of a hundred files it
    is most of one, and whoever goes on asking is taken for a flood.
    """
    world = Adopting(threshold(1), silent=[2])
    records = [world.made(obj) for obj in FILES[:30]]
    world.cut_until = 1.0
    world.adopt(records)
    world.quiet()
    world.clock.now = 5.0
    world.statuses.clear()
    world.adopt(records[:1])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


def test_nobody_is_put_off_because_others_change_what_it_reads() -> None:
    """Server 2 is down, and a client that reads some files has 5 adopt them.  Another client goes on
    writing them: when 5 asks the others, they are two versions further.  It counts that as if nobody had ever had any
    of it.
    """
    world = Adopting(threshold(1), silent=[2])
    records = [world.made(obj) for obj in FILES[:20]]
    for record in records:
        world.made(record.objects[0], world.made(record.objects[0], record))
    world.adopt(records)
    world.quiet()
    world.clock.now = 2.0
    world.statuses.clear()
    world.adopt([world.made(FILES[20])])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


def test_nobody_is_put_off_because_a_liar_has_filled_the_memory_for_answers() -> None:
    """Nine servers, 8 lies and 7 is down.  Another client has 5 adopt what nobody has, for which the liar vouches with
    answers that take all the memory there is, until 7 is late.  So those for what a correct client asks have no room.
    5 takes it that nobody has that either, and refuses this client for seconds.
    """
    world = Adopting(threshold(1, 2), [8], silent=[7])
    made_up = [method_at(1, obj, client=RIVAL) for obj in range(1000, 1008)]
    sizes = [2 << 20] * 7 + [(2 << 20) - 1]

    def says(_server: int, _origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if payload[0] != Type.VOUCH or not sizes:
            return []
        record = made_up[len(sizes) - 1]
        return [(0.0, VouchReply(record.wire, bytes(sizes.pop())).pack(number_untrusted(payload)))]

    world.liar_says = says
    records = [world.made(obj) for obj in FILES[:20]]
    for record in reversed(made_up):
        world.carry(5, Origin(False, RIVAL, 0), Adopt(record, 1 << 8).pack(1))
    world.clock.after(0.05, lambda: world.adopt(records))
    world.quiet()
    world.clock.now = 2.0
    world.statuses.clear()
    world.adopt([world.made(FILES[20])])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


def test_who_reads_a_large_tree_while_a_server_is_down_is_no_flood() -> None:
    """Server 2 is down, so that it takes 5, which has missed what the others have.  A client reads three hundred files
    at once: each twice at least until 5 has adopted it.  5 takes that for questions about what does not exist, gives no
    MACs, without which there is no quorum to show, and then does not serve the client any more.  So it is within a
    second when sixteen at a time are read.
    """
    world = LoneClientHarness(threshold(1), [], silent=[2])
    client = Origin(False, ALONE, 1)
    for _ in range(2):
        for obj in FILES:
            world.step(5, client, Query((QueryItem((obj,), (b"",), want_auth=True),)).pack(obj))
    assert not world.replicas[5].wasted_work.lost
