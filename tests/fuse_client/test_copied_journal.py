"""A backup of a real write-back mount's contents folder has a journal, and is restored after further work."""

import shutil

import pytest

from tests.support.programs import stopped
from tests.support.write_back_cluster import fsync, names, running_site

pytestmark = pytest.mark.full


@pytest.fixture(scope="module", params=["local", "replicated"])
def holder(request):
    with running_site(clients=1, b=0, contents=request.param) as site:
        yield site.mount("writeback", lingers=True)


@pytest.mark.parametrize("end", ["umount", "kill"])
def test_a_restored_journal_undoes_nothing(holder, tmp_path, end):
    here = holder.delegated()
    (here / "private").mkdir()
    (here / "private").chmod(0o755)
    (here / "old").mkdir()
    (here / "draft").write_text("draft")
    with stopped(holder.process.pid):
        assert holder.unsent()
        shutil.copytree(holder.contents, tmp_path / "backup")
    fsync(here)
    (here / "private").chmod(0o700)
    (here / "old").rmdir()
    (here / "draft").unlink()
    fsync(here)

    getattr(holder, end)()
    shutil.rmtree(holder.contents)
    shutil.copytree(tmp_path / "backup", holder.contents)
    holder.start()
    fsync(here)
    assert names(here) == ["private"]
    assert (here / "private").stat().st_mode & 0o777 == 0o700
    assert not holder.unsent()
