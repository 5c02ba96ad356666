"""The NFS server serves from no contents folder of another cluster, and makes none in place of a lost one."""

import shutil
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from qunfs import cluster
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.daemons import nfs_process
from qunfs.protocol.model.errors import LocalError

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


@pytest.mark.parametrize("standby", [False, True])
async def test_it_is_refused(tmp_path: Path, standby: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nfs_process, "check_before_use", AsyncMock())
    first, second = (cluster.create(tmp_path / name, b=0, clients=1) for name in ("first", "second"))
    open_folder(first, tmp_path / "folder").close()
    request = SimpleNamespace(contents=tmp_path / "folder", standby=standby)
    with pytest.raises(LocalError, match="another cluster"):
        await nfs_process._contents(request, SimpleNamespace(cluster=second), None)


async def test_a_standby_looks_again_if_the_folder_is_lost_while_it_waits(tmp_path: Path, monkeypatch) -> None:
    async def check(_core, folder: Path) -> None:
        if not await trio.Path(folder).exists():
            raise LocalError("lost")

    made = cluster.create(tmp_path / "c", b=0, clients=1)
    folder = tmp_path / "folder"
    monkeypatch.setattr(nfs_process, "check_before_use", check)
    monkeypatch.setattr(nfs_process, "notify_ready", lambda _: shutil.rmtree(folder))
    monkeypatch.setattr(nfs_process, "_STANDBY_POLL_S", 0)
    with closing(open_folder(made, folder)), pytest.raises(LocalError, match="lost"):
        await nfs_process._contents(SimpleNamespace(contents=folder, standby=True), SimpleNamespace(cluster=made), None)
