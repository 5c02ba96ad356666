"""No liar and no client takes all the memory or time of a server.

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    Candidate,
    Kind,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Adopt,
    Query,
    QueryItem,
    SyncReply,
    Type,
    VouchReply,
)
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.cached_object import CachedObject
from qunfs.protocol.store.interface import Changes, MemoryRows, Redo
from qunfs.protocol.store.version_tree import Version
from qunfs.protocol.store.versions import VersionStore
from tests.protocol.adversaries.adopting import Waiting
from tests.protocol.adversaries.alone_world import LoneClientHarness
from tests.protocol.contention import RIVAL
from tests.simulation.scripted import A
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack
from tests.support.records import method_at

METHOD = Kind.METHOD


class Walking(VersionStore):
    """Counts the versions that it has to look at on the way to older ones."""

    walked = 0

    def _changes_of(self, known: CachedObject, version: Version) -> Changes:
        self.walked += 1
        return super()._changes_of(known, version)


def test_one_question_does_not_take_all_the_time_of_a_server() -> None:
    """A client asks for old versions of eight objects of its own, 256 times in one message.  For each the server goes
    back over all changes since.  With extended attributes of 64 KB, 148 KB have it serve nobody for 15 seconds.
    """
    world = LoneClientHarness(threshold(1), [])
    store = Walking(MemoryRows(), {})
    objects = tuple(range(100, 108))
    replica = world.start_on(0, store)
    oldest = b""
    for obj in objects:
        before = ZERO
        for time in range(1, 34):
            record = method_at(time, obj, on=before)
            accept(store, [store.history(obj)], record, (before,), [{b"x": b"%d" % time}], b"done")
            before = record
        oldest += store.kept(obj)[-2].pack()
    store.checkpoint()
    operation = Operation(objects, (LEDGER,) * 8, "ledger.fetch", PROTOCOL, pack(None), CREDENTIALS)
    items = (QueryItem(objects, (b"",) * 8, operation.wire, oldest),) * 256
    replica.step(Origin(False, 1, 1), Query(items).pack(1), 0.0, world.clock.wall_ns())
    assert store.walked < 10_000, "some tenths of a second at most"


def test_a_liar_does_not_fill_the_memory_of_who_asks_it() -> None:
    """Nine servers, 8 lies and 7 is down.  A client has server 0 adopt what nobody has.  For five seconds that asks
    all others again and again, and the liar vouches for another answer each time, as long as a message can be.  All
    are kept: 70 MB for each request, where all that is fetched may take 16.
    """
    world = LoneClientHarness(threshold(1, 2), [8], silent=[7])
    most = 0
    record = method_at(1, A, client=RIVAL)
    answers = iter(range(1_000))

    def says(_server: int, _origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        answer = next(answers).to_bytes(4, "big") + bytes(2 << 20)
        return (
            [(0.0, VouchReply(record.wire, answer).pack(number_untrusted(payload)))] if payload[0] == Type.VOUCH else []
        )

    world.liar_says = says
    world.carry(0, Origin(False, RIVAL, 0), Adopt(record, 1 << 8).pack(1))
    while world.clock.step():
        jobs = world.replicas[0]._sync._jobs.values()
        most = max(most, sum([len(vote) for job in jobs for vote in job.votes]))
    assert most <= DEFAULT_LIMITS.staged_bytes_max


def test_a_liar_does_not_fill_the_memory_of_who_fetches_versions() -> None:
    """Nine servers, 0 lies and 1 is down.  A client has 5 fetch versions that it lacks, and names these two first.  The
    liar sends as much as a message can hold, whatever it was asked for, and 5 keeps that until 1 is late: half a
    gigabyte for each client, where all that is fetched may take 16 MB.
    """
    world = Waiting(threshold(1, 2), [0], silent=[1])
    most = 0
    rows = tuple([(b"%d" % row, bytes(64_000)) for row in range(60)])
    world.liar_says = lambda _server, _origin, payload: (
        [(0.0, SyncReply(True, b"", rows, True).pack(number_untrusted(payload)))] if payload[0] == Type.SYNC else []
    )
    for obj in range(1000, 1006):
        record = method_at(1, obj, client=RIVAL, digest=obj.to_bytes(32, "big"))
        for server in {*range(9)} - {5}:
            accept(world.stores[server], [ZERO_HISTORY], record, (ZERO,), [{}], b"done")
        request = world.request(METHOD, [world.view(obj, (0, 1, 2, 3, 4, 6, 7))])
        assert request is not None
        world.leave(request, [5])
    while world.clock.step():
        chunks = [chunk for job in world.replicas[5]._sync._jobs.values() for chunk, _ in job.chunks.values()]
        most = max(most, sum([len(value or b"") for chunk in chunks for _, value in chunk]))
    assert most <= DEFAULT_LIMITS.staged_bytes_max


def _changed(store: VersionStore, before: Candidate, changes: Redo) -> Candidate:
    record = method_at(before.lt.time + 1, A, on=before)
    accept(store, [store.history(A)], record, (before,), [changes], b"done")
    store.commit()
    return record


def test_no_more_versions_are_kept_once_nobody_fetches_any() -> None:
    """Somebody has fetched a large object in two parts, and has all of it.  While that went on, more versions of all
    objects were kept than else; but so they are from then on, until the server starts again: a thousand for each.
    """
    store = VersionStore(MemoryRows(), {}, DEFAULT_LIMITS)
    record = _changed(store, ZERO, {b"x": b"1", b"y": b"1"})
    part, has_more = store.difference(A, ZERO_TIMESTAMP, record.lt, b"", 1)
    assert has_more
    store.commit()
    _, has_more = store.difference(A, ZERO_TIMESTAMP, record.lt, part[-1][0], 1)
    assert not has_more
    store.commit()
    for _ in range(200):
        record = _changed(store, record, {b"x": b"%d" % record.lt.time})
    assert len(store.kept(A)) <= DEFAULT_LIMITS.versions_kept_per_object + DEFAULT_LIMITS.records_per_history_max
