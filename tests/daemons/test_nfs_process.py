"""The NFS server serves from no contents folder of another cluster."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.daemons import nfs_process
from qunfs.protocol.model.errors import LocalError

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


@pytest.mark.parametrize("standby", [False, True])
async def test_it_is_refused(tmp_path: Path, standby: bool) -> None:
    first, second = (cluster.create(tmp_path / name, b=0, clients=1) for name in ("first", "second"))
    open_folder(first, tmp_path / "folder").close()
    request = SimpleNamespace(contents=tmp_path / "folder", standby=standby)
    with pytest.raises(LocalError, match="another cluster"):
        await nfs_process._contents(request, SimpleNamespace(cluster=second), None)
