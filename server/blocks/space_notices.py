"""Notify subscribed clients of their remaining space whenever it has changed by an eighth."""

from dataclasses import dataclass

from qunfs.net.blocks.messages import NOTICES_MAX, SpaceNotice, pack_notice
from qunfs.net.connection import Connection


@dataclass(slots=True)
class SpaceSubscription:
    """One connection's subscription to free-space notices, since its last USAGE query."""

    connection: Connection
    told: int = -1
    """The bytes of space in the last notice, or -1 before the first."""
    count: int = 0
    """Number of notices sent."""

    def send(self, left: SpaceNotice) -> None:
        """Queue a notice if the space has changed enough and the limit on notices allows it.

        The last permitted notice is reserved for the USAGE query that renews the subscription.
        """
        if 8 * abs(left.bytes - self.told) > self.told and self.count < NOTICES_MAX - 1:
            self.connection.send(pack_notice(left))
            self.told = left.bytes
            self.count += 1
