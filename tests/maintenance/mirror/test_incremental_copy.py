"""A test for each rule of the mirror (docs/internals/maintenance.md).  ../resize/test_objects.py covers the lists."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.objects.ids import ATTRIBUTES_TYPE, ROOT
from qunfs.objects.resize_methods import PAGE_BYTES, PUT, READ_NAMESPACE
from qunfs.objects.state import ATTRIBUTES_ROW
from qunfs.protocol.client.context import Question
from qunfs.protocol.model import lease
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.change_feed_pages import (
    CHANGES_MAX,
    DEAD,
    ID_BYTES,
    PAUSE_S,
    ROWS_MAX,
    START,
    ChangeLog,
    is_same_log,
)
from qunfs.protocol.model.errors import MalformedMessage, OperationRefused
from qunfs.protocol.model.history import ZERO_TIMESTAMP
from qunfs.protocol.model.messages import ChangeFeedRequest, Reply, Sync, SyncReply, UpdatePauseRequest
from qunfs.protocol.model.methods import FIRST_ROW
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.replica.update_pauses import UpdatePauses
from qunfs.protocol.store.row_log import RowLog
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.files import CRED
from tests.simulation.mirrors import genesis_with, rows_in
from tests.simulation.resizes_ledgers import writing
from tests.simulation.resizes_servers import FALSE_DIFFERENCE
from tests.simulation.scripted_resize import LEASE, A, B, ScriptedResize, User, Way, _rows, _without
from tests.support.harness import RIGHTS, Harness
from tests.support.ledgers import LEDGER, entries, pack, unpack

LARGE = 18 << 40
"""A ledger of three pages, with the same preferred quorum as A and B."""
ADMIN = 2


class Admin(Way):
    """The mirror's client.  ``lie`` can replace a server's row difference."""

    def __init__(self, servers: Harness) -> None:
        super().__init__(servers, ADMIN)
        self.late = (5,)
        self.flushed: list[bytes] = []
        self.lie: Callable[[int, Reply], Reply] = lambda _server, reply: reply

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        await trio.sleep(server / 1000)
        reply = await super().ask(server, question, timeout_s)
        return self.lie(server, reply) if isinstance(question, Sync) else reply

    async def flush_lease(self, credentials: Credentials, lease: bytes) -> bool:
        self.flushed.append(lease)
        return self.finish(self.client.submit_lease_flush(credentials, lease, self.servers.now))


class MirrorScene(ScriptedResize):
    """Six replicas and a mirror in a file."""

    def __init__(self, path: Path) -> None:
        super().__init__(genesis_with([LARGE]))
        self._open = partial(Mirror, self.old.quorums, lambda _: None, str(path))
        self.admin = Admin(self.old)
        self.mirror = self._open()
        self._names = count()
        self.old.listeners[self.user._origin] = lambda *reply: self.user.client.receive(*reply, self.old.now)

    def _append(self, *objects: int, **options: Any) -> Call:
        return writing(objects, b"%d" % next(self._names), **{"kind": ATTRIBUTES_TYPE, **options})

    def write(self, *objects: int, **options: Any) -> None:
        self.user.do(self._append(*objects, **options))

    def try_write(self, *objects: int) -> None:
        """Begin an update, and take it as far as it gets without time passing."""
        self.user.begin(self._append(*objects))
        while self.old.exchange(self.user.client, self.user.send):
            pass

    def reopen(self) -> None:
        self.mirror.save()
        self.mirror.close()
        self.mirror = self._open()

    def _with_admin(self, step: Callable[..., Any], *arguments: object) -> Any:
        self.admin.reads.clear()
        return trio.run(step, self.admin, *arguments, clock=MockClock(autojump_threshold=0))

    def update(self) -> bool:
        return self._with_admin(self.mirror.update, 0.0)

    def mirror_pass(self) -> int:
        return self._with_admin(self.mirror.one_pass)

    def is_mirrored(self, obj: int) -> bool:
        return rows_in(self.mirror, obj) == {key: row for key, row in _rows(self.old, obj).items() if key >= FIRST_ROW}

    def hold(self, begin: bool = True, who: Way | None = None) -> bool:
        """Ask all replicas, and return whether they hold."""
        (is_holding,) = {
            (who or self.admin).reply(server, UpdatePauseRequest(begin)).values["holding"] for server in range(6)
        }
        return is_holding

    def difference(self, who: Way, **options: Any) -> SyncReply:
        """Return what a client is told about an update of A."""
        self.write(A, **options)
        base = self.old.history(0, A).head.src
        assert not self.way.reply(0, Sync(A, base, base, b"", True)).known
        self.write(A, **options)
        return who.reply(0, Sync(A, base, self.old.history(0, A).head.src, b"", True))


@pytest.fixture
def scene(tmp_path: Path):
    scene = MirrorScene(tmp_path / "mirror.db")
    yield scene
    scene.notes.close()
    scene.mirror.close()


def _reading(obj: int, argument: object = (b"", 0), who: Credentials = CRED) -> Call:
    return Call(READ_NAMESPACE, ((obj, ""),), pack(argument), who)


# ---- Passes


@pytest.mark.full
def test_a_new_file_system_has_its_root(scene: MirrorScene) -> None:
    assert scene.update()
    assert ATTRIBUTES_ROW in rows_in(scene.mirror, ROOT)


def test_only_a_pass_that_finds_nothing_proves_a_moment(scene: MirrorScene) -> None:
    scene.old.rights[ADMIN] = replace(RIGHTS, read_write=False)
    scene.write(A)
    scene.admin.late, scene.admin.after_read = (4, 5), lambda: scene.write(A)
    assert not scene.update()
    scene.admin.after_read = lambda: None
    assert scene.update()
    assert scene.is_mirrored(A)


def test_a_version_that_no_query_returns_is_no_change(scene: MirrorScene) -> None:
    """A liar backs an update that has reached one correct server."""
    scene.write(A)
    scene.update()
    row = A.to_bytes(ID_BYTES) + ZERO_TIMESTAMP._replace(time=1 << 60).pack()
    scene.admin.tale = lambda server, changes: changes._replace(rows=row) if server < 2 else changes
    assert (scene.mirror_pass(), scene.admin.reads) == (0, [A])


def test_a_liar_cannot_bury_an_object(scene: MirrorScene) -> None:
    scene.write(A)
    scene.admin.tale = lambda server, changes: changes if server else changes._replace(rows=A.to_bytes(ID_BYTES) + DEAD)
    assert scene.update()
    assert scene.is_mirrored(A)


def test_a_tombstone_needs_no_query(scene: MirrorScene) -> None:
    scene.write(A)
    scene.update()
    scene.write(A, removed=A)
    scene.reap(A)
    assert (scene.update(), scene.admin.reads, rows_in(scene.mirror, A)) == (True, [], {})


def _list_tombstones(scene: MirrorScene, listers, objects) -> None:
    rows = dict.fromkeys(listers, b"".join(obj.to_bytes(ID_BYTES) + DEAD for obj in objects))
    scene.admin.tale = lambda server, changes: changes._replace(rows=changes.rows + rows.pop(server, b""))


@pytest.mark.parametrize("listers", [range(5), [0]], ids=["all", "restarted"])
def test_the_file_does_not_grow_with_tombstones(scene: MirrorScene, tmp_path: Path, listers) -> None:
    scene.write(A)
    scene.update()
    scene.reopen()
    size = (tmp_path / "mirror.db").stat().st_size
    _list_tombstones(scene, listers, range(LARGE + 1, LARGE + 1 + ROWS_MAX))
    assert scene.update()
    scene.reopen()
    assert (tmp_path / "mirror.db").stat().st_size == size
    assert (scene.update(), scene.admin.reads, scene.is_mirrored(A)) == (True, [], True)


def test_a_removed_object_is_forgotten_once_it_is_reaped(scene: MirrorScene) -> None:
    scene.write(A)
    scene.write(A, removed=A)
    _list_tombstones(scene, [0], [A])
    scene.update()
    scene.reopen()
    assert scene.mirror._notes.version_of(A) == DEAD
    scene.reap(A)
    scene.update()
    scene.reopen()
    assert scene.mirror._notes.version_of(A) == ZERO_TIMESTAMP.pack()


def test_a_tombstone_of_a_copied_object_is_saved_until_it_is_confirmed(scene: MirrorScene) -> None:
    scene.write(A)
    scene.update()
    for server in (0, 1):
        assert rows_in(scene.mirror, A)
        _list_tombstones(scene, [server], [A])
        scene.update()
        scene.reopen()
    assert rows_in(scene.mirror, A) == {}


def _changes(log: ChangeLog, cursor: bytes):
    return log.changes(cursor, 1, lambda after: [] if any(after) else [b"*"], lambda key: key)


def _follow(log: ChangeLog) -> bytes:
    return _changes(log, _changes(log, START).cursor).cursor


def test_readers_of_the_ring_do_not_disturb_each_other() -> None:
    log = ChangeLog(1)
    cursor = _follow(log)
    log.note(b"a")
    assert _changes(log, _changes(log, cursor).cursor).rows == b""
    assert _changes(log, cursor).rows == b"a"


def test_a_cursor_that_has_left_the_ring_gets_everything() -> None:
    log = ChangeLog(1)
    behind = _follow(log)
    log.note(b"a")
    last = _changes(log, behind).cursor
    log.note(b"b" * (CHANGES_MAX - 1))  # This is as many keys.
    log.note(b"c")
    assert (_changes(log, behind).rows, _changes(log, last).rows) == (b"*", b"b")


# ---- Rights


@pytest.mark.parametrize(
    "question",
    [ChangeFeedRequest(START), Sync(A, ZERO_TIMESTAMP, ZERO_TIMESTAMP, b"", True)],
    ids=["lists", "differences"],
)
def test_only_root_may_ask(scene: MirrorScene, question: Question) -> None:
    scene.old.rights[ADMIN] = replace(RIGHTS, read_write=False)
    scene.admin.reply(0, question)
    scene.old.rights[ADMIN] = replace(RIGHTS, uids=(1, 1))
    with pytest.raises(MalformedMessage):
        scene.admin.reply(0, question)


def test_only_root_reads_rows(scene: MirrorScene) -> None:
    scene.admin.do(call := _reading(ROOT, who=Credentials(1, 1)))
    scene.old.rights[ADMIN] = replace(RIGHTS, uids=(1, 1))
    with pytest.raises(OperationRefused):
        scene.admin.do(call)


def test_pages_hide_other_types_and_the_protocols_rows(scene: MirrorScene) -> None:
    scene.write(A)
    scene.write(B, kind=LEDGER)
    keys = [[key for key, _, _ in unpack(scene.admin.do(_reading(obj))[0].value)[0]] for obj in (A, B)]
    assert keys == [[b"e\0\0\0\0", b"l0", b"n"], []]


def test_differences_hide_the_protocols_rows(scene: MirrorScene) -> None:
    assert dict(scene.difference(scene.admin).rows) == {b"e\0\0\0\1": b"1", b"l0": None, b"l1": b"", b"n": pack(2)}
    assert scene.difference(scene.way).rows[0][0] < FIRST_ROW


def test_differences_hide_other_types(scene: MirrorScene) -> None:
    assert scene.difference(scene.admin, kind=LEDGER) == SyncReply(False, b"", (), False)
    assert scene.difference(scene.way, kind=LEDGER).known


def test_odd_requests_do_not_stop_a_replica(scene: MirrorScene) -> None:
    scene.write(A, removed=A)
    scene.reap(A)
    for obj in (A, B, ROOT, (1 << 64) - 1):
        for who in (scene.admin, scene.way):
            assert not who.reply(0, Sync(obj, ZERO_TIMESTAMP, ZERO_TIMESTAMP._replace(time=9), b"x", False)).known
    cursor = scene.admin.changes(0, START).cursor
    for kept in (0, 8, 16):
        scene.admin.changes(0, cursor[:kept].ljust(len(cursor), b"\xff"))
    assert not scene.hold(False)
    assert unpack(scene.admin.do(_reading(ROOT, (b"z" * 9000, -1)))[0].value) == ((), None)
    with pytest.raises(OperationRefused):
        scene.admin.do(_reading(ROOT, (1, 2)))


# ---- Large objects


def test_a_large_object_is_patched_even_after_reopening(scene: MirrorScene) -> None:
    scene.write(LARGE)
    scene.update()
    scene.reopen()
    scene.write(LARGE)
    scene.write(LARGE)
    assert (scene.update(), scene.admin.reads, scene.is_mirrored(LARGE)) == (True, [LARGE], True)


def test_a_liar_cannot_forge_a_difference(scene: MirrorScene) -> None:
    scene.write(LARGE)
    scene.update()
    scene.write(LARGE)
    scene.admin.lie = lambda server, reply: reply if server else FALSE_DIFFERENCE
    assert (scene.update(), scene.admin.reads, scene.is_mirrored(LARGE)) == (True, [LARGE], True)


@pytest.mark.parametrize("has_log", [True, False], ids=["patched", "read again"])
def test_an_object_changes_between_all_of_its_pages(scene: MirrorScene, has_log: bool) -> None:
    scene.update()
    scene.write(LARGE)
    scene.admin.after_read = lambda: len(scene.admin.reads) < 4 and scene.write(LARGE)
    scene.admin.lie = lambda _server, reply: reply if has_log else SyncReply(False, b"", (), False)
    scene.mirror_pass()
    assert b"n" in rows_in(scene.mirror, LARGE), "a mirror of no moment still needs the last page"
    scene.admin.after_read = lambda: None
    assert (scene.mirror_pass(), scene.is_mirrored(LARGE)) == (0 if has_log else 1, True)


def test_an_object_is_removed_between_two_pages(scene: MirrorScene) -> None:
    scene.update()
    scene.write(LARGE)
    scene.admin.after_read = lambda: len(scene.admin.reads) == 2 and scene.write(LARGE, removed=LARGE)
    assert (scene.update(), rows_in(scene.mirror, LARGE)) == (True, {})


def test_a_resize_patches_a_large_object(scene: MirrorScene) -> None:
    scene.way.late = (5,)
    scene.write(LARGE)
    scene.one_pass()
    scene.write(LARGE)
    scene.way.reads.clear()
    scene.finish()
    assert (len(scene.way.reads), _rows(scene.new, LARGE)) == (1, _rows(scene.old, LARGE))


def test_a_resize_does_not_patch_a_value_that_is_half_copied(scene: MirrorScene) -> None:
    def put(key: bytes, value: bytes) -> None:
        argument = pack([(A, key, key + b"\0", [(key, 0, value)])])
        scene.way.do(Call(PUT, ((A, ""),), argument, CRED, A))

    put(b"a", bytes(PAGE_BYTES - 1000))
    put(b"b", b"1" * 20_000)
    scene.way.after_read = lambda: len(scene.way.reads) == 2 and put(b"b", b"short")
    scene.finish()
    assert _rows(scene.new, A) == _rows(scene.old, A)


def test_the_row_log_gives_net_differences_of_connected_versions() -> None:
    log = RowLog()
    log.watch(A)
    log.note(A, b"1", b"2", {b"k": (None, b"lost")})
    log.note(A, b"2", b"3", {b"k": (b"lost", None), b"l": (b"old", None)})
    log.note(A, b"4", b"5", {b"m": (None, b"new")})
    assert log.difference(A, b"1", b"3") == [(b"l", None)]
    assert [log.difference(A, *pair) for pair in ((b"0", b"3"), (b"1", b"5"), (b"3", b"1"))] == [None] * 3


def test_the_row_log_is_bounded() -> None:
    log = RowLog()
    changes = {b"k": (None, bytes(1 << 20))}
    for obj in range(33):
        log.watch(obj)
        log.note(obj, b"1", b"2", changes)
    assert list(log.watched) == list(range(2, 33))
    log.note(32, b"2", b"3", changes)
    assert (log.difference(32, b"1", b"3"), len(log.difference(32, b"2", b"3"))) == (None, 1)
    for obj in range(17_000):
        log.watch(obj)
    assert len(log.watched) == 16_384


# ---- Holds


def test_a_hold_gives_a_moment_beside_a_writer_that_never_rests(scene: MirrorScene) -> None:
    scene.write(A, B)
    scene.admin.after_read = lambda: scene.try_write(A, B)
    assert scene.update()
    mirrored = entries(rows_in(scene.mirror, A))
    assert entries(rows_in(scene.mirror, B)) == mirrored
    assert entries(_rows(scene.old, A))[:-1] == mirrored, "the queued update has run at the end of the hold"


def test_repairs_go_on_during_a_hold(scene: MirrorScene) -> None:
    """Two updates have each reached too few servers, so that only a barrier and a copy help."""
    scene.user.do(writing([A], b"one"))
    other = User(scene.old, 1)
    other.fetch(A)
    other.begin(writing([A], b"three"))
    scene.user.leave(writing([A], b"two"), at=(0, 1, 2))
    for server, payload in other.client.take_output()[0]:
        other.send(server, payload)
    assert scene.hold()
    scene.admin.client.disconnected(5, scene.old.now)
    assert scene.admin.fetch(A) == ((b"one", b"two"),)
    assert scene.old.replicas[0].counters["barrier"]


def test_a_hold_expires_and_cannot_be_extended(scene: MirrorScene) -> None:
    scene.write(A)
    assert scene.hold()
    scene.try_write(A)
    for length in (1, 2):
        scene.old.now += 0.6 * PAUSE_S
        scene.hold()
        assert scene.old.replicas[0].busy(), "only a busy replica gets ticks"
        scene.old.tick(0)
        assert len(entries(_rows(scene.old, A))) == length


def test_only_its_own_connection_ends_a_hold(scene: MirrorScene) -> None:
    assert [scene.hold(), scene.hold(False, Way(scene.old, 1)), scene.hold(False)] == [True, True, False]


@pytest.mark.parametrize("limit", [{"read_write": False}, {"uids": (1, 1)}], ids=["read-only", "not root"])
def test_only_admin_clients_get_a_hold(scene: MirrorScene, limit: dict[str, Any]) -> None:
    scene.old.rights[ADMIN] = replace(RIGHTS, **limit)
    assert not scene.hold()


def test_updates_run_for_as_long_as_they_were_held() -> None:
    holds = UpdatePauses()
    holds.begin(1, 0.0)
    holds.end(0.5)
    holds.begin(2, 0.9)
    holds.begin(3, 1.0)
    assert holds.link == 3


def test_all_holds_share_a_budget() -> None:
    """After a quiet day, ever new connections ask for 1,000 s.  They get 5 s and a fiftieth."""
    holds = UpdatePauses()
    held_s = 0.0
    holds.begin(0, -86_400.0)
    holds.end(-86_400.0)
    for tick in range(10_000):
        if holds.is_overdue(tick / 10):
            holds.end(tick / 10)
        holds.begin(tick, tick / 10)
        held_s += 0.1 * (holds.link is not None)
    assert held_s == pytest.approx(25, abs=1)


def test_each_update_flushes_a_holder_until_its_lease_is_over(scene: MirrorScene) -> None:
    """The delegated file does not change again, so the saved mirror has to remember the lease."""
    scene.delegate()
    scene.update()
    scene.reopen()
    obj = lease.object_of(LEASE)
    scene.user.do(Call(lease.RETURN, ((obj, lease.LEASE_TYPE),), NO_ARGUMENT, CRED, obj, lease=LEASE))
    scene.update()
    scene.update()
    assert scene.admin.flushed == [LEASE, LEASE]


# ---- The file


def test_a_reopened_mirror_reads_only_what_has_changed(scene: MirrorScene) -> None:
    """Two servers have restarted, which leaves a repairable set."""
    scene.write(A, B)
    scene.update()
    scene.reopen()
    scene.old.now += 1
    for server in (0, 1):
        scene.old.start_on(server, VersionStore(scene.old.stores[server]._rows, scene.old.genesis))
    scene.write(A)
    assert (scene.update(), scene.admin.reads, scene.is_mirrored(A), scene.is_mirrored(B)) == (True, [A], True, True)


def test_the_mirror_starts_over_when_the_replicas_were_restored(scene: MirrorScene) -> None:
    """A liar claims that it has kept running."""
    scene.write(A)
    scene.delegate()
    scene.update()
    scene.reopen()
    scene.old.now += 1
    for server in range(1, 6):
        scene.old.start(server)
    scene.admin = Admin(scene.old)
    assert (scene.update(), rows_in(scene.mirror, A), scene.admin.flushed) == (True, {}, [])
    assert +scene.mirror.totals == {"directories": 1, "links": 1}


def test_a_log_that_has_gone_back_is_another_log() -> None:
    log = ChangeLog(1)
    earlier = _follow(log)
    log.note(b"a")
    later = _changes(log, earlier).cursor
    assert (is_same_log(earlier, later), is_same_log(later, earlier)) == (True, False)


def test_unconfirmed_listings_are_saved(scene: MirrorScene) -> None:
    """A server lists each version only once, and the second lister comes after the reopening."""
    scene.write(A)
    scene.admin.tale = lambda server, changes: _without(changes, A) if server else changes
    scene.update()
    scene.reopen()
    row = A.to_bytes(ID_BYTES) + scene.old.history(1, A).head.packed_src
    scene.admin.tale = lambda server, changes: changes._replace(rows=row) if server == 1 else changes
    assert (scene.update(), scene.is_mirrored(A)) == (True, True)


def test_a_liar_cannot_fill_the_file(scene: MirrorScene) -> None:
    rows = (obj.to_bytes(ID_BYTES) + ZERO_TIMESTAMP._replace(time=9).pack() for obj in count(A))
    scene.admin.tale = lambda server, changes: (
        changes if server else changes._replace(rows=b"".join(next(rows) for _ in range(ROWS_MAX)))
    )
    for _ in range(5):
        assert scene.mirror_pass() == 0
    scene.reopen()
    assert (scene.mirror._notes.listed_by(0, 1), scene.mirror.listener.cursors[0]) == (b"", START)
