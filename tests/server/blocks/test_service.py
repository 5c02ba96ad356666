"""What a block server answers and when, without sockets."""

import os
from dataclasses import replace
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.net.blocks.messages import GET, PUT, QUESTION, WATCH, BlockRequest, BlockStatus, Verb, pack_question
from qunfs.net.tls import Peer
from qunfs.server.blocks.log import SEGMENT_BYTES
from qunfs.server.blocks.request_handler import RequestHandler, may_ask
from qunfs.server.blocks.service import BlockService
from qunfs.server.blocks.store import BlockStore
from tests.support.block_samples import blocks_of

pytestmark = pytest.mark.full


@pytest.fixture
def made(tmp_path):
    return cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")


def test_a_put_is_acknowledged_after_its_sync(made, tmp_path, monkeypatch):
    events = []
    ((name, block),) = blocks_of(0, 1).items()
    service = BlockService(made, 0, RequestHandler(BlockStore(tmp_path, made.identity), made.quorums))
    connection = Mock(peer=Peer("client", made.client().index), closed=False, backlog=lambda: 0, send=events.append)
    monkeypatch.setattr(os, "fdatasync", lambda _: events.append("synced"))
    service.on_frames([(connection, bytes((PUT, 0)) + name + block)])
    service.step()
    service.reactor.close()
    assert events == ["synced", bytes((PUT, BlockStatus.OK))]


def test_a_round_of_segment_checks_continues_without_requests(made, tmp_path, monkeypatch):
    monkeypatch.setattr("qunfs.server.blocks.store._SEGMENTS_PER_CHECK", 1)
    monkeypatch.setattr("qunfs.server.blocks.service.LOOK_S", 0)
    store = BlockStore(tmp_path, made.identity, durable=False)
    for segment, (name, block) in enumerate(blocks_of(0, 4).items()):
        store._log.end = segment * SEGMENT_BYTES
        store.put(name, block, 1)
    service = BlockService(made, 0, RequestHandler(store, made.quorums))
    os.unlink(tmp_path / "00000002.segment")
    service._check_segments_at = 0
    for _ in range(3):
        service.step()
    service.reactor.close()
    assert store.losses.count() == 1


@pytest.mark.parametrize("limit", [{"rights": "ro"}, {"squash": "root"}, {"uids": (1, 99)}, {"gids": (1, 99)}])
def test_a_limited_client_neither_lists_nor_collects(made, limit):
    client = replace(made.client(), **limit)
    allowed = [verb for verb in Verb if may_ask(client, BlockRequest(QUESTION, verb, []))]
    assert allowed == [Verb.USAGE, Verb.HAS, Verb.CATALOG, Verb.CONDITION]
    assert may_ask(client, BlockRequest(PUT, 0, [])) == (client.rights == "rw")


def test_a_connection_that_takes_no_replies_waits_unread_and_holds_up_no_other_of_its_client(made, tmp_path):
    service = BlockService(made, 0, RequestHandler(BlockStore(tmp_path, made.identity), made.quorums))
    peer = Peer("client", made.client().index)
    get = bytes((GET, 0)) + bytes(32)
    stalled, other = (Mock(peer=peer, closed=False, backlog=Mock(return_value=unsent)) for unsent in (1, 0))
    service.on_frames([(other, get), (stalled, get)])
    service.step()
    assert (stalled.send_now.call_count, other.send_now.call_count) == (0, 1)
    stalled.pause.assert_called_once_with(True)
    other.pause.assert_not_called()
    stalled.backlog.return_value = 0
    service.step()
    service.reactor.close()
    stalled.send_now.assert_called_once_with(bytes((GET, BlockStatus.MISSING)), b"")


def test_another_server_may_ask_only_for_the_status(made, tmp_path):
    answerer = Mock(answer=Mock(return_value=(BlockStatus.OK, b"")), store=BlockStore(tmp_path, made.identity))
    service = BlockService(made, 0, answerer)

    def is_answered(frame):
        connection = Mock(peer=Peer("server", made.client().index), closed=False, backlog=lambda: 0)
        service.on_frames([(connection, frame)])
        service.step()
        assert connection.close.called != connection.send_now.called
        return connection.send_now.called

    answered = [verb for verb in Verb if is_answered(bytes((QUESTION, verb)) + pack_question([bytes(32)] * 2))]
    assert answered == [Verb.USAGE, Verb.CATALOG, Verb.CONDITION]
    assert not any(is_answered(bytes((kind, 0)) + bytes(32)) for kind in (GET, PUT))
    assert not is_answered(bytes((QUESTION, Verb.USAGE)) + pack_question(time_ns=WATCH))
    assert not any(call.args[0].may_act_for_root for call in answerer.answer.call_args_list), "heads stay hidden"
    service.reactor.close()
