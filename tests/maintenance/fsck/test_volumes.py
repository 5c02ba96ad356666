"""fsck checks the borders of volumes, and no repair changes an object's volume."""

import pytest

from qunfs.nfs.types import nfsstat3
from qunfs.objects.fsck_methods import ASIDE, LOST_AND_FOUND, lost_name
from qunfs.objects.ids import ROOT
from tests.support.damage import CheckedNamespace, make_volume
from tests.support.index_damage import DIRECTORY, FILE
from tests.support.metadata import ROOT_USER

pytestmark = pytest.mark.usefixtures("autojump_clock")


@pytest.mark.parametrize(("home", "at"), [("/v", ""), ("", "/v"), ("/v", "/w"), ("/w", "/v/lost+found")])
async def test_a_name_across_a_border_is_reported_with_a_remedy_that_works(
    bench: CheckedNamespace, home: str, at: str
) -> None:
    ids = {"": ROOT, "/v": await make_volume(bench), "/w": await make_volume(bench, b"w")}
    ids["/v/lost+found"] = await bench.make_dir(ids["/v"], LOST_AND_FOUND)
    bench.spoil.enter(ids[at], b"f", await bench.make(ids[home], b"f"), FILE)
    bench.spoil.drop(ids[home], b"f")
    (fault,) = (await bench.check(repair=True)).faults
    assert (fault.kind, fault.path, fault.fate) == ("wrong-volume", f"{at}/f", "left")
    assert f"{home or 'outside all volumes'}; move it there" in fault.text
    await bench.service.rename(ROOT_USER, ids[at], b"f", ids[home], b"f")
    assert await bench.found() == []


@pytest.mark.parametrize("what", ["file", "directory", "cycle", "loop"])
async def test_recovered_objects_can_only_move_back_into_their_volume(bench: CheckedNamespace, what: str) -> None:
    top = await make_volume(bench)
    other = await make_volume(bench, b"w")
    obj = await (bench.make if what == "file" else bench.make_dir)(top, b"x")
    bench.spoil.drop(top, b"x")
    if what in ("cycle", "loop"):
        below = obj if what == "loop" else await bench.make_dir(obj, b"y")
        bench.spoil.enter(below, b"x", obj, DIRECTORY)
        bench.spoil.header(obj, parent=below)
        obj = min(obj, below)
    await bench.mended()
    lost = (await bench.service.lookup(ROOT_USER, ROOT, LOST_AND_FOUND)).object
    await bench.service.rename(ROOT_USER, ROOT, LOST_AND_FOUND, ROOT, ASIDE + b".1")
    assert await bench.found() == []
    for where, status in ((other, nfsstat3.NFS3ERR_XDEV), (top, nfsstat3.NFS3_OK)):
        assert (await bench.service.rename(ROOT_USER, lost, lost_name(obj), where, b"x")).status is status
    assert await bench.found() == []


async def test_a_volume_is_not_used_as_lost_and_found(bench: CheckedNamespace) -> None:
    top = await make_volume(bench, LOST_AND_FOUND)
    _ = await bench.make(ROOT, b"f")
    bench.spoil.drop(ROOT, b"f")
    (fault,) = (await bench.check(repair=True)).faults
    assert "it is a volume" in fault.why
    assert await bench.names(top) == []
