"""Refuse cells on which a job's rows would name something that was not measured."""

from qunfs.bench.cells.target import Target
from qunfs.bench.rows import Kind
from qunfs.protocol.model.errors import LocalError


def require_one_mount(target: Target) -> None:
    """Raise LocalError if the cell asks for several mounts at once."""
    if target.cell.mounts > 1:
        raise LocalError("this job times one mount: leave out --mounts")


def require_replicated(target: Target) -> None:
    """Raise LocalError if one mount could not read the files of another."""
    if target.cell.kind is Kind.QUNFS and not target.system.cluster.replicates_contents:
        raise LocalError("this job reads another mount's files, so it needs replicated contents")
