"""Snapshots keep ACLs, and restores set exactly those."""

import secrets

import pytest

from qunfs.client.driver.client import QuClient
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.tree_diff import follow, parse_path
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.objects.state import NO_EXTENSION
from qunfs.protocol.client import update_batching
from qunfs.protocol.model.operation import Credentials
from tests.maintenance.snapshots.trees import below, restore, without_kept
from tests.support.acls import ACCESS, DEFAULT, SHARED, setfacl, with_entries
from tests.support.snapshot_cluster import SnapshotCluster
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


STRANGER = Credentials(3000, 3000)
OTHER = "u::rw u:3000:rwx g::rwx m::rwx o::rwx"


async def stat(user: User, path: str) -> fattr3:
    obj = (await follow(user.survey.core, parse_path(path)))[-1]
    return (await user.service.getattr(SUPERUSER, obj)).obj_attributes


async def set_acls(user: User, *acls: tuple[str, str, bytes]) -> None:
    for path, text, name in acls:
        await setfacl(user.service, (await stat(user, path)).fileid, text, name)


@pytest.mark.parametrize("how", ["--overwrite", "--exact"])
def test_a_restore_sets_and_removes_acls(small: SnapshotCluster, how: str) -> None:
    small.planted()
    small.do(set_acls, ("/d", with_entries(507), DEFAULT), ("/d/large", with_entries(507), ACCESS))
    before = small.live()
    assert small.then(small.take()) == before
    small.do(set_acls, ("/", OTHER, DEFAULT), ("/d", OTHER, ACCESS), ("/d", OTHER, DEFAULT))
    small.do(set_acls, ("/d/large", "", ACCESS), ("/d/device", OTHER, ACCESS))
    changed = {one["path"]: one["what"] for one in small.json("snapshot diff", "latest")["changes"]}
    assert changed["/"] == changed["/d/large"] == ["acl"]
    kept = restore(small, f"/ {how}")["kept"]
    assert without_kept(small.live()) == before
    if how == "--exact":
        found = small.do(stat, kept)
        assert (found.mode, found.extension) == (0o700, NO_EXTENSION)
        assert restore(small, "/ --exact")["kept"] is None


@pytest.mark.pure
def test_a_copy_never_admits_a_user_whom_the_snapshot_refuses(small: SnapshotCluster, monkeypatch) -> None:
    small.planted()
    small.do(set_acls, ("/d/large", "u::rw u:3000: g::r m::r o::r", ACCESS), ("/d/device", "u::rw g::rw o::", ACCESS))
    small.do(set_acls, ("/d/empty", SHARED, ACCESS), ("/d/\udcff\n/small", SHARED, ACCESS))
    small.take()
    small.do(set_acls, ("/", OTHER, DEFAULT))
    real = QuClient.update
    granted = set()

    async def watch(self, call):
        answer = await real(self, call)
        for member in call.members:
            if member.method.startswith("attr."):
                found = (
                    await MetadataService(self, 1, secrets.randbits).getattr(SUPERUSER, member.home)
                ).obj_attributes
                if found.type.name != "NF3LNK":
                    granted.add(found.granted_to(STRANGER))
        return answer

    monkeypatch.setattr(QuClient, "update", watch)
    monkeypatch.setattr(update_batching, "MEMBERS_MAX", 1)  # A chain may end after any member.
    for number, path in enumerate(["/d", "/d/large", "/d/device"]):
        restore(small, f"{path} --to /{number}")
        after = small.live()
        assert below(after, f"/{number}") == below(after, path)
    assert granted == {0}
