"""What only an update can drop goes from idle objects too."""

import os
from types import SimpleNamespace

import pytest

from qunfs.maintenance.fsck import expired_sessions
from qunfs.maintenance.scan.object_lists import list_namespace
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import NO_ARGUMENT
from tests.support import scan_harness as yards

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def test_idle_objects_that_hold_much_get_an_update(monkeypatch):
    yard = yards.ScanHarness()
    monkeypatch.setattr(yards, "_SECONDS_MAX", 10_000)
    monkeypatch.setattr(expired_sessions, "time", SimpleNamespace(time_ns=lambda: yard.wall_ns))
    busy = await yard.create(b"busy")
    quiet = await yard.create(b"quiet")
    await yard.update(Call("counter.increment", ((5000, "counter"),), NO_ARGUMENT, SUPERUSER, 5000))
    for number in range(20):
        yard._client._context.identity = Identity(yards.UPKEEP_CLIENT, os.urandom(16))
        assert (await yard.service.setattr(SUPERUSER, busy, sattr3(mode=number))).status == 0
    for number in range(20):
        tagged = yard.service.with_receipt(number.to_bytes(16), yard.wall_ns)
        assert (await tagged.mkdir(SUPERUSER, ROOT, b"%d" % number)).status == 0

    def rows(obj):
        view = yard.stores[obj % 6].open(obj, yard.history(obj % 6, obj).head.src)
        return [len(list(view.scan(start, stop))) for start, stop in ((b"\0d", b"\0e"), (b"\0o", b"\0p"))]

    async def tidy():
        return await expired_sessions.tidy(
            yard, await list_namespace(yard, yard.quorums, lambda _: None), lambda _: None
        )

    assert (await tidy(), rows(busy), rows(ROOT)) == (0, [20, 0], [2, 41])
    yard.now += 3700
    yard._client.wall_ns, before = yard.wall_ns, yard.history(quiet % 6, quiet)
    assert (await tidy(), rows(busy), rows(ROOT)) == (2, [1, 0], [1, 0])
    assert (await tidy(), yard.history(quiet % 6, quiet)) == (0, before)
