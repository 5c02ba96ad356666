"""How a server begins and rebuilds what it has lost (lost-data.md, "Incarnations"), one rule at a time.

Server 0 begins; a test says what the other five, or ten, know.
"""

from collections.abc import Mapping, Sequence

import pytest

from qunfs.protocol.client.server_incarnations import KnownIncarnations
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, LogicalTimestamp, ReplicaHistory, method
from qunfs.protocol.model.messages import HistoryReply, IncarnationsReply, StartupReply, StatusReply
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.model.read_leases import HONOURED_S
from qunfs.protocol.replica import namespace_loss
from qunfs.protocol.replica.incarnation_numbering import (
    INCARNATION_STEP,
    Incarnation,
    count_of,
    incarnation_after,
    start_after,
)
from qunfs.protocol.replica.incarnation_tracking import IncarnationTracker
from qunfs.protocol.replica.startup import Outdated, Stage, Startup
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.scripted import A, B
from tests.support.records import barrier_at, history_of, method_at, timestamp

WALL_NS = 1_700_000_000 * 10**9
NOBODY = (0, 0)


def _barred(time: int, obj: int = A) -> Candidate:
    return barrier_at(time, obj, client=2, digest=b"b")


THIRD = start_after(start_after(start_after(0, 1.0), 2.0), 3.0)

ONE = method_at(1, A)
TWO = method_at(2, A)


class Begun:
    """A server that begins with some rows, and whose questions a test answers."""

    def __init__(self, quorums: QuorumSystem | None = None, rows: MemoryRows | None = None) -> None:
        self.quorums = quorums or threshold(1)
        n = self.quorums.n
        self.rows = rows or MemoryRows()
        self.store = VersionStore(self.rows, {})
        self.authenticator = Authenticator(0, {s: bytes([s]) * 32 for s in range(n)})
        self.incarnations = IncarnationTracker(0, self.quorums, self.store, self.authenticator)
        self.startup = Startup(0, self.quorums, self.store, self.incarnations, self._fetch)
        self.now = 0.0

    @property
    def incarnation(self) -> Incarnation:
        return self.startup._incarnation

    def _fetch(self, obj: int, version: LogicalTimestamp, _hosts: int, _now: float) -> bool:
        """Everything that is asked for is there at once."""
        self.store.add_version(obj, version, ZERO.lt, {b"at": version.pack()}, b"")
        self.fetched = [*getattr(self, "fetched", []), (obj, version)]
        return True

    def tick(self) -> list[int]:
        """Let time pass; the servers that are asked something."""
        self.now += 0.3
        self.startup.tick(self.now, WALL_NS)
        asked = [server for server, _ in self.startup.outgoing]
        self.startup.outgoing.clear()
        return asked

    def told(self, known: Mapping[int, tuple[int, int]], is_older: bool = False) -> None:
        """What others know of this server: its incarnation and its starts.  They are whole, if they are asked that."""
        self.tick()
        for server, mine in known.items():
            incarnations = (mine, *[NOBODY] * (self.quorums.n - 1))
            self._reply(server, StartupReply(is_older, incarnations, has_objects=True))
        for server in known:
            self.startup.on_reply(server, 0, StatusReply({}), self.now, WALL_NS)

    def heard(self, servers: Sequence[int]) -> None:
        """Others have taken note of its incarnation."""
        mine = self.incarnation
        self.told(dict.fromkeys(servers, (mine.number, mine.start)))

    def rebuild(self) -> None:
        """Begin another incarnation."""
        self.told(dict.fromkeys(range(1, self.quorums.n), (0, THIRD)))
        self.heard(range(1, self.quorums.n))
        assert self.startup.stage is Stage.REBUILDING
        self.now += HONOURED_S

    def shown(self, histories: Sequence[Mapping[int, ReplicaHistory]]) -> None:
        """The histories that each of the others shows, from server 1 on; all that it has."""
        self.fetched = []
        self.tick()
        for server, listed in enumerate(histories, 1):
            self._reply(server, HistoryReply(True, tuple([(o, h.wire) for o, h in sorted(listed.items())])))
        for obj, version in self.fetched:
            self.startup.fetched(obj, version, self.now, WALL_NS)
        self.tick()

    def _reply(self, server: int, reply: StartupReply | HistoryReply) -> None:
        startup = self.startup
        peer_request = startup._peer_request if isinstance(reply, StartupReply) else startup.rebuild._peer_request
        startup.on_reply(server, peer_request._number, reply, self.now, WALL_NS)


def _alike(history: ReplicaHistory, times: int, obj: int = A) -> list[dict[int, ReplicaHistory]]:
    return [{obj: history}] * times


# ---- what others know


def test_nobody_is_served_before_a_quorum_has_said_what_it_knows() -> None:
    begun = Begun()
    assert begun.tick() == [1, 2, 3, 4, 5]
    begun.told(dict.fromkeys((1, 2, 3), NOBODY))
    assert begun.startup.stage is Stage.ASKING
    assert not begun.startup.knows(A)
    begun.told({4: NOBODY})
    begun.heard((1, 2, 3, 4))
    assert begun.startup.stage is Stage.WHOLE
    assert begun.startup.knows(A)
    assert (begun.incarnation.number, count_of(begun.incarnation.start)) == (0, 1)


@pytest.mark.parametrize(
    ("own", "reported", "expected"),
    [(0, {1: 4, 2: 4}, 4), (4, {}, 0), (4, {1: 4}, 0), (0, {1: 4, 2: 1 << 60}, 4), (0, {1: 4, 2: 1 << 70}, 0)],
)
def test_a_rebuilt_server_inherits_the_confirmed_mark_of_a_loss(own, reported, expected) -> None:
    begun = Begun()
    namespace_loss.set_mark(begun.store, own)
    begun.tick()
    for server in range(1, 6):
        begun._reply(server, StartupReply(False, ((0, THIRD), *[NOBODY] * 5), has_objects=True))
    for server in range(1, 6):
        status = StatusReply({namespace_loss.STATUS_KEY: reported.get(server, 0)})
        begun.startup.on_reply(server, 0, status, begun.now, WALL_NS)
    assert begun.incarnation.number == incarnation_after(0, WALL_NS)
    assert namespace_loss.stored_mark(begun.store) == expected


def test_an_empty_disk_of_a_server_that_others_know_begins_another_incarnation() -> None:
    """And one liar cannot have it do so."""
    begun = Begun()
    begun.told({1: (0, THIRD), 2: NOBODY, 3: NOBODY, 4: NOBODY, 5: NOBODY})
    assert (begun.startup.stage, begun.incarnation.number) == (Stage.ANNOUNCING, 0)
    begun = Begun()
    begun.told({1: (0, THIRD), 2: NOBODY, 3: (0, THIRD), 4: NOBODY, 5: NOBODY})
    assert begun.incarnation.number == incarnation_after(0, WALL_NS)
    assert not begun.startup.knows(A)


def test_others_may_be_older_than_what_is_noted_of_incarnations() -> None:
    """Their data was made by a release that noted nothing: nobody can tell whether this server had any."""
    begun = Begun()
    begun.told(dict.fromkeys(range(1, 6), NOBODY), is_older=True)
    assert begun.incarnation.number > 0


def test_a_copy_from_before_the_last_start_is_no_past() -> None:
    """It may lack what has been answered since."""
    rows = MemoryRows()
    first = Begun(rows=rows)
    first.told(dict.fromkeys((1, 2, 3, 4), NOBODY))
    first.store.commit()
    again = Begun(rows=rows)
    again.told(dict.fromkeys((1, 2, 3, 4), first.incarnation))
    assert again.startup.stage is Stage.ANNOUNCING
    with pytest.raises(Outdated):
        Begun(rows=rows).told(dict.fromkeys(range(1, 6), (0, THIRD)))


def test_nothing_is_rebuilt_from_who_has_not_taken_note_of_the_new_incarnation() -> None:
    """What it accepts afterwards may still count with what was said in the earlier one."""
    begun = Begun(threshold(2))
    begun.told(dict.fromkeys(range(1, 11), (0, THIRD)))
    begun.heard(range(1, 9))
    assert begun.startup.stage is Stage.ANNOUNCING
    begun.heard([9])
    assert begun.startup.stage is Stage.REBUILDING
    begun.tick()
    assert 10 not in begun.tick()
    begun.now += 2
    assert begun.tick().count(10) == 1, "it is told again"
    begun.heard([10])
    assert 10 in begun.tick()


def test_a_server_begins_few_incarnations_in_a_while() -> None:
    """Each has all clients ask anew."""
    incarnations = Begun().incarnations
    wall_ns = WALL_NS

    def begins(number: int) -> bool:
        incarnations.hear_from(1, Incarnation(number, 1), 0.0, wall_ns)
        for teller in range(2, 6):
            incarnations.on_report(teller, False, (0, incarnations._heard[1].number, 0, 0, 0, 0), 0.0, wall_ns)
        return incarnations.numbers()[1] == number

    assert not begins(incarnation_after(0, wall_ns) + 1)
    first = incarnation_after(0, wall_ns) - 61 * INCARNATION_STEP
    assert 100 < sum([begins(first + at * INCARNATION_STEP) for at in range(200)]) < 130
    assert not begins(incarnations.numbers()[1] + INCARNATION_STEP)
    wall_ns += 2 * INCARNATION_STEP * 1000
    assert begins(incarnations.numbers()[1] + INCARNATION_STEP)
    assert not begins(incarnations.numbers()[1] + INCARNATION_STEP)


def test_macs_hold_among_those_who_know_of_the_same_incarnations() -> None:
    keys = {s: bytes([s]) * 32 for s in range(3)}
    own = Authenticator(0, keys)
    other = Authenticator(1, {0: keys[1], 1: keys[0], 2: keys[2]})
    history = history_of(ZERO, ONE)
    before = own.tags(A, history).vector[16:32]
    assert other.valid(0, A, history, before)
    other.set_incarnations((0, 0, 7))
    assert not other.valid(0, A, history, before)
    assert not own.valid(1, A, history, other.tags(A, history).vector[:16])
    own.set_incarnations((0, 0, 7))
    assert other.valid(0, A, history, own.tags(A, history).vector[16:32])
    assert own.valid(1, A, history, other.tags(A, history).vector[:16])


# ---- rebuilding


def test_what_a_repairable_set_holds_is_taken_over() -> None:
    begun = Begun()
    begun.rebuild()
    begun.shown([*_alike(history_of(ZERO, ONE), 4), {}])
    assert begun.startup.knows(A)
    assert begun.store.history(A) == history_of(ZERO, ONE)
    assert dict(begun.store.open(A, ONE.lt).scan()) == {b"at": ONE.lt.pack()}
    assert begun.startup.stage is Stage.WHOLE


def _with_barrier() -> list[dict[int, ReplicaHistory]]:
    """What ten others show of whom eight have ONE, and five of these a barrier after it."""
    one = history_of(ZERO, ONE)
    return [*_alike(history_of(ZERO, ONE, _barred(5)), 5), *_alike(one, 3), *_alike(ZERO_HISTORY, 2)]


def test_nothing_is_taken_over_that_a_repairable_set_has_passed() -> None:
    """Five have a barrier that this server may have accepted, and whatever came after it."""
    begun = Begun(threshold(2))
    begun.rebuild()
    begun.shown(_with_barrier())
    assert not begun.startup.knows(A)
    begun.shown(_alike(history_of(ONE, method_at(6, A)), 10))
    assert begun.store.history(A).latest == method_at(6, A)


def test_what_is_shown_no_more_is_not_waited_for() -> None:
    """It has lost: nothing that this server may have accepted is missing where a quorum shows nothing as late."""
    begun = Begun(threshold(2))
    begun.rebuild()
    begun.shown(_with_barrier())
    assert not begun.startup.knows(A)
    begun.shown([*_alike(history_of(ZERO, ONE), 8), *_alike(ZERO_HISTORY, 2)])
    assert begun.store.history(A).latest == ONE


def test_what_fewer_hold_is_not_taken_over() -> None:
    """No two of three rivals are established, and each may be what others go on with."""
    begun = Begun()
    begun.rebuild()
    rivals = [history_of(ZERO, method_at(1, A, digest=digest)) for digest in (b"x", b"y")]
    begun.shown([*_alike(rivals[0], 2), *_alike(rivals[1], 2), {}])
    assert not begun.startup.knows(A)


def test_a_barrier_is_not_taken_over_with_a_version_that_others_have_passed() -> None:
    """Four others have accepted TWO, which may be established with what this server had accepted; all have ONE."""
    begun = Begun()
    begun.rebuild()
    begun.shown([*_alike(history_of(ONE, TWO, _barred(3)), 4), *_alike(history_of(ONE, _barred(3)), 1)])
    assert not begun.startup.knows(A)
    begun = Begun()
    begun.rebuild()
    begun.shown([*_alike(history_of(ONE, TWO, _barred(3)), 4), *_alike(history_of(TWO, _barred(3)), 1)])
    assert begun.store.history(A) == history_of(TWO, _barred(3))


def test_a_history_that_one_server_shows_is_not_believed() -> None:
    """What it is based on may be made up."""
    begun = Begun(threshold(2))
    begun.rebuild()
    made_up = history_of(method_at(1, A, digest=b"l"), TWO)
    honest = history_of(ONE, TWO)
    older = _alike(history_of(ONE), 5)
    begun.shown([*_alike(made_up, 2), *_alike(honest, 2), {A: history_of(TWO, _barred(9))}, *older])
    assert not begun.startup.knows(A)
    begun.shown([*_alike(made_up, 2), *_alike(honest, 3), *older])
    assert begun.store.history(A) == history_of(ONE, TWO)
    begun = Begun(threshold(2))
    begun.rebuild()
    begun.shown([*_alike(made_up, 2), *_alike(history_of(TWO, method_at(3, A)), 8)])
    assert begun.store.history(A).latest == method_at(3, A)


def test_an_object_that_a_server_does_without_is_no_new_one() -> None:
    """Three servers lack it, so that all who have accepted its creation may be among them."""
    begun = Begun()
    begun.rebuild()
    begun.tick()
    for server in range(1, 6):
        wire = b"" if server <= 3 else ZERO_HISTORY.wire
        begun._reply(server, HistoryReply(True, ((A, wire),)))
    begun.tick()
    assert not begun.startup.knows(A)


def test_objects_of_one_record_are_taken_over_together() -> None:
    """B was rebuilt before the record was made: this server must not have accepted it on A alone."""
    begun = Begun()
    begun.rebuild()
    before = method_at(1, B)
    joint = method(timestamp(4, digest=b"j"), (A, B), (ZERO.lt, before.lt))
    begun.store.add_version(B, before.lt, ZERO.lt, {}, b"")
    begun.store.take_over(B, history_of(before))
    with_joint = {A: history_of(ZERO, joint), B: history_of(before, joint)}
    without = {B: history_of(before)}
    begun.shown([with_joint] * 3 + [without] * 2)
    assert begun.store.history(A).latest == begun.store.history(B).latest == joint


def test_a_file_is_rebuilt_whose_directory_has_gone_on() -> None:
    """Four of five hold what made it.  Had that lost on B, which has gone on, no repairable set would hold it on A."""
    begun = Begun()
    begun.rebuild()
    made = history_of(ZERO, method_at(4, A, B))
    gone_on = history_of(method_at(5, B), method_at(6, B))
    for _ in range(2):  # that B had gone on has to be known before the others say what they hold of A
        assert not begun.startup.knows(A)
        begun.shown([{A: made, B: gone_on}] * 4 + [{B: gone_on}])
    assert begun.store.history(A) == made
    assert begun.store.history(B).latest == gone_on.latest


def test_what_is_rebuilt_is_known_after_a_restart() -> None:
    begun = Begun()
    begun.rebuild()
    begun.shown([*_alike(history_of(ZERO, ONE), 4), {}])
    begun.store.commit()
    again = Begun(rows=begun.rows)
    mine = begun.incarnation
    again.told(dict.fromkeys((1, 2, 3, 4), mine))
    again.heard((1, 2, 3, 4))
    assert again.startup.stage is Stage.WHOLE
    assert (again.incarnation.number, count_of(again.incarnation.start)) == (mine.number, 2)


# ---- what clients make of it


def _incarnations(**numbers: int) -> IncarnationsReply:
    return IncarnationsReply(tuple([numbers.get(f"s{server}", 0) for server in range(6)]))


def _connected() -> KnownIncarnations:
    renewals = KnownIncarnations(threshold(1))
    for server in range(6):
        renewals.connected(server)
    return renewals


def test_who_tells_of_an_incarnation_is_not_listened_to_until_it_is_believed() -> None:
    """What it accepts now must not count with what the other one said in its earlier incarnation."""
    renewals = _connected()
    assert not renewals.told(1, _incarnations(s0=7))
    assert renewals.apart == 0b10
    assert renewals.told(2, _incarnations(s0=7))
    assert not renewals.apart & 0b110


def test_who_has_not_told_of_an_incarnation_that_is_known_is_not_listened_to() -> None:
    """What it accepts may still count with what was said in the earlier one."""
    renewals = _connected()
    renewals.told(1, _incarnations(s0=7))
    renewals.told(2, _incarnations(s0=7))
    assert renewals.apart == 0b111001
    assert not renewals.told(3, _incarnations(s0=7)), "that is known"
    assert renewals.apart == 0b110001
    renewals.connected(1)
    assert renewals.apart == 0b110011


def test_a_liar_that_tells_of_itself_has_nobody_else_doubted() -> None:
    renewals = _connected()
    assert not renewals.told(0, _incarnations(s0=7))
    assert renewals.apart == 1


def test_a_first_start_does_not_outdate_a_disk_that_is_only_missing() -> None:
    begun = Begun()
    begun.told({1: (0, THIRD), **dict.fromkeys((2, 3, 4, 5), NOBODY)})
    assert (begun.startup.stage, count_of(begun.incarnation.start)) == (Stage.ANNOUNCING, 1)
