"""Each scene here depends on one rule of a resize.  Real replicas and clients play it, without any chance."""

from dataclasses import replace
from unittest.mock import patch

import pytest
import trio

from qunfs.maintenance.mirror.copy_progress import CopyProgress
from qunfs.maintenance.resize.objects import ObjectMover
from qunfs.nfs.calls import changes_of
from qunfs.nfs.types import sattr3
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, badge_of
from qunfs.objects.locks import END, PUBLISH
from qunfs.objects.resize_methods import PAGE_BYTES, PUT, READ
from qunfs.objects.state import CLAIM_ROWS
from qunfs.protocol.client.holder_timeout import WAIT_S
from qunfs.protocol.model import lease
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.change_feed_pages import DEAD, ID_BYTES, START
from qunfs.protocol.model.errors import LocalError, OperationRefused, OutcomeUnknown
from qunfs.protocol.model.messages import ChangeFeedRequest, Type
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.replica.duplicate_requests import KEPT_US
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.files import CRED
from tests.simulation.resizes_ledgers import reading, writing
from tests.simulation.scripted_resize import LEASE, A, B, ScriptedResize, User, Way, _rows, _without
from tests.support.ledgers import pack, unpack


@pytest.fixture
def scene():
    scene = ScriptedResize()
    yield scene
    scene.notes.close()


# ---- These scenes are about listing.


def test_a_pass_waits_for_a_whole_quorum(scene: ScriptedResize) -> None:
    """Of the three quick servers one lies, and one has missed the update."""
    scene.user.do(writing([A], b"one"))
    scene.way.late, scene.way.tale = (2, 3, 4), lambda server, changes: changes if server else _without(changes, A)
    assert scene.moved(A) == ((b"one",),)


def test_a_pass_fails_without_a_quorum(scene: ScriptedResize) -> None:
    scene.way.tale = lambda server, changes: changes if server < 4 else None
    with pytest.raises(LocalError, match="too few old servers answer"):
        scene.finish()


@pytest.mark.parametrize(("listers", "reads"), [(1, []), (2, [A])])
def test_an_object_is_read_if_more_servers_list_it_than_can_lie(
    scene: ScriptedResize, listers: int, reads: list[int]
) -> None:
    scene.user.do(writing([A], b"one"))
    scene.way.tale = lambda server, changes: changes if server < listers else _without(changes, A)
    scene.one_pass()
    assert scene.way.reads == reads


def test_a_pass_reads_its_list_once_and_shows_the_total(scene: ScriptedResize) -> None:
    shown: list[str] = []
    scene.mover = ObjectMover(scene.old.quorums, Way(scene.new), scene.notes, shown.append)
    scene.user.do(writing([A, B], b"one"))
    with patch.object(scene.notes, "pending", wraps=scene.notes.pending) as pending:
        scene.one_pass(rests=lambda: 1.0)
    assert (pending.call_count, shown[-1], scene.way.reads) == (1, "0 of 2 objects copied", [A, B])


def test_a_server_that_may_lack_objects_tells_no_news(scene: ScriptedResize) -> None:
    """Its empty list would count towards a quorum."""
    scene.old.start(0).begin()
    scene.old.down = set(range(1, 6))
    assert [
        reply for reply in scene.way.send(0, ChangeFeedRequest(START).pack(1)) if reply[0] == Type.CHANGES_REPLY
    ] == []
    scene.old.start(0)
    assert scene.way.changes(0, START).cursor != START


def test_an_endless_list_is_cut_off(scene: ScriptedResize) -> None:
    asked: list[int] = []
    scene.way.tale = lambda server, changes: asked.append(server) or changes._replace(more=not server)
    scene.one_pass(timeout_s=5.0)
    assert 1 < asked.count(0) < 20


def test_the_next_pass_finds_the_other_half_of_an_update(scene: ScriptedResize) -> None:
    """The mover's own query completes the update, after a liar has hidden one of its objects."""
    scene.user.do(writing([A, B], b"one"))
    scene.one_pass()
    scene.user.leave(writing([A, B], b"two"), at=(0, 1, 2))
    scene.way.client.disconnected(5, scene.old.now)  # Server 5 still lists, but answers no queries.
    scene.way.late, scene.way.tale = (2,), lambda server, changes: changes if server else _without(changes, B)
    assert scene.moved(A, B) == ((b"one", b"two"), (b"one", b"two"))


@pytest.mark.parametrize("restarts", [False, True], ids=["from the log", "after a restart"])
def test_what_changes_after_a_pass_is_listed(scene: ScriptedResize, restarts: bool) -> None:
    scene.user.do(writing([A], b"one"))
    scene.one_pass()
    scene.user.do(writing([A], b"two"))
    scene.old.now += 1
    for server, store in list(scene.old.stores.items()) if restarts else ():
        scene.old.start_on(server, VersionStore(store._rows, scene.old.genesis))
    assert scene.moved(A) == ((b"one", b"two"),)


# ---- These scenes are about the dead.


@pytest.mark.parametrize("is_killed", [False, True], ids=["from the log", "from the first listing"])
def test_what_is_buried_after_its_copy_is_dead_at_the_new_servers(scene: ScriptedResize, is_killed: bool) -> None:
    scene.user.do(writing([A], b"one"))
    scene.one_pass()
    scene.user.do(writing([A], b"end", removed=A))
    scene.reap(A)
    if is_killed:
        scene.begin_again()
    assert scene.moved(A) == (None,)


def test_a_server_that_has_missed_a_removal_tells_of_the_burial(scene: ScriptedResize) -> None:
    scene.user.do(replace(writing([A], b"one"), everyone=True))
    scene.old.down = {5}
    scene.user.do(writing([A], b"end", removed=A))
    scene.old.down = set()
    changes = scene.way.changes(5, START)
    while changes.more:
        changes = scene.way.changes(5, changes.cursor)
    scene.reap(A)
    assert scene.way.changes(5, changes.cursor).rows == A.to_bytes(ID_BYTES) + DEAD


def test_nothing_is_built_on_a_final_copy(scene: ScriptedResize) -> None:
    """The notes are lost, so the dead ledger is copied again, in one update with a living one."""
    scene.user.do(writing([A, B], b"end", removed=A))
    scene.one_pass()
    final = scene.new.history(0, A).head.src
    scene.user.do(writing([B], b"two"))
    scene.notes.close()
    scene.notes = CopyProgress(":memory:")
    scene.begin_again()
    assert scene.moved(A, B) == (None, (b"end", b"two"))
    assert scene.new.history(0, A).head.src == final


# ---- These scenes are about copying.


def test_marks_and_claims_arrive(scene: ScriptedResize) -> None:
    name = (1).to_bytes(CLIENT_BYTES).ljust(NAME_BYTES, b"n")
    claim = pack((name, True, False, False, 0, True, b"", ((1, 0, END, True, 1, b""),), (), ()))
    scene.user.do(scene.on_file(PUBLISH, claim, badge_of(1)))
    scene.delegate()
    scene.finish()
    rows = _rows(scene.new, scene.file)
    assert rows[lease.MARK_KEY] == LEASE
    assert CLAIM_ROWS + name in rows


def test_a_copy_of_several_pages_is_of_one_version(scene: ScriptedResize) -> None:
    """The second version comes after the first page, and it has lost a row and has a shorter value."""
    scene.user.do(writing([A], b"one", padded=A, length=3 * PAGE_BYTES))
    scene.one_pass()
    scene.user.do(writing([A], b"two", padded=A, length=3 * PAGE_BYTES))
    change = writing([A], b"three", padded=A, length=2 * PAGE_BYTES)
    scene.way.reads.clear()
    scene.way.after_read = lambda: len(scene.way.reads) == 2 and scene.user.do(change)  # The first page is read twice.
    scene.one_pass()
    assert scene.moved(A) == ((b"one", b"two", b"three"),)
    assert _rows(scene.new, A) == _rows(scene.old, A)


@pytest.mark.full
def test_the_mover_notices_that_the_new_servers_have_lost_their_data(scene: ScriptedResize) -> None:
    scene.user.do(writing([A], b"one"))
    scene.one_pass()
    assert trio.run(scene.mover.has_all_arrived)
    scene.new.start(0)
    scene.begin_again()
    assert not trio.run(scene.mover.has_all_arrived)
    with pytest.raises(LocalError, match="have lost"):
        scene.finish()
    scene.begin_again()
    assert scene.moved(A) == ((b"one",),)


def test_only_the_keys_read_raw_rows(scene: ScriptedResize) -> None:
    call = Call(READ, ((A, ""),), pack((b"", 0)), CRED)
    assert unpack(scene.way.do(call)[0].value) == ((), None)
    with pytest.raises(OperationRefused):
        scene.user.do(call)


def test_only_the_keys_write_raw_rows(scene: ScriptedResize) -> None:
    call = Call(PUT, ((A, ""),), pack([(A, b"", None, [(b"key", 0, b"value")])]), CRED, A)
    with pytest.raises(OperationRefused):
        scene.user.do(call)
    assert _rows(scene.old, A) == {}
    scene.way.do(call)
    assert _rows(scene.old, A) == {b"key": b"value"}


# ---- These scenes are about clients that follow.


def test_an_update_whose_replies_were_lost_gets_its_first_answer(scene: ScriptedResize) -> None:
    ticket = scene.user.leave(writing([A], b"one"), at=range(6))
    scene.finish()
    scene.user.move(scene.new)
    assert unpack(scene.user.finish(ticket)) == ("ok", (0,))
    assert scene.user.fetch(A) == ((b"one",),)


def test_an_update_whose_answer_is_forgotten_does_not_run_again(scene: ScriptedResize) -> None:
    ticket = scene.user.leave(writing([A], b"one"), at=range(6))
    scene.old.now += 2 * KEPT_US / 1e6
    User(scene.old, 2).do(writing([A], b"two"))
    scene.finish()
    scene.user.move(scene.new)
    with pytest.raises(OutcomeUnknown):
        scene.user.finish(ticket)
    assert scene.user.fetch(A) == ((b"one", b"two"),)


def test_an_update_whose_home_was_buried_is_not_told_that_it_failed(scene: ScriptedResize) -> None:
    """The copy of a tombstone remembers no answers.  An update that has never run still gets its refusal."""
    ticket = scene.user.leave(writing([A], b"end", removed=A), at=range(6))
    scene.reap(A)
    scene.finish()
    scene.user.move(scene.new)
    with pytest.raises(OutcomeUnknown):
        scene.user.finish(ticket)
    assert unpack(scene.user.do(writing([A], b"late"))) == ("dead", ())


def test_a_query_does_not_ask_the_new_servers_for_an_old_version(scene: ScriptedResize) -> None:
    scene.user.do(writing([A], b"one"))
    ticket = scene.user.begin(reading([A]))
    (phase,) = scene.user.client._by_phase
    phase._items[0].at = (scene.old.history(0, A).head.src,)
    scene.finish()
    scene.user.move(scene.new)
    ((_, payload),) = scene.user.client.rpc.outgoing
    assert [item.at for item in parse_to_server_untrusted(payload, 1)[1].items] == [b""]
    assert unpack(scene.user.finish(ticket)[0].value) == ((b"one",),)


@pytest.mark.parametrize("who", ["reader", "writer"])
def test_the_wait_for_a_holder_begins_anew(scene: ScriptedResize, who: str) -> None:
    """The holder could not send its queue during the pause.  All times here are simulated."""
    scene.delegate()
    other = User(scene.old, 2)
    change = pack((changes_of(sattr3(mode=0o600)), None))
    ticket = other.begin(scene.on_file("attr.getattr") if who == "reader" else scene.on_file("attr.setattr", change))
    while scene.old.exchange(other.client, other.send):
        pass
    assert other.client.counters["flushes awaited" if who == "reader" else "recalls"] == 1
    scene.old.now += 10 * WAIT_S
    scene.finish()
    other.move(scene.new)
    other.finish(ticket)
    assert scene.new.now >= scene.old.now + WAIT_S
