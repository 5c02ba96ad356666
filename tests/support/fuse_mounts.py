"""Real FUSE mounts on an unreplicated namespace, and their fixtures."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.programs import skip_without_fuse
from tests.support.served_namespace import Namespace

REPOSITORY = Path(__file__).parents[2]
FROZEN = ("attr_timeout=1000", "entry_timeout=1000", "frozen=1")
"""Mount options for tests that count requests: no cache entry expires, in the kernel or in the mount."""


def _shows_parent(name: str) -> bool:
    """Return whether a child process, such as a mount, may read one of this process's files in /proc."""
    return subprocess.run(["cat", f"/proc/{os.getpid()}/{name}"], capture_output=True, check=False).returncode == 0


needs_calls = pytest.mark.skipif(not _shows_parent("syscall"), reason="/proc does not show system calls to this user")
needs_stacks = pytest.mark.skipif(not _shows_parent("stack"), reason="/proc does not show kernel stacks to this user")


@dataclass
class FuseMount:
    """A FUSE mount and the process that serves it."""

    path: Path
    contents: Path
    log: Path
    process: subprocess.Popen
    ready: bool = False
    ended: int | None = None

    def unmount(self) -> int:
        """Unmount with ``fusermount3 -u``, and return the exit status of the mount process."""
        subprocess.run(["fusermount3", "-u", self.path], check=True)
        return self.wait()

    def wait(self) -> int:
        self.ended = self.process.wait(timeout=120)
        self.process.stdout.close()
        return self.ended

    def content_files(self) -> list[Path]:
        return list(self.contents.glob("data/*/*"))

    def text(self) -> str:
        return self.log.read_text()


def is_mounted(path: Path) -> bool:
    # Read bytes, because the names of unrelated mounts may not be valid UTF-8.
    table = Path("/proc/self/mounts").read_bytes()
    return any(line.split(b" ")[1] == os.fsencode(path) for line in table.split(b"\n")[:-1])


class Mounter:
    """A callable that starts mounts under ``base``.  ``close`` stops and unmounts any that remain."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.mounts: list[FuseMount] = []

    def __call__(
        self, namespace: Namespace | None, name: str = "m", *options: str, contents: str | None = None
    ) -> FuseMount:
        skip_without_fuse()
        path = self.base / name
        if not is_mounted(path):
            path.mkdir(exist_ok=True)
        log = self.base / f"{name}.log"
        folder = self.base / (contents or f"{name}.contents")
        where = [] if namespace is None else [namespace.path]
        command = [sys.executable, "-m", "tests.support.fuse_process", path, folder, *where, *options]
        with log.open("ab") as stderr:
            streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": stderr}
            process = subprocess.Popen(command, cwd=REPOSITORY, text=True, **streams)
        mount = FuseMount(path, folder, log, process)
        self.mounts.append(mount)
        mount.ready = process.stdout.readline() == "ready\n"
        if not mount.ready:
            mount.wait()
        return mount

    def close(self) -> None:
        for mount in self.mounts:
            if mount.ended is None:
                if mount.process.poll() is None:
                    mount.process.terminate()
                mount.wait()
            if is_mounted(mount.path):
                done = subprocess.run(["fusermount3", "-uz", mount.path], check=False)
                assert done.returncode == 0 or not is_mounted(mount.path)


@contextmanager
def _open_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="qunfs-fuse-") as made:
        Path(made).chmod(0o755)
        yield Path(made)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """A temporary directory that other users can enter.  Each pytest run makes pytest's own one private again."""
    with _open_directory() as made:
        yield made


@pytest.fixture
def mounter(tmp_path: Path) -> Iterator[Mounter]:
    made = Mounter(tmp_path)
    yield made
    made.close()


@pytest.fixture
def namespace(tmp_path: Path) -> Iterator[Namespace]:
    made = Namespace(tmp_path / "namespace")
    yield made
    made.close()


def _checked(made: FuseMount) -> Iterator[FuseMount]:
    """Yield a mount, then unmount it and assert that it exited cleanly and logged no traceback."""
    assert made.ready, made.text()
    yield made
    if made.ended is None:
        assert made.unmount() == 0
    assert "Traceback" not in made.text()
    assert not is_mounted(made.path)


@pytest.fixture
def mount(mounter: Mounter, namespace: Namespace) -> Iterator[FuseMount]:
    """A mount that must exit cleanly and log no traceback."""
    yield from _checked(mounter(namespace))


@pytest.fixture
def frozen(mounter: Mounter, namespace: Namespace) -> Iterator[FuseMount]:
    """Like ``mount``, but with caches that never expire."""
    yield from _checked(mounter(namespace, "m", *FROZEN))


@pytest.fixture(scope="module")
def shared_mount() -> Iterator[tuple[FuseMount, Namespace]]:
    """Like ``mount``, but shared by all tests of a module, and paired with its namespace."""
    with _open_directory() as base, closing(Namespace(base / "namespace")) as served, closing(Mounter(base)) as start:
        for made in _checked(start(served)):
            yield made, served


@pytest.fixture
def m(request: pytest.FixtureRequest) -> Iterator[Path]:
    """An empty directory on the shared mount, or the root of ``mount`` if the test uses ``mount`` or ``namespace``."""
    if {"mount", "namespace"} & set(request.fixturenames):
        yield request.getfixturevalue("mount").path
        return
    shared, served = request.getfixturevalue("shared_mount")
    logged = len(shared.text())
    yield shared.path / served.new_directory()
    assert "Traceback" not in shared.text()[logged:]


@pytest.fixture
def mappable(mounter: Mounter) -> Iterator[Path]:
    """The root of a mount for mmap tests.  Its namespace runs in the mount process.

    A page fault holds the GIL.  If the fault needs attributes, a namespace in a thread of the test could never reply.
    """
    for made in _checked(mounter(None)):
        yield made.path
