"""The base of the jobs whose own clients talk to the servers."""

from typing import ClassVar

from qunfs.bench.cells.target import Needs
from qunfs.bench.measure.job import Job
from qunfs.bench.rows import Cell, Fault, Kind


class ProtocolJob(Job):
    """A job that times no mount."""

    kinds = frozenset({Kind.QUNFS})
    faults: ClassVar[frozenset[Fault]] = frozenset(Fault)
    """The states of the servers in which it can run."""

    @property
    def needs(self) -> Needs:
        return Needs(is_temporary=True)

    def suits(self, cell: Cell) -> bool:
        # Only mounts are behind the delay line, and have options.
        is_for_mounts = cell.delay_line or cell.also
        return super().suits(cell) and cell.fault in self.faults and not is_for_mounts
