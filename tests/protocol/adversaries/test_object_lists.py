"""Liars and half-done updates do not spoil a list of objects (qunfs/maintenance/scan/object_lists.py).

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from contextlib import suppress

import pytest
import trio

from qunfs.maintenance.scan.object_lists import ObjectListComparison
from qunfs.protocol.client.context import Question
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.evidence import Finding
from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    HistoryQuery,
    Listed,
    ListObjectsReply,
    Reply,
    Status,
)
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import A
from tests.support.records import timestamp

METHOD = Kind.METHOD


@pytest.mark.full
def test_a_file_is_there_while_its_removal_is_half_done() -> None:
    """Six servers, one may be faulty: 4 is down.  All but 5 have a file; 0, 1 and 2 have accepted its removal, whose
    client is gone, and which loses as soon as somebody reads it without one of these.  Four servers list the file,
    which is more than can lie, but only one says that anything is left of it: a dump does without it.
    """
    file = (1 << 61) + 5
    before, after = [timestamp(time) for time in (1, 2)]
    lists = [(Listed(file, after, False),)] * 3 + [(Listed(file, before, True),), None, ()]
    there: list[int] = []

    class Replicas:
        """What they list."""

        async def ask(self, server: int, _question: Question, _timeout_s: float) -> Reply | None:
            listed = lists[server]
            return None if listed is None else ListObjectsReply(Status.ANSWERED, listed)

        def findings(self) -> list[Finding]:
            return []

    trio.run(ObjectListComparison(Replicas(), threshold(1), lambda _: None).take, there.extend)
    assert there == [file]


def test_a_question_of_a_liar_stops_no_server() -> None:
    """Six servers, one lies: it asks each of the others for the objects after the last one that there can be.  The id
    that they look for does not fit into eight bytes, and all of them stop.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in range(5):
        with suppress(MalformedMessage):
            stage.step(server, Origin(True, 5, 0), HistoryQuery((1 << 64) - 1, 1).pack(1))
    stage.finish(stage.reader(range(5), A))
