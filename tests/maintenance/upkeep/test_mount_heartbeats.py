import time
from dataclasses import replace
from functools import partial

import pytest
import trio
from msgspec import structs

from qunfs.client.driver.client import open_client
from qunfs.client.driver.registers import open_registers
from qunfs.daemons.client_process import keep_record
from qunfs.host.mounts import MountRecord, remove_record
from qunfs.maintenance.upkeep import mount_heartbeats
from qunfs.objects import REGISTRY
from tests.support.notices import post_fields
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.full


RECORD = MountRecord(1, "/m", "client-2", "", "", 5.0)


def test_mounts_of_one_client_that_start_together_are_all_listed(
    shared: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    points = ["/a", "/b", "nfs://c"]

    async def run(user: User) -> None:
        async with (
            open_client(shared.cluster, "client-2", REGISTRY) as core,
            open_registers(shared.cluster) as registers,
            trio.open_nursery() as nursery,
        ):
            for point in points:
                own = partial(replace, RECORD, mountpoint=point)
                nursery.start_soon(keep_record, shared.cluster, core, own, user.blocks)
            while len({one.mountpoint for one in await mount_heartbeats.mounts_of(registers, "client-2")}) < 3:  # noqa: ASYNC110
                await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        remove_record(shared.cluster)

    def listed() -> list[str]:
        return [one["mountpoint"] for one in shared.json("status")["other_mounts"] if one["client"] == "client-2"]

    monkeypatch.setattr(mount_heartbeats, "LOOK_S", 0.2)
    monkeypatch.setattr(mount_heartbeats, "RENEW_S", 1.0)
    shared.do(run)
    assert listed() == [], "this machine knows better of its own"
    monkeypatch.setattr(mount_heartbeats.socket, "gethostname", lambda: "another")
    assert listed() == points
    monkeypatch.setattr(mount_heartbeats, "AGE_MAX_S", 0.0)
    assert listed() == []


def test_hostile_records_do_no_harm(shared: UpkeepCluster) -> None:
    good = {**structs.asdict(mount_heartbeats.heartbeat_of(shared.cluster, RECORD)), "host": "far"}
    del good["client"], good["at"]
    slander = {"server": 1, "evidence": "x", "proof": True, "count": 1, "first": 1, "last": 2, "text": "[/b]\x1b[2J"}
    suspects = [slander, {**slander, "server": 99}, {**slander, "last": 1 << 62}, 7]
    changes = [{"pid": "1"}, {"at": int(time.time()) + 9999}, {"since": 10**400}, {"client": "nobody"}]
    changes += [{"mountpoint": "/[/x]\x1b\n\ud800", "since": 1 << 62, "suspects": suspects}]

    async def write() -> None:
        async with open_registers(shared.cluster, client="client-3") as registers:
            await registers.write("mounts/client-3/0", b"[" * 60_000)
            await registers.write("mounts/client-3/1", b"\xff" * 99)
            for place, change in enumerate(changes, 2):
                await post_fields(registers, f"mounts/client-3/{place}", "client-3", good | change)
            await post_fields(registers, "mounts/client-4/0", "client-4", good)
            await post_fields(registers, "mounts/client-4/1", "client-3", good)

    trio.run(write)
    told = shared.json("status")
    text = shared.text("status", "--verbose")
    assert [one["mountpoint"] for one in told["other_mounts"] if one["host"] == "far"] == [r"/[/x]\x1b\n\ud800"]
    assert [(one["server"], one["proof"]) for one in told["suspects"] if "client-3" in one["told_by"]] == [(1, False)]
    assert r"/[/x]\x1b\n\ud800 on far (client-3)" in text
    assert "\x1b" not in text
