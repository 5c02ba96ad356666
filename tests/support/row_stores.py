"""Row stores in memory and on disk, and their fixtures."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from qunfs.protocol.store.interface import MemoryRows
from qunfs.server.disk_rows import DiskRows
from tests.support.disks import disk

AnyRows = MemoryRows | DiskRows


class Medium:
    """A row store, in memory or on disk, that a test can crash and reopen."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.kind = kind
        self.directory = directory
        self.rows = self._open()

    def _open(self) -> AnyRows:
        if self.kind == "memory":
            return MemoryRows()
        if self.kind == "small":  # Force a checkpoint every few rows, and batches that do not fit into the journal.
            return DiskRows(self.directory, "async", rows_max=5, journal_bytes=6_000)
        return DiskRows(self.directory, "sync" if self.kind == "sync" else "async")

    def crash(self) -> AnyRows:
        """Simulate a restart, and return the rows that a new process would find."""
        if isinstance(self.rows, DiskRows):
            self.rows.close()
            self.rows = self._open()
        return self.rows

    def close(self) -> None:
        if isinstance(self.rows, DiskRows):
            self.rows.close()


@pytest.fixture(params=["memory", "sync", "async", "small"])
def medium(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Medium]:
    medium = Medium(request.param, tmp_path / "data")
    yield medium
    medium.close()


@pytest.fixture
def rows(medium: Medium) -> AnyRows:
    return medium.rows


@pytest.fixture
def medium_of() -> Callable[[str, Path], Medium]:
    return Medium


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    with disk(tmp_path / "disk", "size=40m") as small:
        yield small
