"""Dump a running cluster: its tree, its user-defined objects and its registers."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import BinaryIO

import trio

from qunfs.admin.dump_protection import BlockProtector
from qunfs.admin.dump_registers import read_registers
from qunfs.client.driver.client import QuClient
from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.replacing import is_of_another_file_system
from qunfs.maintenance.dump.taking import Dump
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.maintenance.scan.namespace_loss import require_no_loss


@dataclass(slots=True)
class LiveDump:
    """A job that writes one dump from running replicas."""

    protector: BlockProtector
    wait: float
    """Seconds without progress after which reading the registers is given up."""
    still_s: float
    """How long to try for a dump that shows a single point in time (``--still``)."""
    show: Callable[[str], None]
    replaces: Path
    """The file that the dump will replace, if it exists."""
    confirm_replacing: Callable[[], None]
    """Called in a thread if that file is the dump of another file system.  It raises an error to keep the file."""
    omissions: list[str] = field(default_factory=list)
    """Messages about the parts that the dump lacks."""

    async def write(self, core: QuClient, file: BinaryIO) -> DumpStats:
        """Write the dump.  Raises OSError, and LocalError if the tree cannot be read or the replicas have lost it."""
        cluster = core.cluster
        await require_no_loss(core)
        if not cluster.loss_accepted_in and await is_of_another_file_system(core, self.replaces):
            await trio.to_thread.run_sync(self.confirm_replacing, abandon_on_cancel=True)
        protect = partial(self.protector.take_snapshot, core)
        add_registers = partial(self._add_registers, core)
        job = Dump(core, cluster.quorums, self.show, self.still_s, cluster.key_fingerprint, protect, add_registers)
        return await job.write(file)

    async def _add_registers(self, core: QuClient, copy: NamespaceCopy) -> None:
        failure = await read_registers(core.cluster, core.principal.name, self.wait, copy)
        if failure:
            self.omissions.append(f"registers may be missing: {failure}")
