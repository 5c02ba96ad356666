"""Schedules in which liars or clients keep a server from learning anew what it has lost."""

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import RecallReply, Status, Type
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.replica.admission import Rights, Squash
from tests.adversaries.forgetting import Forgetting
from tests.protocol.scripted import A, B

METHOD, BARRIER, COPY = Kind.METHOD, Kind.BARRIER, Kind.COPY
READER = 7


def test_a_liar_that_mimics_a_late_server_does_not_keep_others_from_learning() -> None:
    """Server 8 never learns A, which all others hold, since a liar shows the same old base as a server that was down
    for forty updates, and nobody else has that version any more.

    Nine servers, of which one lies and one has lost its disk, as two may.
    """
    stage = Forgetting([A], b=1, t=2)
    for _ in range(2):
        stage.do(METHOD, [A], range(7), range(9))
    for _ in range(40):
        stage.do(METHOD, [A], range(1, 8), range(1, 9))
    stage.do(METHOD, [A], range(1, 8), [1, 2, 3])  # its client stops there, and another one repairs
    stage.do(BARRIER, [A], range(7), range(9))
    stage.do(COPY, [A], range(7), range(9))
    late = stage.stores[0].history(A).wire
    stage.lose(8)

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if sender == 6 and payload[0] == Type.RECALL_REPLY:
            return RecallReply(True, ((A, late),)).pack(number_untrusted(payload))
        return payload

    stage.go(30.0, mail)
    assert stage.is_whole(8)


def test_servers_that_were_down_and_reply_first_do_not_keep_others_from_learning() -> None:
    """Nobody lies, and server 8 never learns A, which all others hold: it goes by 6 and 7, which reply first, and asks
    others for the old version that only these two still have as their base.

    Nine servers, two may be faulty: 6 and 7 were down for forty updates, and 0 to 5 are a little farther away.
    """
    stage = Forgetting([A], b=1, t=2)
    up = (0, 1, 2, 3, 4, 5, 8)
    for _ in range(2):
        stage.do(METHOD, [A], range(7), range(9))
    for _ in range(40):
        stage.do(METHOD, [A], up, up)
    stage.do(METHOD, [A], up, [0, 1, 2])  # its client stops there, and another one repairs
    stage.do(BARRIER, [A], range(1, 8), range(9))
    stage.do(COPY, [A], range(1, 8), range(9))
    stage.lose(8)
    late: list[tuple[int, bytes]] = []
    arrived: set[tuple[int, bytes]] = set()

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.RECALL_REPLY or sender in (6, 7) or (sender, payload) in arrived:
            return payload
        late.append((sender, payload))
        return None

    for _ in range(300):
        stage.go(0.1, mail)
        for sender, payload in late:
            stage.post(sender, 8, payload)
        arrived.update(late)
        late.clear()
    assert stage.is_whole(8)


def test_a_server_that_lacks_one_object_tells_others_of_the_rest() -> None:
    """Server 5 learns nothing at all, since server 4 still lacks one object, and so tells nobody of any other.

    Six servers, one may be faulty: a client has left A half done, 4 has lost its disk and learnt everything else, and
    later 5 loses its own.
    """
    stage = Forgetting([A, B], b=1, t=1)
    for obj in (A, B):
        stage.do(METHOD, [obj], range(5), range(6))
    stage.do(METHOD, [A], range(5), [0, 1, 2])
    stage.do(BARRIER, [A], range(5), range(6))
    stage.lose(4)
    stage.go(5.0)
    assert stage.knows(4, B)
    stage.lose(5)
    stage.go(30.0)
    assert stage.knows(5, B)


def test_a_client_that_may_only_read_does_not_keep_a_server_from_learning() -> None:
    """Server 5 does not learn A, however often others change it, since a client that may only read puts it under a
    barrier each time.

    The client needs nobody's help: it shows one server's history from before the last change.  Six servers, one may be
    faulty.
    """
    stage = Forgetting([A], b=1, t=1)
    for replica in stage.replicas.values():
        replica._rights = {**replica._rights, READER: Rights(False, Squash.ALL, (1, 1 << 31), (1, 1 << 31))}

    def change() -> None:
        if stage.held(A)[0].latest.kind is BARRIER:
            stage.do(COPY, [A], range(5), range(5))
        before = stage.held(A)[4]
        stage.do(METHOD, [A], range(5), range(5))
        shown = {**stage.held(A), 4: before}
        del shown[5]
        barrier = stage.ask(BARRIER, [stage.of(A, shown, None)], client=READER)
        assert stage.send(barrier, range(5)) == [Status.ACCEPTED] * 5

    change()
    change()
    stage.lose(5)
    for _ in range(40):
        stage.go(0.5)
        change()
    assert stage.knows(5, A)


def test_a_server_does_not_write_again_and_again_what_it_cannot_learn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Server 5 writes the list of all objects that it cannot learn to its disk twice a second, though nothing changes.

    A client can leave millions of files half done: the list is then a hundred megabytes, and 5 gets to nothing else.
    """
    objects = range(100, 150)
    stage = Forgetting(objects, b=1, t=1)
    for obj in objects:
        stage.do(METHOD, [obj], range(5), [0, 1, 2])
        stage.do(BARRIER, [obj], range(5), range(5))
    stage.lose(5)
    stage.go(5.0)
    written: list[int] = []
    store = stage.stores[5]
    set_note = store.set_note

    def noted(name: bytes, value: bytes, can_wait: bool = False) -> None:
        written.append(len(value))
        set_note(name, value, can_wait)

    monkeypatch.setattr(store, "set_note", noted)
    stage.go(10.0)
    assert sum(written) <= 10 * len(objects)
