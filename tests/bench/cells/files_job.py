"""A tiny job, and the cells on which tests run it."""

import os
from dataclasses import dataclass

from msgspec import structs

from qunfs.bench.cells.mount_latencies import MountLatencies
from qunfs.bench.measure.job import Job
from qunfs.bench.rows import Case, Cell

B0 = Cell(b=0, t=0, durability="async", contents="local")
B1 = structs.replace(B0, b=1, t=1, contents="replicated")


@dataclass
class Files(Job):
    case = Case(workload="files", operation="write")

    def run(self, target, meter):
        waits = MountLatencies()
        with waits.mounted(target) as top, meter.timed() as timed:
            timed.operations = 30
            for number in range(timed.operations):
                (top / f"{number}").write_bytes(data := os.urandom(5000))
                assert (top / f"{number}").read_bytes() == data
                (top / f"{number}").unlink()
        timed.latency_us = waits.bounds()
