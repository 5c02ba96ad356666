import os

from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.types import createmode3, nfsstat3, sattr3
from qunfs.objects.ids import ROOT


async def test_equal_files_in_different_volumes_share_no_blocks(mount, blocks):
    writer = mount()
    reader = mount()
    directories = [ROOT]
    for name in (b"ann", b"bob"):
        directories.append((await writer.service.mkdir(SUPERUSER, ROOT, name, sattr3(mode=0o777))).obj)
        assert (await writer.service.make_volume(SUPERUSER, directories[-1])).status is nfsstat3.NFS3_OK
    for count, directory in enumerate(directories, 1):
        for name, flags in ((b"written", 0), (b"truncated", os.O_TRUNC), (b"appended", os.O_APPEND)):
            made = await writer.service.create(SUPERUSER, directory, name, createmode3.GUARDED, sattr3(mode=0o666))
            await writer.put(made.obj, b"equal", flags=os.O_WRONLY | flags)
            assert await reader.get(made.obj) == b"equal"
        assert len(blocks.kept) == count
