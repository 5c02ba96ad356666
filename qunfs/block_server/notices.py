"""Tells the clients that watch how much space is left for them, whenever that has changed by an eighth."""

from dataclasses import dataclass

from qunfs.blocks.messages import NOTICES_MAX, Left, pack_notice
from qunfs.net.connection import Connection


@dataclass(slots=True)
class Watch:
    """Of one connection, since its last USAGE."""

    connection: Connection
    told: int = -1
    count: int = 0

    def tell(self, left: Left) -> None:
        """Queue a notice if one is due.  The last that may be sent is kept for the question that renews the watch."""
        if 8 * abs(left.bytes - self.told) > self.told and self.count < NOTICES_MAX - 1:
            self.connection.send(pack_notice(left))
            self.told = left.bytes
            self.count += 1
