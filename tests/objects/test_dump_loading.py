"""The methods of a load: only the superuser, only what has never been there, only what can be."""

from typing import Any

import pytest

from qunfs.nfs.types import nfsstat3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from tests.objects.updates import OWNER, update
from tests.support.local_qu import START_NS, LocalQu
from tests.support.metadata import MetadataClient, house_on

pytestmark = pytest.mark.usefixtures("autojump_clock")


PERM, INVAL, EXIST, STALE = (
    *(nfsstat3.NFS3ERR_PERM, nfsstat3.NFS3ERR_INVAL),
    *(nfsstat3.NFS3ERR_EXIST, nfsstat3.NFS3ERR_STALE),
)
OK = nfsstat3.NFS3_OK
FILE = (1 << 61) + 5
OTHER = (1 << 61) + 6
DIRECTORY = (1 << 62) + 7
TIMES = (5, 6, 7)
OF_FILE = (1, 0o4644, 2, 1000, 50, 77, 0, 0, *TIMES, b"s" * 16, 3)
OF_DIRECTORY = (2, 0o755, 2, 0, 0, 4096, 0, 0, *TIMES, b"", 0)
ENTRIES = ((b"a", FILE, 1, 3), (b"b", FILE, 1, 5))


def file(obj: int = FILE, attributes: Any = OF_FILE, target: bytes = b"", xattrs: Any = (), *rest: Any) -> Any:
    return (obj, attributes, target, xattrs, *(rest or (0, 0, ())))


def directory(entries: Any = ENTRIES, attributes: Any = OF_DIRECTORY, obj: int = DIRECTORY, **of: Any) -> Any:
    return (obj, attributes, b"", (), of.get("parent", ROOT), of.get("next_cookie", 6), entries)


def changed(place: int, value: Any, attributes: Any = OF_FILE) -> Any:
    return (*attributes[:place], value, *attributes[place + 1 :])


@pytest.fixture
def house() -> MetadataClient:
    return house_on(LocalQu(REGISTRY, genesis_rows(1000, 1000, 0o777, START_NS)))


async def put(house: MetadataClient, *pieces: Any, **others: Any) -> Any:
    return await update(house, "load.put", (pieces,), *(piece[0] for piece in pieces), **others)


async def test_an_owner_is_not_enough(house: MetadataClient) -> None:
    before = house.core.state.dump()
    assert (await update(house, "load.begin", b"d" * 16, ROOT, cred=OWNER)).status is PERM
    assert (await put(house, file(), cred=OWNER)).status is PERM
    assert house.core.state.dump() == before


@pytest.mark.parametrize(("loss", "status"), [(5, OK), (6, INVAL), (261, INVAL)])
async def test_a_loss_note_has_a_status_of_loss(house: MetadataClient, loss, status) -> None:
    assert (await put(house, file(attributes=changed(6, loss)))).status is status


async def test_an_object_is_as_it_was_said_to_be(house: MetadataClient) -> None:
    assert (await put(house, file(xattrs=((b"user.a", b"1"),)), directory())).status is OK
    seen = await house.stat(FILE)
    assert (seen.mode, seen.nlink, seen.uid, seen.size) == (0o4644, 2, 1000, 77)
    assert (seen.atime, seen.mtime, seen.ctime, seen.store, seen.generation) == (*TIMES, b"s" * 16, 3)
    assert await house.names(DIRECTORY) == [b"a", b"b"]


async def test_what_is_there_stays_as_it_is(house: MetadataClient) -> None:
    assert (await put(house, file(), directory())).status is OK
    before = house.core.state.dump()
    for piece in (file(), file(attributes=None, xattrs=((b"user.new", b""),)), directory(), directory((), None)):
        assert (await put(house, piece)).status is OK  # an earlier load has come so far
    for piece in (file(attributes=changed(1, 0o644)), directory(attributes=changed(3, 5, OF_DIRECTORY))):
        refused = await put(house, piece)
        assert (refused.status, refused.result) == (EXIST, piece[0])
    live = await house.make(ROOT, b"live")
    assert (await put(house, file(live))).status is EXIST
    assert (await house.service.remove(OWNER, ROOT, b"live")).status is OK
    assert (await put(house, file(live))).status is STALE
    after = house.core.state.dump()
    assert {obj: after[obj] for obj in (FILE, DIRECTORY)} == {obj: before[obj] for obj in (FILE, DIRECTORY)}


@pytest.mark.parametrize(
    "piece",
    [
        *(file(attributes=changed(place, value)) for place, value in [(0, 2), (0, 8), (1, -1), (1, 0o10000), (2, 0)]),
        *(file(attributes=changed(place, value)) for place, value in [(2, 65_001), (3, -1), (4, (1 << 32) - 1)]),
        *(file(attributes=changed(place, value)) for place, value in [(5, 1 << 63), (6, 1), (8, 1 << 63)]),
        *(file(attributes=changed(place, value)) for place, value in [(10, (1 << 63) - 1), (11, b"s"), (12, -1)]),
        *(file(attributes=changed(0, 5)), file(target=b"t"), file(target=b"\0"), file(obj=DIRECTORY)),
        *(file(xattrs=((name, b""),)) for name in (b"", b"user.", b"\0")),
        *(file(xattrs=((b"user.a", bytes(61_441)),)), file(FILE, OF_FILE, b"", (), ROOT, 3, ())),
        *(directory(((name, FILE, 1, 3),)) for name in (b"", b".", b"..", b"a/b")),
        *(directory(((b"a", obj, kind, 3),)) for obj, kind in ((FILE, 2), (DIRECTORY, 1), (ROOT, 2), (7, 1))),
        *(directory(((b"a", FILE, 1, cookie),)) for cookie in (2, 6)),
        *(directory(parent=FILE), directory(next_cookie=2), directory(next_cookie=1 << 63), directory(obj=FILE)),
        *(
            directory(attributes=changed(place, value, OF_DIRECTORY))
            for place, value in ((2, 1), (5, 0), (11, b"s" * 16))
        ),
        directory(obj=ROOT),
    ],
)
async def test_what_cannot_be_is_refused(house: MetadataClient, piece: Any) -> None:
    if piece[0] == ROOT:
        house.core.state.put(ROOT, b"a", None)  # a damaged root directory takes no part in a load
    before = house.core.state.dump()
    assert (await put(house, piece)).status is INVAL
    assert house.core.state.dump() == before


@pytest.mark.parametrize("again", [(b"a", OTHER, 1, 3), (b"c", FILE, 1, 3), (b"a", FILE, 1, 4)])
async def test_neither_names_nor_places_come_twice(house: MetadataClient, again: Any) -> None:
    assert (await put(house, directory(((b"a", FILE, 1, 3),), None))).status is OK
    assert (await put(house, directory((again,)))).status is EXIST
    assert (await put(house, directory(((b"a", FILE, 1, 3), (b"b", OTHER, 1, 4))))).status is OK
    assert await house.names(DIRECTORY) == [b"a", b"b"]


async def test_the_root_directory_steps_aside_for_one_dump(house: MetadataClient) -> None:
    assert (await update(house, "load.begin", b"short", ROOT)).status is INVAL
    for _ in range(2):
        assert (await update(house, "load.begin", b"d" * 16, ROOT)).status is OK
        assert (await house.service.getattr(OWNER, ROOT)).status is STALE
    assert (await update(house, "load.begin", b"e" * 16, ROOT)).status is EXIST
    assert (await put(house, file(), directory(((b"a", FILE, 1, 3),), obj=ROOT))).status is OK
    assert await house.names(ROOT) == [b"a"]
    assert house.core.state.get(ROOT, b"m") is None
    assert (await update(house, "load.begin", b"d" * 16, ROOT)).status is nfsstat3.NFS3ERR_NOTEMPTY
