"""A dump as a whole: read until nothing has changed, or at least until the tree is whole, and write."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import BinaryIO, Final
from uuid import uuid4

import trio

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
        n = self.quorums.n
        with Copy(n) as copy:
            reader = Reader(self.core, copy, n, self.on_progress)
            await reader.from_root()
            moment = await self._stands_still(reader)
            settling = Settling(self.core, self.replicas, self.quorums, copy, reader, self.on_progress)
            if not moment:
                await settling.run()
            made = datetime.now(UTC).isoformat(timespec="seconds")
            header = Header(uuid4().bytes, made, self.key_fingerprint if copy.has_roots() else None)
            written = await Writer(copy, file, self.on_progress, moment).write(header)
            written.litter = settling.litter
            return written

    async def _stands_still(self, reader: Reader) -> bool:
        until = trio.current_time() + self.still_s
        while await reader.refresh():
            if trio.current_time() >= until:
                return False
        return True
