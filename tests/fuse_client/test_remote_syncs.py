"""A rename over a file waits for the sync of the mount that has written the new one."""

import errno
import json
import os

import pytest
import trio

import qunfs
from qunfs.client.vfs import power_cuts
from qunfs.client.vfs.content_versions import number_of
from qunfs.nfs.types import RENAME_EXCHANGE, nfsstat3
from tests.support.file_layers import SUPERUSER
from tests.support.nfs_command import nfs_server
from tests.support.programs import QUNFS
from tests.support.syscalls import refused
from tests.support.write_back_cluster import running_site

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def site():
    with running_site(3, b=0) as made:
        made.mount()
        made.mount()
        yield made


def with_api(site, work):
    async def run():
        async with qunfs.connect(site.cluster) as client:
            return await work(client.nfs)

    return trio.run(run)


def attributes(site, name):
    return with_api(site, lambda nfs: nfs.lookup(SUPERUSER, qunfs.ROOT, name)).obj_attributes


def mark_of(writer):
    return json.loads((writer.contents / power_cuts.NAME).read_text())["mark"]


def by_mount(site):
    other = site.mounts[1].path
    (other / "new").rename(other / "conf")


def by_api(site, names=(b"new", b"conf"), flags=0):
    result = with_api(site, lambda nfs: nfs.rename(SUPERUSER, qunfs.ROOT, names[0], qunfs.ROOT, names[1], flags))
    if result.status is nfsstat3.NFS3ERR_IO:
        raise OSError(errno.EIO, "refused")
    assert result.status is nfsstat3.NFS3_OK


def by_nfs(site):
    with nfs_server(QUNFS, site.cluster.directory, site.cluster.clients[2].name) as call:
        top = call("mnt", b"/").handle
        call("rename", top, b"new", top, b"conf")


def by_exchange(site):
    by_api(site, (b"conf", b"new"), RENAME_EXCHANGE)


def write_both(site):
    writer = site.mounts[0]
    with (writer.path / "conf").open("w") as file:
        file.write("old")
        file.flush()
        os.fsync(file.fileno())
    (writer.path / "new").write_text("new")
    return writer


@pytest.mark.parametrize("rename", [by_mount, by_nfs, by_api, by_exchange])
def test_the_writer_has_synced_when_the_rename_returns(site, rename):
    writer = write_both(site)
    rename(site)
    assert mark_of(writer) >= number_of(attributes(site, b"conf").generation)
    assert (writer.path / "conf").read_text() == "new"


def test_a_writer_that_is_back_from_a_power_cut_does_not_vouch_for_a_lost_file(site):
    while True:  # A regular sync may come in between.
        writer = write_both(site)
        lost = writer.contents_of(writer.path / "new")
        writer.kill()
        number = number_of(attributes(site, b"new").generation)
        if mark_of(writer) < number:
            break
        writer.start()
    lost.unlink()
    note = writer.contents / power_cuts.NAME
    note.write_text(json.dumps(json.loads(note.read_text()) | {"cache": "another"}))
    writer.start()
    for _ in range(number - mark_of(writer)):
        (writer.path / "other").write_text("other")
    writer.umount()
    assert mark_of(writer) >= number
    for rename in (by_mount, by_api, by_exchange):
        with refused(errno.EIO):
            rename(site)
    writer.start()
    assert (writer.path / "conf").read_text() == "old"
