"""Write, read and re-read one large file."""

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, ClassVar, Final

from msgspec import Meta

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.checks import require_replicated
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import FUSE, Case, Cell, Kind
from qunfs.bench.system import scratch_name
from qunfs.protocol.model.errors import LocalError

MIB: Final = 1 << 20
_PASSES: Final = 8
"""Number of times that the file is read from the page cache.  A single read is too short to time."""


@dataclass
class LargeFile(Job):
    """Write and sync a large file, read it on new mounts, and read it again.  One operation is 1 MiB."""

    contents: ClassVar[str] = "replicated"
    file_mib: Annotated[int, Meta(ge=1, le=1024)] = 64
    """The file is held in memory too."""

    @property
    def case(self) -> Case:
        settings = frozendict(file_mib=self.file_mib)
        return Case(workload="contents", operation="large file", variant=FUSE, settings=settings)

    @property
    def needs(self) -> Needs:
        return Needs(is_used_up=True)  # A run must not inherit the garbage blocks of earlier ones.

    def suits(self, cell: Cell) -> bool:
        return super().suits(cell) and cell.mounts == 1

    def run(self, target: Target, meter: Meter) -> None:
        require_replicated(target)
        name = scratch_name()
        pieces = [os.urandom(MIB) for _ in range(self.file_mib)]  # Equal blocks would be stored only once.
        with target.mounted() as (writer,):
            os.sync()
            with meter.timed("write and sync") as timed, (writer / name).open("wb") as file:
                timed.operations = self.file_mib
                file.writelines(pieces)
                file.flush()
                os.fsync(file)
            if target.cell.kind is Kind.QUNFS:
                cluster = target.system.cluster
                _drop_pages(
                    log for server in range(cluster.n) for log in cluster.blocks_directory(server).glob("*.log")
                )
            # Block servers cache a block only after its second request.
            for parts in (["cold read"], [], ["cold read, warm servers", "cached read"]):
                _drop_pages([writer / name])  # A plain directory has no other way to start cold.
                with target.mounted() as (reader,):
                    for part, passes in zip(parts, (1, _PASSES), strict=False):
                        os.sync()
                        with meter.timed(part) as timed:
                            timed.operations = sum(_read(reader / name) for _ in range(passes)) // MIB
                        timed.is_in_whole = passes == 1
                    _check(reader / name, pieces)
            (writer / name).unlink()


def _read(path: Path) -> int:
    """Read a whole file, discard the data, and return its size."""
    buffer = bytearray(MIB)
    with path.open("rb", buffering=0) as file:
        return sum(iter(lambda: file.readinto(buffer), 0))


def _check(path: Path, pieces: Sequence[bytes]) -> None:
    with path.open("rb") as file:
        # The final empty piece checks that the file ends there.
        if any(file.read(MIB) != piece for piece in [*pieces, b""]):
            raise LocalError(f"{path} does not hold what was written: please report this")


def _drop_pages(paths: Iterable[Path]) -> None:
    """Evict files from the kernel's page cache."""
    for path in paths:
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
