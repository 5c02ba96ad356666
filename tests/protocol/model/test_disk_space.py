"""Full disks: nothing new begins when more say so than can lie, and removals go on."""

from random import Random

import pytest

from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.model.disk_space import Shortage, SpaceLevel
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.quorum import threshold
from tests.support.replicated_qu import Replicas, ReplicatedQu

pytestmark = pytest.mark.full


USER = Credentials(0, 0)
OK = nfsstat3.NFS3_OK
NOSPC = nfsstat3.NFS3ERR_NOSPC


class ReplicatedService:
    """Six replicas and one client's service."""

    def __init__(self) -> None:
        self.replicas = Replicas(genesis_rows(0, 0, 0o777, 0))
        self.core = ReplicatedQu(self.replicas)
        self.service = MetadataService(self.core, 6, Random(1).getrandbits)

    def fill(self, *servers: int, free_space: SpaceLevel, tell: bool = True) -> None:
        for server in servers:
            self.replicas.replicas[server].free_space = free_space
            if tell:
                self.tell(server)

    def tell(self, server: int) -> None:
        changes = self.replicas.replicas[server].changes()
        if changes:
            self.core.client.receive(server, changes, self.replicas.now)

    async def mkdir(self, name: bytes) -> nfsstat3:
        return (await self.service.mkdir(USER, ROOT, name, sattr3(mode=0o755))).status

    async def rmdir(self, name: bytes) -> nfsstat3:
        return (await self.service.rmdir(USER, ROOT, name)).status

    async def is_there(self, name: bytes) -> bool:
        return (await self.service.lookup(USER, ROOT, name)).status is OK


@pytest.mark.parametrize("free_space", [SpaceLevel.SHORT, SpaceLevel.LOW])
async def test_nothing_new_on_full_disks_and_removals_go_on(free_space: SpaceLevel) -> None:
    house = ReplicatedService()
    assert await house.mkdir(b"old") is OK
    house.fill(*range(6), free_space=free_space)
    assert await house.mkdir(b"new") is NOSPC
    set_one = await house.service.setxattr(USER, ROOT, b"user.a", b"1")
    assert set_one.status is NOSPC
    assert (await house.service.setattr(USER, ROOT, sattr3(mode=0o700))).status is OK
    assert await house.rmdir(b"old") is OK
    house.fill(*range(6), free_space=SpaceLevel.ENOUGH)
    assert await house.mkdir(b"new") is OK


@pytest.mark.parametrize("free_space", [SpaceLevel.SHORT, SpaceLevel.LOW, SpaceLevel.NONE])
async def test_one_full_disk_or_one_liar_stops_nobody(free_space: SpaceLevel) -> None:
    house = ReplicatedService()
    house.fill(3, free_space=free_space)
    for number in range(8):
        assert await house.mkdir(b"%d" % number) is OK
    assert await house.rmdir(b"3") is OK
    house.fill(3, free_space=SpaceLevel.ENOUGH)
    assert await house.mkdir(b"3") is OK


@pytest.mark.pure
@pytest.mark.parametrize("full", range(2, 7))
async def test_what_some_took_and_others_refused_is_settled(full: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that hears of full disks too late is told the truth about what it had begun."""
    house = ReplicatedService()
    assert await house.mkdir(b"old") is OK
    house.fill(*range(full), free_space=SpaceLevel.LOW, tell=False)
    back_off = ClientContext.backoff

    def hear_first(context: ClientContext, *arguments: int) -> object:
        for server in range(6):
            house.tell(server)
        return back_off(context, *arguments)

    monkeypatch.setattr(ClientContext, "backoff", hear_first)
    status = await house.mkdir(b"new")
    assert status is (OK if full < 4 else NOSPC), "three that have taken it are enough to repair it"
    assert await house.is_there(b"new") is (status is OK)
    assert await house.rmdir(b"old") is OK
    house.fill(*range(6), free_space=SpaceLevel.ENOUGH)
    assert await house.mkdir(b"newer") is OK


def test_who_is_down_counts_with_the_full_ones_but_not_for_them() -> None:
    shortage = Shortage(threshold(1))
    everyone = set(range(6))
    shortage.told(0, True)
    assert not shortage.prevents_growth(everyone - {5})
    shortage.told(1, True)
    assert shortage.prevents_growth(everyone)
    shortage.told(0, False)
    assert not shortage.prevents_growth(everyone)
