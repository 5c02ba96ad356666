"""The replicas count the holes of local contents, so that every mount knows the space that a file takes."""

from dataclasses import replace

import pytest

from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.codes import HOLE_BYTES, REPLICATED
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.protocol_numbers import OLDEST
from tests.objects.updates import SUPERUSER, update
from tests.support import local_qu
from tests.support.metadata import house_on

pytestmark = pytest.mark.usefixtures("autojump_clock")

STORE = b"s" * 16
WRITE = sattr3(size=10 * HOLE_BYTES, wrote=True, store=STORE)
FILE = (1 << 61) + 5


@pytest.fixture
def house():
    return house_on(local_qu.LocalQu(REGISTRY, genesis_rows(1000, 1000, 0o777, local_qu.START_NS)))


async def load_with_a_hole(house, store):
    attributes = (1, 0o644, 1, 0, 0, 77, 0, 0, 5, 6, 7, store, 0, 1)
    return (await update(house, "load.put", (((FILE, attributes, b"", (), 0, 0, ()),),), FILE)).status


@pytest.fixture
async def sparse(house):
    obj = await house.make(ROOT, b"f")
    await house.service.setattr(SUPERUSER, obj, WRITE, holes=9)
    return obj


@pytest.mark.parametrize(
    ("new", "holes", "blocks"),
    [
        (sattr3(mode=0o600), 0, 1),
        (sattr3(size=WRITE.size), 5, 1),  # Only the folder that has the bytes can count.
        (WRITE, 0, 10),
        (WRITE, 4, 6),
        (WRITE, -1, 10),
        (WRITE, 11, 0),
        (sattr3(size=0), 0, 0),
        (sattr3(size=0, store=b"t" * 16), 0, 0),
    ],
)
async def test_each_commit_replaces_the_count(house, sparse, new, holes, blocks):
    assert (await house.service.setattr(SUPERUSER, sparse, new, holes=holes)).status is nfsstat3.NFS3_OK
    assert (await house.stat(sparse)).used == blocks * HOLE_BYTES


async def test_a_loaded_dump_has_the_count(house):
    assert await load_with_a_hole(house, STORE) is nfsstat3.NFS3_OK
    assert (await house.stat(FILE)).holes == 1


async def test_the_previous_protocol_has_no_count(house, sparse, monkeypatch):
    monkeypatch.setattr(local_qu, "DEFAULT_LIMITS", replace(local_qu.DEFAULT_LIMITS, protocol=OLDEST))
    house.core.protocol = OLDEST
    with pytest.raises(AssertionError, match=Code.BAD_ARGUMENT.name):
        await update(house, "attr.setattr", ((None,) * 6 + (True, STORE, None), None, 1), sparse)
    assert (await house.service.setattr(SUPERUSER, sparse, WRITE, holes=9)).obj_wcc.after.holes == 0
    assert await load_with_a_hole(house, STORE) is nfsstat3.NFS3ERR_INVAL
    assert await load_with_a_hole(house, REPLICATED) is nfsstat3.NFS3_OK
