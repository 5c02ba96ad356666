"""The simulator takes the steps of a resize by itself.  The command must seal the old servers just as it does."""

import pytest

from qunfs import cluster
from qunfs.admin.resize import ResizeRun
from qunfs.cluster.resize_gate import ResizeGate
from qunfs.maintenance.resize.objects import ObjectMover
from qunfs.net.tls import Peer
from tests.maintenance.resize.commands import killed_when, running

pytestmark = pytest.mark.long


def test_a_server_that_the_last_passes_have_heard_admits_no_client(tmp_path, monkeypatch) -> None:
    refusals: list[str] = []

    async def finish(mover, sealed, real=ObjectMover.finish) -> None:
        await real(mover, sealed)
        old = cluster.load(tmp_path / "c").sets()[0]
        refusals.append(ResizeGate(old, 0).refusal(Peer("client", old.clients[0].index)))

    monkeypatch.setattr(ObjectMover, "finish", finish)
    with running(tmp_path / "c"):
        killed_when("begun", tmp_path / "c", "-t", 1)
        ResizeRun(cluster.load(tmp_path / "c"), print, print).run()
    assert ["it is sealed" in refusal for refusal in refusals] == [True]
