"""Fixtures that run every POSIX test in a plain directory, on a mount, and on a mount with replicated contents.

The assertions are the same in all three.  The mounts are real: six replica processes, one client, default options.

With QUNFS_POSIX_NFS=DIRECTORY the tests run only in that directory, and expect NFS behaviour.  With
QUNFS_HIDE_CALLERS=1 the mounts cannot see the calling processes in /proc.
"""

import os
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path
from typing import Final

import pytest

from tests.support import clusters
from tests.system.posix.differences import DIFFERENCES, MOUNT, NFS, PLAIN, REPLICATED
from tests.system.posix.nfs_differences import NFS_DIFFERENCES, NFS_UNCERTAIN

HERE: Final = Path(__file__).parent
NFS_DIRECTORY: Final = os.environ.get("QUNFS_POSIX_NFS")

_numbers: Final = count()


@pytest.fixture(scope="session")
def base() -> Iterator[Path]:
    """A temporary directory that all users may enter."""
    if os.geteuid() != 0:
        pytest.skip("acts as several users, which only root may")
    made = Path(tempfile.mkdtemp(prefix="qunfs-posix-"))
    made.chmod(0o755)
    try:
        yield made
    finally:
        shutil.rmtree(made)


@pytest.fixture(scope="session", params=[NFS] if NFS_DIRECTORY else [PLAIN, MOUNT, REPLICATED])
def place(request: pytest.FixtureRequest, base: Path) -> Iterator[Path]:
    """The root of the file system under test.  A mount must unmount successfully and log no traceback."""
    if request.param == NFS:
        yield Path(NFS_DIRECTORY)
        return
    if request.param == MOUNT:
        with request.getfixturevalue("shared_cluster").mounted(lazily=True) as mountpoint:
            yield mountpoint
        return
    number = next(_numbers)
    where = base / f"{request.param}{number}"
    where.mkdir()
    if request.param == PLAIN:
        yield where
        return
    cluster = base / f"cluster{number}"
    clusters.done("init", cluster, "-b", "1", "--contents", "replicated")
    with clusters.up(cluster, *clusters.ASYNC), clusters.mounted(cluster, where, lazily=True):
        yield where


@pytest.fixture(autouse=True)
def here(place: Path) -> Iterator[Path]:
    """A new world-writable directory for the test.  It is made the working directory, and the umask is set to 022."""
    made = place / f"test{next(_numbers)}"
    made.mkdir()
    made.chmod(0o777)
    before = os.getcwd()
    mask = os.umask(0o022)
    os.chdir(made)
    try:
        yield made
    finally:
        os.chdir(before)
        os.umask(mask)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests listed as known differences from POSIX as xfail, strictly unless they are in ``NFS_UNCERTAIN``."""
    on_mounts = [each for each in DIFFERENCES if os.environ.get("QUNFS_HIDE_CALLERS") or not each.only_hidden]
    listed = {
        (where, *test): difference
        for where, differences in (
            (MOUNT, [each for each in on_mounts if not each.only_replicated]),
            (REPLICATED, on_mounts),
            (NFS, NFS_DIFFERENCES + NFS_UNCERTAIN),
        )
        for difference in differences
        for test in difference.tests
    }
    for item in items:
        if isinstance(item, pytest.Function) and item.path.parent == HERE:
            where = item.callspec.params["place"]
            file = item.path.stem.removeprefix("test_")
            test = item.originalname.removeprefix("test_")
            case = item.callspec.id.removeprefix(f"{where}-")
            difference = listed.get((where, file, test)) or listed.get((where, file, f"{test}[{case}]"))
            if difference is not None:
                not_refused = (pytest.fail.Exception,) if where == NFS else ()
                raises = (AssertionError, OSError, *not_refused)
                reason = f"{difference.here} {difference.reason}"
                item.add_marker(pytest.mark.xfail(strict=difference not in NFS_UNCERTAIN, raises=raises, reason=reason))


@pytest.fixture
def program() -> Callable[[str], AbstractContextManager[None]]:
    """A context manager that keeps the executable at a path running.  If the path is missing, it copies sleep there."""

    @contextmanager
    def running(path: str) -> Iterator[None]:
        if not os.path.exists(path):
            shutil.copy("/bin/sleep", path)
            os.chmod(path, 0o755)  # noqa: S103 - it must be executable
        process = os.posix_spawn(path, [path, "100"], os.environ)
        try:
            yield
        finally:
            os.kill(process, signal.SIGKILL)
            os.waitpid(process, 0)

    return running
