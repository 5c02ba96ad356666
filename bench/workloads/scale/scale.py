"""Measure how an operation's cost grows with directory size, object count, client count and earlier updates.

A directory with a million entries would take too long to create through the protocol.  Instead, identical rows are
written directly into the database of each stopped replica.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from qunfs.bench.harness.clients import single_run
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures, medians_of_parts, record
from qunfs.bench.harness.runs import OnProgress, Servers, Timing
from qunfs.bench.system import System
from qunfs.bench.workloads.counters import counter
from qunfs.bench.workloads.counters.counter import Load
from qunfs.bench.workloads.metadata.directory_growth import OLD
from qunfs.bench.workloads.metadata.service import MODULE, runs_of, task_of
from qunfs.host import processes
from qunfs.objects.codes import ftype3
from qunfs.objects.state import (
    DIRECTORY_ROW,
    FIRST_COOKIE,
    cookie_key,
    entry_key,
    pack_entry,
    unpack_header,
)
from qunfs.protocol.model.errors import LocalError
from qunfs.server.lmdb_rows import LmdbRows

BATCH_ROWS: Final = 50_000
_DUMMY_OBJECT: Final = (1 << 61) + 12345
"""Dummy object id that all pre-filled directory entries point to.  The object is never accessed."""


@dataclass(frozen=True, slots=True)
class Quantity:
    """A dimension that the benchmark scales, with its default sizes and a description."""

    sizes: tuple[int, ...]
    meaning: str


QUANTITIES: Final[Mapping[str, Quantity]] = {
    "names": Quantity((10, 1_000, 100_000, 1_000_000), "names in the directory"),
    "objects": Quantity((1, 100, 10_000), "counters that one client goes round"),
    "clients": Quantity((1, 4, 16, 64), "closed loops"),
    "updates": Quantity((1, 100, 10_000), "updates that the counter has had"),
}


def names(system: System, size: int, count: int, timing: Timing, on_progress: OnProgress) -> Figures:
    """Measure a directory with ``size`` entries, and return a record with one entry in ``parts`` per procedure."""
    result = single_run(MODULE, asdict(task_of(system, "mkdir")), system.scratch, on_progress)
    directory = int(result["directory"])
    on_progress(f"{size} names: writing them")
    processes.stop(system.cluster, range(system.cluster.n))
    filled = 0
    for server in range(system.cluster.n):
        on_progress(f"{size} names: writing them, replica {server}")
        filled += fill(system.cluster.data_directory(server), directory, size)
    if filled < system.cluster.quorums.q:
        raise LocalError(f"only {filled} replicas have stored the directory")
    processes.start_and_wait(system.cluster, range(system.cluster.n), system.arguments)
    task = task_of(system, "names", count=count, directory=directory)
    runs = runs_of(system, task, timing.repeat, timing.attempts, on_progress)
    parts = medians_of_parts([run.pop("parts") for run in runs])
    head = configuration(system, "scale", operation="namespace", variant="names", clients=1, processes=1)
    return record(head, runs, size=size, parts=parts)


def fill(data: Path, directory: int, size: int) -> bool:
    """Add ``size`` entries to a directory in a stopped replica's database.

    Return False if that replica does not store the directory.
    """
    rows = LmdbRows(data, "async")
    try:
        # The key prefix of an object's state rows (``STATE`` in protocol/store/layout.py).
        prefix = b"r" + directory.to_bytes(8, "big")
        row = rows.get(prefix + DIRECTORY_ROW)
        if row is None:
            return False
        header = unpack_header(row)
        header.next_cookie += size
        header.entries += size
        new = _rows(prefix, header.next_cookie - size, size)
        while batch := list(islice(new, BATCH_ROWS)):
            rows.apply(batch)
        rows.apply([(prefix + DIRECTORY_ROW, header.pack())])
        rows.sync()
    finally:
        rows.close()
    return True


def _rows(prefix: bytes, first_cookie: int, size: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the database rows for ``size`` directory entries, in key order."""
    assert first_cookie >= FIRST_COOKIE
    kind = int(ftype3.NF3REG)
    for i in range(size):
        yield prefix + entry_key(OLD + b"%08d" % i), pack_entry(_DUMMY_OBJECT, kind, first_cookie + i)
    for i in range(size):
        yield prefix + cookie_key(first_cookie + i), OLD + b"%08d" % i


def loops(
    system: System, servers: Servers, variant: str, size: int, timing: Timing, on_progress: OnProgress
) -> Figures:
    """Return the record of increments with ``size`` objects, clients or earlier updates, depending on ``variant``."""
    load = {
        "objects": Load(1, spread=size, variant=variant, workload="scale"),
        "clients": Load(size, variant=variant, workload="scale"),
        "updates": Load(1, lead=size, variant=variant, workload="scale"),
    }[variant]
    return {**counter.measure(system, servers, load, timing, on_progress), "size": size}


def sizes_of(variant: str, given: Sequence[int]) -> Sequence[int]:
    """Return the sizes to measure: ``given``, or the variant's default sizes if none were given."""
    return given or QUANTITIES[variant].sizes
