"""Object sync and vouching: what counts as agreement (section 3.5, "retrieving object versions")."""

from dataclasses import replace

import pytest

from qunfs.protocol.model.history import ZERO, ZERO_TIMESTAMP, method
from qunfs.protocol.model.in_flight import _SILENT_S, PING_OBJECT
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Sync, SyncReply, Vouch, VouchReply, rows_digest
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.object_sync import ANSWER_WAIT_S, GIVE_UP_S, Finished, Rows, Synchroniser, answer_sync
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.support.records import history_of, timestamp

OBJ = 7
OTHER = 8
THIRD = 9
TARGET = timestamp(3, digest=b"t")
RECORD = method(TARGET, (OBJ,), (ZERO.lt,))
STATE = {bytes([key]): bytes(20) for key in range(1, 9)}
SMALL = replace(DEFAULT_LIMITS, sync_chunk_bytes=40)
Asked = list[tuple[int, int, Sync | Vouch]]


@pytest.fixture
def store() -> VersionStore:
    return VersionStore(MemoryRows(), {})


@pytest.fixture
def sync(store: VersionStore) -> Synchroniser:
    return Synchroniser(0, threshold(1), store, SMALL)


def _asked(sync: Synchroniser) -> Asked:
    """Server, number and question of everything to be sent."""
    outgoing = sync.outgoing
    sync.outgoing = []
    asked: Asked = []
    for server, payload in outgoing:
        number, question = parse_to_server_untrusted(payload, 0)
        assert isinstance(question, Sync | Vouch)
        if question.obj != PING_OBJECT:
            asked.append((server, number, question))
    return asked


def _host() -> VersionStore:
    host = VersionStore(MemoryRows(), {})
    host.add_version(OBJ, TARGET, ZERO_TIMESTAMP, STATE, b"")
    return host


def _run(sync: Synchroniser, host: VersionStore) -> Finished | None:
    """Let honest hosts answer everything until nothing is asked any more."""
    while asked := _asked(sync):
        for server, number, question in asked:
            assert isinstance(question, Sync)
            finished = sync.on_reply(server, number, answer_sync(host, question, SMALL), 0.0)
            if finished is not None:
                return finished
    return None


def test_a_version_comes_in_chunks_from_more_hosts_than_can_lie(sync: Synchroniser, store: VersionStore) -> None:
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    finished = _run(sync, _host())
    assert finished is not None
    assert finished.success
    assert dict(store.open(OBJ, TARGET).scan()) == STATE
    assert len(sync) == 0


def test_one_host_is_not_believed(sync: Synchroniser) -> None:
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    lie: Rows = ((b"k", b"lie"),)
    (one, number, _), *_ = _asked(sync)
    assert sync.on_reply(one, number, SyncReply(True, rows_digest(lie, False), lie, False), 0.0) is None
    assert sync.on_reply(one, number, SyncReply(True, rows_digest(lie, False), lie, False), 0.0) is None
    assert len(sync) == 1


def test_a_late_reply_to_one_question_is_no_vote_on_the_next(sync: Synchroniser, store: VersionStore) -> None:
    """Three hosts are asked for the first chunk, two agree; the third's reply and a liar's would skip a chunk."""
    sync.want_version(OBJ, TARGET, 0b111110, b"", 0.0)
    host = _host()
    first = _asked(sync)
    sync.unreachable(first[1][0], 0.1)
    first += _asked(sync)
    assert len(first) >= 3
    for server, number, question in first[:2]:
        assert isinstance(question, Sync)
        sync.on_reply(server, number, answer_sync(host, question, SMALL), 0.3)
    second = _asked(sync)
    for server, number, question in first[2:]:
        assert isinstance(question, Sync)
        sync.on_reply(server, number, answer_sync(host, question, SMALL), 0.3)
    liar, number, _ = second[0]
    stale = answer_sync(host, Sync(OBJ, ZERO_TIMESTAMP, TARGET, b"", True), SMALL)
    sync.on_reply(liar, number, stale, 0.3)
    for server, number, question in second[1:]:
        assert isinstance(question, Sync)
        sync.on_reply(server, number, answer_sync(host, question, SMALL), 0.3)
    finished = _run(sync, host)
    assert finished is not None
    assert dict(store.open(OBJ, TARGET).scan()) == STATE


def test_hosts_without_the_asker_s_version_send_all(sync: Synchroniser, store: VersionStore) -> None:
    mine = timestamp(1, digest=b"m")
    store.add_version(OBJ, mine, ZERO_TIMESTAMP, {b"old": b"row"}, b"")
    from_mine = method(mine, (OBJ,), (ZERO.lt,))
    store.set_history(OBJ, history_of(ZERO, from_mine))
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    finished = _run(sync, _host())
    assert finished is not None
    assert dict(store.open(OBJ, TARGET).scan()) == STATE


def test_a_version_that_nobody_has_is_given_up_at_once(sync: Synchroniser) -> None:
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    finished = _run(sync, VersionStore(MemoryRows(), {}))
    assert finished is not None
    assert not finished.success


def test_more_silent_hosts_than_may_fail_mean_a_slow_link_but_are_at_last_given_up(sync: Synchroniser) -> None:
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    asked = {server for server, _, _ in _asked(sync)}
    assert len(asked) == 2
    assert list(sync.tick(GIVE_UP_S + 0.01)) == []
    assert _asked(sync) == []
    (finished,) = sync.tick(_SILENT_S)
    assert not finished.success


def test_a_host_that_was_late_is_asked_last_until_it_answers(sync: Synchroniser) -> None:
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    asked = {server: (number, question) for server, number, question in _asked(sync)}
    assert asked.keys() == {1, 2}
    number, question = asked[2]
    assert isinstance(question, Sync)
    sync.on_reply(2, number, answer_sync(_host(), question, SMALL), 0.1)
    list(sync.tick(ANSWER_WAIT_S + 0.01))
    _asked(sync)
    sync.want_version(OTHER, TARGET, 0b1110, b"", 1.0)
    assert {server for server, _, _ in _asked(sync)} == {2, 3}
    sync.on_reply(1, asked[1][0], answer_sync(_host(), question, SMALL), 1.1)
    sync.want_version(THIRD, TARGET, 0b1110, b"", 1.2)
    assert 1 in {server for server, _, _ in _asked(sync)}


def test_others_are_asked_at_once_for_a_host_that_cannot_be_reached(sync: Synchroniser) -> None:
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    assert {server for server, _, _ in _asked(sync)} == {1, 2}
    sync.unreachable(1, 0.0)
    assert {server for server, _, _ in _asked(sync)} == {3}
    sync.want_version(OTHER, TARGET, 0b1110, b"", 0.0)
    assert {server for server, _, _ in _asked(sync)} == {2, 3}


def test_hosts_that_lack_a_version_keep_nobody_from_sending_it(sync: Synchroniser) -> None:
    """A liar and one that is behind are asked first."""
    host = VersionStore(MemoryRows(), {})
    host.add_version(OBJ, TARGET, ZERO_TIMESTAMP, {b"k": b"v"}, b"")
    sync.want_version(OBJ, TARGET, 0b110, b"", 0.0)
    finished = None
    while asked := _asked(sync):
        for server, number, question in asked:
            reply = answer_sync(host, question, SMALL) if server > 2 else SyncReply(False, b"", (), False)
            finished = sync.on_reply(server, number, reply, 0.0) or finished
    assert finished is not None
    assert finished.success


# ---- vouching


def test_hosts_that_lack_a_record_keep_nobody_from_vouching() -> None:
    """A client may name the hosts badly: that four of eight do not hold the record says nothing about the others."""
    sync = Synchroniser(0, threshold(1, 2), VersionStore(MemoryRows(), {}), SMALL)
    sync.want_vouched(RECORD, 0b11110, 0.0)
    finished = None
    while asked := _asked(sync):
        for server, number, _ in asked:
            holds = server > 4
            reply = VouchReply(RECORD.wire) if holds else VouchReply(b"")
            finished = sync.on_reply(server, number, reply, 0.0) or finished
    assert finished is not None
    assert finished.success


def test_one_host_cannot_vouch(sync: Synchroniser) -> None:
    sync.want_vouched(RECORD, 0b111110, 0.0)
    finished = None
    while asked := _asked(sync):
        for server, number, _ in asked:
            reply = VouchReply(RECORD.wire) if server == 5 else VouchReply(b"")
            finished = sync.on_reply(server, number, reply, 0.0) or finished
    assert finished is not None
    assert not finished.success


def test_vouchers_must_hold_the_very_record(sync: Synchroniser) -> None:
    other = method(TARGET, (OBJ,), (TARGET,))
    replies = {1: VouchReply(RECORD.wire), 2: VouchReply(RECORD.wire), 3: VouchReply(other.wire)}
    sync.want_vouched(RECORD, 0b1110, 0.0)
    finished = None
    while asked := _asked(sync):
        for server, number, _ in asked:
            finished = sync.on_reply(server, number, replies.get(server, VouchReply(b"")), 0.0) or finished
    assert finished is not None
    assert not finished.success


def test_replies_count_only_from_whom_they_were_asked(sync: Synchroniser) -> None:
    """And others that guess the number do not keep the right one's reply from counting."""
    sync.want_vouched(RECORD, 0b1110, 0.0)
    asked = _asked(sync)
    vouches = VouchReply(RECORD.wire)
    for claimed in (4, 5):
        assert [sync.on_reply(claimed, number, vouches, 0.0) for _, number, _ in asked] == [None] * 3
    first, second, finished = [sync.on_reply(server, number, vouches, 0.0) for server, number, _ in asked]
    assert (first, second) == (None, None)
    assert finished is not None
    assert finished.success


# ---- states too large to be held in memory

TIGHT = replace(SMALL, staged_bytes_max=60)


def _bounded(sync: Synchroniser, host: VersionStore, most: int) -> Finished | None:
    """Honest hosts, and a look at what is held in memory after each reply."""
    finished = None
    while asked := _asked(sync):
        for server, number, question in asked:
            assert isinstance(question, Sync)
            finished = sync.on_reply(server, number, answer_sync(host, question, SMALL), 0.0) or finished
            assert sum(job.size for job in sync._jobs.values()) <= most
    return finished


def test_a_state_of_any_size_comes_through_little_memory(store: VersionStore) -> None:
    sync = Synchroniser(0, threshold(1), store, TIGHT)
    sync.want_version(OBJ, TARGET, 0b1110, b"answer", 0.0)
    finished = _bounded(sync, _host(), TIGHT.staged_bytes_max)
    assert finished is not None
    assert finished.success
    assert dict(store.open(OBJ, TARGET).scan()) == STATE
    assert store.answer(OBJ, TARGET) == b"answer"


def test_a_difference_too_large_for_memory_comes_as_a_whole_state(store: VersionStore) -> None:
    """And the version that the asker had stays what it was."""
    sync = Synchroniser(0, threshold(1), store, TIGHT)
    mine = timestamp(1, digest=b"m")
    host = _host()
    for held in (store, host):
        held.add_version(OBJ, mine, ZERO_TIMESTAMP, {b"old": b"row", b"\x01": STATE[b"\x01"]}, b"")
    store.set_history(OBJ, history_of(ZERO, method(mine, (OBJ,), (ZERO.lt,))))
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    finished = _bounded(sync, host, TIGHT.staged_bytes_max)
    assert finished is not None
    assert finished.success
    assert dict(store.open(OBJ, TARGET).scan()) == STATE
    assert dict(store.open(OBJ, mine).scan()) == {b"old": b"row", b"\x01": STATE[b"\x01"]}


def test_several_large_states_at_once_share_the_memory(store: VersionStore) -> None:
    sync = Synchroniser(0, threshold(1), store, TIGHT)
    host = _host()
    for obj in (OTHER, THIRD):
        host.add_version(obj, TARGET, ZERO_TIMESTAMP, STATE, b"")
    for obj in (OBJ, OTHER, THIRD):
        sync.want_version(obj, TARGET, 0b1110, b"", 0.0)
    _bounded(sync, host, TIGHT.staged_bytes_max + SMALL.sync_chunk_bytes)
    assert all(dict(store.open(obj, TARGET).scan()) == STATE for obj in (OBJ, OTHER, THIRD))
    assert sync.completed == 3


def test_a_large_state_that_never_ends_leaves_nothing() -> None:
    rows = MemoryRows()
    store = VersionStore(rows, {})
    sync = Synchroniser(0, threshold(1), store, TIGHT)
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    host = _host()
    for _ in range(3):
        for server, number, question in _asked(sync):
            assert isinstance(question, Sync)
            sync.on_reply(server, number, answer_sync(host, question, SMALL), 0.0)
        store.checkpoint()
    assert list(rows.scan(b"s", b"t"))
    (finished,) = sync.tick(_SILENT_S)
    assert not finished.success
    assert not store.has_version(OBJ, TARGET)
    store.checkpoint()
    assert [key for key, _ in rows.scan(b"")] == [b"m"]


def test_a_large_state_gives_way_to_a_small_one_without_being_compared(store: VersionStore) -> None:
    """A directory was emptied while this replica was down, and its peers have forgotten the version that it has."""
    mine = timestamp(1, digest=b"m")
    store.add_version(OBJ, mine, ZERO_TIMESTAMP, STATE, b"")
    store.set_history(OBJ, history_of(method(mine, (OBJ,), (ZERO.lt,))))
    store.commit()
    host = VersionStore(MemoryRows(), {})
    host.add_version(OBJ, TARGET, ZERO_TIMESTAMP, {b"left": b"1"}, b"")
    sync = Synchroniser(0, threshold(1), store, TIGHT)
    sync.want_version(OBJ, TARGET, 0b1110, b"", 0.0)
    finished = _run(sync, host)
    assert finished is not None
    assert finished.success
    assert dict(store.open(OBJ, TARGET).scan()) == {b"left": b"1"}
    assert dict(store.open(OBJ, mine).scan()) == STATE
    store.set_history(OBJ, history_of(RECORD))
    assert max(map(len, store._calls)) < 200
    store.commit()
    assert store.kept(OBJ) == [TARGET, ZERO_TIMESTAMP]
