"""A commit of local contents tells other mounts how much space they take."""

import os

import pytest

from qunfs.nfs.types import sattr3
from qunfs.objects.codes import HOLE_BYTES
from tests.support.file_layers import ALICE
from tests.support.folder_copies import committed_attributes, site

__all__ = ["site"]
pytestmark = pytest.mark.waiting_clock


async def test_another_mount_sees_the_space_that_a_sparse_file_takes(site):
    async with site.mounted() as m, site.mounted("other") as other:

        async def used():
            return other.files.with_true_use(await committed_attributes(other, obj)).used

        await m.put(obj := await m.create(), b"end", offset=1 << 30)
        assert await used() == HOLE_BYTES
        await m.put(obj, os.urandom(2 * HOLE_BYTES))
        assert await used() == 3 * HOLE_BYTES
        handle = await m.open(obj)
        for size in (0, 1 << 30):
            await m.io.truncate(handle.file, sattr3(size=size), ALICE)
        await m.io.release(handle)
        assert 0 < await used() <= HOLE_BYTES
