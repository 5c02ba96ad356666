"""A dump as a whole: read until nothing has changed, or at least until the tree is whole, and write."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import BinaryIO, Final
from uuid import uuid4

from qunfs.dump.copy import Copy
from qunfs.dump.lines import Header
from qunfs.dump.reading import Reader
from qunfs.dump.settling import Settling
from qunfs.dump.writing import Writer, Written
from qunfs.protocol.model.operation import QueryUpdate
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.scan.census import Replicas

STILL_S: Final = 30.0


@dataclass(slots=True)
class Dump:
    """A dump of one namespace; ``still_s``: how long to wait for a moment in which nothing changes."""

    core: QueryUpdate
    replicas: Replicas
    quorums: QuorumSystem
    on_progress: Callable[[str], None]
    still_s: float = STILL_S
    key_fingerprint: bytes | None = None
    """Of the cluster's contents key."""

    async def write(self, file: BinaryIO) -> Written:
        """Write it to a file.  Raises OSError, and LocalError when there is no whole tree to be had."""
        with Copy(self.quorums.n) as copy:
            reader = Reader(self.core, copy, self.quorums.n, self.on_progress)
            settling = Settling(self.core, self.replicas, self.quorums, copy, reader, self.on_progress)
            moment = await settling.run(self.still_s)
            written = await write_copy(copy, file, self.on_progress, moment, self.key_fingerprint)
            written.litter, written.set_aside = settling.litter, settling.set_aside
            return written


async def write_copy(
    copy: Copy, file: BinaryIO, on_progress: Callable[[str], None], moment: bool, key_fingerprint: bytes | None
) -> Written:
    """Write what has been read as a new dump."""
    made = datetime.now(UTC).isoformat(timespec="seconds")
    header = Header(uuid4().bytes, made, key_fingerprint if copy.has_roots() else None)
    return await Writer(copy, file, on_progress, moment).write(header)
