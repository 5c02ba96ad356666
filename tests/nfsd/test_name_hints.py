"""What removals cost after a listing, on replicas with all of the protocol (qunfs/nfsd/name_hints.py)."""

import pytest
import trio

from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.errors import OperationRefused
from tests.nfsd.in_process import site
from tests.support.nfs_caller import ok
from tests.support.replicated_qu import Replicas, ReplicatedQu
from tests.support.simulated_clock import WALL_ORIGIN_NS

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("autojump_clock")]

__all__ = ["site"]

NAMES = [b"f%d" % number for number in range(12)]


@pytest.fixture
async def listed(site):
    """A server that has listed a directory of another server's files, and that directory."""
    replicas = Replicas(genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS))
    site.state.now = WALL_ORIGIN_NS
    writer, nfs = (site.start(core=ReplicatedQu(replicas, number)) for number in (1, 2))
    folder = await writer.folder(await writer.top())
    for name in NAMES:
        await writer.file(folder, name)
    assert ok(await nfs.readdirplus(folder, 0, 0, 8192, 8192)).eof
    return nfs, folder


@pytest.mark.parametrize("count", [1, len(NAMES)])
async def test_removals_share_one_round_trip_for_their_histories(listed, count):
    nfs, folder = listed
    before = nfs.server.core.round_trips
    for name in NAMES[:count]:
        ok(await nfs.remove(folder, name))
    assert nfs.server.core.round_trips - before == count + 1


async def test_a_refused_fetch_of_histories_fails_no_removal(listed, monkeypatch):
    nfs, folder = listed

    async def refuse(*_calls):
        raise OperationRefused("a neighbour cannot be read")

    with monkeypatch.context() as patch:
        patch.setattr(nfs.server.core, "query", refuse)
        ok(await nfs.remove(folder, NAMES[0]))
    assert (await nfs.lookup(folder, NAMES[0])).status == "NOENT"


async def test_a_neighbour_that_never_answers_holds_up_one_removal_briefly(listed, monkeypatch):
    nfs, folder = listed
    entries = ok(await nfs.readdirplus(folder, 0, 0, 8192, 8192)).entries
    stuck = next(entry.fileid for entry in entries if entry.name == NAMES[-1])
    real = nfs.server.core.query
    waits = []

    async def query(*calls):
        if any(obj == stuck for call in calls for obj, _ in call.objects):
            waits.append(calls)
            await trio.sleep_forever()
        return await real(*calls)

    monkeypatch.setattr(nfs.server.core, "query", query)
    with trio.fail_after(60):
        for name in NAMES[:-1]:
            ok(await nfs.remove(folder, name))
    assert len(waits) == 1
