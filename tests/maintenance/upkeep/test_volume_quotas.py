from time import time_ns

import pytest

from qunfs.client.blocks.draft import ContentsVersion
from qunfs.cluster import load
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.types import createmode3, nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from tests.support.clusters import temporary_replicas
from tests.support.upkeep_cluster import DATA, UpkeepCluster, User


async def link_into_volume(user: User, version: ContentsVersion) -> None:
    """Make a file refer to existing blocks, as a restore does."""
    volume = (await user.attributes(b"ann")).fileid
    obj = (await user.service.create(SUPERUSER, volume, b"file", createmode3.UNCHECKED, sattr3(mode=0o644))).obj
    done = await user.service.commit(SUPERUSER, obj, sattr3(size=version.size), None, version.root, time_ns())
    assert done.status is nfsstat3.NFS3_OK


async def remove(user: User, directory: int, name: bytes) -> None:
    assert (await user.service.remove(SUPERUSER, directory, name)).status is nfsstat3.NFS3_OK


@pytest.mark.full
@pytest.mark.parametrize("has_copy", [True, False])
def test_a_volume_pays_for_its_files_and_for_nothing_once_it_is_empty(has_copy: bool) -> None:
    with temporary_replicas(0, "async", contents="replicated") as system:
        UpkeepCluster(system.cluster).text("client add", "ann", "--volume", "/ann")
        UpkeepCluster(system.cluster).text("client quota", "ann", "--size", "1M")
        house = UpkeepCluster(load(system.cluster.directory))
        ann = house.cluster.client("ann")

        def used_after_gc() -> int:
            house.text("contents gc")
            return house.do(lambda user: user.blocks.usage(0)).clients.get(ann.index, 0)

        data = b"".join(b"%d" % number + DATA for number in range(4))
        house.do(link_into_volume, house.do(User.write, b"copy", data))
        assert used_after_gc() >= len(data) > ann.quota_bytes
        house.do(remove, ann.volume, b"file")
        if not has_copy:
            house.do(remove, ROOT, b"copy")
        assert used_after_gc() == 0
