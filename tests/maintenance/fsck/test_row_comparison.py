"""fsck compares every page of every object between the replicas."""

from dataclasses import replace

import pytest

from qunfs.maintenance.fsck.findings import FaultKind
from qunfs.maintenance.scan.lagging import settle
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.types import sattr3
from qunfs.objects import resize_methods
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.messages import QueryReply
from qunfs.protocol.model.operation import Code
from tests.support.scan_harness import ScanHarness

pytestmark = pytest.mark.usefixtures("autojump_clock")


def changing(change):
    def lie(reply):
        return QueryReply(tuple(map(change, reply.results))) if isinstance(reply, QueryReply) else reply

    return lie


FLIPPED = changing(lambda result: result._replace(answer=result.answer.replace(b"MARKER-0", b"MARKER-1")))


async def culprits(harness):
    return [(fault.kind, fault.path, fault.seen) for fault in (await harness.fsck()).faults]


async def test_any_replica_is_caught_if_it_has_the_version():
    harness = ScanHarness()
    await harness.service.symlink(SUPERUSER, ROOT, b"link", sattr3(), b"MARKER-0")
    assert await culprits(harness) == [], "one replica has never heard of the link"
    link = (await harness.service.lookup(SUPERUSER, ROOT, b"link")).obj_attributes.fileid
    await settle(harness, link)
    for server in range(6):
        harness.lies = {server: FLIPPED}
        assert await culprits(harness) == [(FaultKind.REPLICA, "/link", (server,))]


@pytest.mark.parametrize("is_cramped", [False, True])
async def test_later_pages_and_those_that_did_not_fit_are_compared(monkeypatch, is_cramped):
    monkeypatch.setattr(resize_methods, "PAGE_BYTES", 200)
    harness = ScanHarness()
    for name in [b"%d" % number for number in range(40)]:
        await harness.create(name)
    last = max([(await harness.service.mkdir(SUPERUSER, ROOT, b"d%d" % i, sattr3())).obj for i in range(9)])
    for name in (b"A" * 200, b"B" * 200, b"MARKER-0"):  # A page ends with the first key of the next.
        await harness.create(name, last)
    for replica in harness.replicas.values() if is_cramped else ():
        replica.limits = replace(replica.limits, reply_bytes_max=5000)
    harness.lies = {last % 6: FLIPPED}
    assert [(fault.obj, fault.seen) for fault in (await harness.fsck()).faults] == [(last, (last % 6,))]


async def test_a_refusal_proves_nothing():
    harness = ScanHarness()
    harness.lies = {1: changing(lambda result: result._replace(code=Code.BAD_ARGUMENT, answer=b""))}
    assert await culprits(harness) == []
    assert [note for note in (await harness.fsck()).notes if "replica 1" in note], "it was not compared"


async def test_liars_cannot_outvote_a_replica_that_is_alone_with_them():
    harness = ScanHarness(b=2)
    await harness.create(b"MARKER-0")
    refusing = changing(lambda result: result._replace(code=Code.BAD_ARGUMENT))
    harness.lies = dict.fromkeys(range(11), refusing) | {1: FLIPPED, 2: FLIPPED, 3: lambda same: same}
    assert await culprits(harness) == []
