"""The tree of ``snapshot=all``, without a mount."""

import re
from contextlib import closing

import pytest

from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.browsing import AllSnapshots
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import ftype3, nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.support.intruder import attributes, directory, some_id

pytestmark = pytest.mark.full


HOME = some_id(1, True)
FILE = some_id(2)


def tree(size):
    rows = directory(ROOT, {b"home": HOME, b"link": FILE}) | directory(HOME, {b"%d" % n: FILE for n in range(200)})
    private = attributes(ftype3.NF3DIR, mode=0o700, uid=5)
    return rows | {(HOME, b"a"): private, (FILE, b"a"): attributes(ftype3.NF3REG, size=size, nlink=201)}


@pytest.fixture
def service(stores):
    forger = stores.forger()
    with closing(AllSnapshots(forger.blocks, forger._seal)) as core:
        yield MetadataService(core, 6, int)


async def take(stores, *tables):
    for table in tables:
        await stores.forger().forge(table)
    return await stores.catalog().snapshots()


async def listing(service, obj=ROOT):
    entries = (await service.readdir(SUPERUSER, obj, 0, bytes(8), 1 << 16)).entries
    return {entry.name: entry.fileid for entry in entries[2:]}


async def test_each_snapshot_keeps_its_links_parents_and_permissions(stores, service):
    await service.core.show(await take(stores, tree(1), tree(2)))
    for size, top in zip((1, 2), (await listing(service)).values(), strict=True):
        home, link = (await listing(service, top)).values()
        assert list((await listing(service, home)).values()) == [link] * 200
        assert (await service.getattr(SUPERUSER, link)).obj_attributes.size == size
        assert [(await service.lookup(SUPERUSER, obj, b"..")).object for obj in (home, top)] == [top, ROOT]
        assert (await service.lookup(Credentials(5, 5), home, b"7")).object == link
        assert (await service.lookup(Credentials(6, 5), home, b"7")).status is nfsstat3.NFS3ERR_ACCES


async def test_snapshots_of_one_second_come_and_go_and_leave_nothing(stores, service):
    first, second = (s._replace(listing=s.listing._replace(at_ns=10**18)) for s in await take(stores, tree(1), tree(2)))
    await service.core.show([first])
    ((name, top),) = (await listing(service)).items()
    assert re.fullmatch(rb"2001-09-0\d_\d\d-\d\d-40", name)
    link = (await listing(service, top))[b"link"]
    other = name + f"_{second.id}".encode()
    for shown, names in (([first, second], [name, other]), ([second], [other]), ([], [])):
        before = (await service.getattr(SUPERUSER, ROOT)).obj_attributes.ctime
        await service.core.show(shown)
        assert list(await listing(service)) == names
        assert (await service.getattr(SUPERUSER, ROOT)).obj_attributes.ctime > before
        assert ((await service.getattr(SUPERUSER, link)).status is nfsstat3.NFS3ERR_STALE) == (first not in shown)
    assert not service.core._inodes.execute("SELECT * FROM inode").fetchall()


async def test_damaged_snapshots_do_not_hide_the_others(stores, service, caplog):
    roots = [{(ROOT, b"a"): b"short"}, {(ROOT, b"a"): attributes(99)}, {(ROOT, b"d"): b""}, {(FILE, b"a"): b""}]
    await (forger := stores.forger()).enter([forger.head((0, bytes(32)))])
    await service.core.show(await take(stores, *roots, tree(1)))
    assert caplog.text.count("is not shown") == 5
    stores.down = set(stores.all)
    (entry,) = (await service.readdirplus(SUPERUSER, ROOT, 0, bytes(8), 4096, 4096)).entries[2:]
    assert entry.name_attributes.type is ftype3.NF3DIR
