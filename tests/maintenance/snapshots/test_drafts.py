"""A restore that exits with 0 has left no drafts of an interrupted one, and no restore removes a user's files."""

import pytest

from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.drafts import DRAFT
from qunfs.maintenance.snapshots.restoring import Restore
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from tests.maintenance.snapshots.trees import restore, without_kept
from tests.support.snapshot_cluster import SnapshotCluster, remove_all
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


def drafts(site: SnapshotCluster) -> set[str]:
    return {path for path in site.live() if DRAFT.decode() in path}


def interrupt(site: SnapshotCluster, how: str = "") -> str:
    """Lose /d, restore it up to the point where directories get their names, and return the path of its draft."""

    async def never(*_arguments) -> None:
        pass

    site.do(remove_all)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Restore, "_finish_directory", never)
        patch.setattr(Restore, "_remove_drafts", never)
        restore(site, f"/d {how}")
    return min(drafts(site))


async def take_the_name(user: User) -> None:
    await user.service.mkdir(SUPERUSER, ROOT, b"d", sattr3(mode=0o755))


@pytest.mark.parametrize("first", ["", "--exact"])
@pytest.mark.parametrize("second", ["/d --overwrite", "/ --overwrite", "/d --exact", "/ --exact"])
def test_a_draft_goes_although_its_name_is_taken(small: SnapshotCluster, first: str, second: str) -> None:
    before = small.planted()
    small.take()
    interrupt(small, first)
    small.do(take_the_name)
    restore(small, second)
    assert (drafts(small), without_kept(small.live())) == (set(), before)


def test_what_a_user_has_added_or_changed_in_a_draft_stays_and_is_reported(small: SnapshotCluster) -> None:
    async def use(user: User) -> None:
        where = (await user.attributes(draft[1:].encode())).fileid
        await user.service.mkdir(SUPERUSER, where, b"folder", sattr3())
        for name in (b"added", b"large"):
            await user.write(name, b"mine")
            await user.service.rename(SUPERUSER, ROOT, name, where, name)

    small.planted()
    small.take()
    draft = interrupt(small)
    small.do(use)
    small.do(take_the_name)
    assert set(restore(small, "/d --overwrite", code=4)["reasons"]) == {draft}
    assert drafts(small) == {draft, f"{draft}/added", f"{draft}/folder", f"{draft}/large"}


def test_another_snapshots_draft_is_reported_and_not_restored(small: SnapshotCluster) -> None:
    small.planted()
    small.take()
    draft = interrupt(small)
    small.do(take_the_name)
    left = drafts(small)
    small.take()
    assert set(restore(small, "/d", code=4)["reasons"]) == {draft}
    assert drafts(small) == left
    small.do(remove_all)
    restore(small, "/")
    assert set(small.live()) == {"", "/d"}
