"""Reliable channels over unreliable connections: keep each write and resend it until every server has acknowledged it.

Only the newest write of each register is kept, because a server would discard the older ones.  A faulty server may
never acknowledge anything, and is indistinguishable from a slow one.  These channels therefore cannot guarantee both
bounded memory and progress.  They bound the memory, and refuse writes when the backlog is full.

``RegisterClient`` uses them for all variants but those for unreliable networks (the U- variants, see :mod:`.variants`),
whose writes wait for a quorum instead.
"""

import math
from collections import OrderedDict
from typing import Final

from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.quorum import servers_of
from qunfs.registers.limits import RESEND_FIRST_S, RESEND_MAX_S, WINDOW
from qunfs.registers.messages import pack_store
from qunfs.registers.records import NEVER_WRITTEN
from qunfs.registers.table import cost


class _Write:
    """A write that the servers in the bitmap ``lacking`` have not yet acknowledged."""

    def __init__(self, number: int, key: bytes, record: bytes, lacking: int) -> None:
        self.number: Final = number
        self.key: Final = key
        self.record: Final = record
        self.lacking = lacking


class _Channel:
    """The queued and in-flight writes for one server, identified by their request numbers."""

    def __init__(self) -> None:
        self.queued: Final[OrderedDict[int, None]] = OrderedDict()
        self.sent: Final[dict[int, bytes]] = {}
        """Map from the number of each in-flight write to its register's key."""
        self.owed_from: Final[dict[bytes, int]] = {}
        """Map from register key to the lowest write number that the server may still lack."""
        self.resend_at = math.inf
        self.resend_wait = RESEND_FIRST_S

    def is_owed(self, last: int) -> bool:
        """Return whether the server may not have stored one of this client's writes up to request number ``last``."""
        return any(number <= last for number in self.owed_from.values())


class ReliableChannels:
    """One reliable channel to each of n servers.  Messages to send are appended to ``outgoing``."""

    def __init__(self, n: int, outgoing: list[tuple[int, bytes]], backlog_bytes_max: int) -> None:
        self._outgoing = outgoing
        self._backlog_bytes_max = backlog_bytes_max
        self._channels: Final = [_Channel() for _ in range(n)]
        self._by_key: Final[dict[bytes, _Write]] = {}
        self._by_number: Final[dict[int, _Write]] = {}
        self._backlog_bytes = 0
        self.last = 0
        """The request number of the newest write."""

    def under_way(self, key: bytes) -> bytes:
        """Return the value, with its timestamp, that is still being delivered for a register, or else NEVER_WRITTEN."""
        write = self._by_key.get(key)
        return NEVER_WRITTEN if write is None else write.record

    def lacking(self, last: int) -> list[int]:
        """Return the servers that have not acknowledged all writes up to the number ``last``."""
        return [server for server, channel in enumerate(self._channels) if channel.is_owed(last)]

    def send(self, number: int, key: bytes, record: bytes, now: float) -> None:
        """Queue a record for all servers.  Raises OperationRefused, and sends nothing, if the backlog is full."""
        older = self._by_key.get(key)
        if older is not None and _is_superseded(record, older.record):
            return
        self._require_space(cost(key, len(record)) if older is None else len(record) - len(older.record))
        if older is not None:
            self._drop(older)
        self._by_key[key] = self._by_number[number] = _Write(number, key, record, (1 << len(self._channels)) - 1)
        self.last = number
        self._backlog_bytes += cost(key, len(record))
        for server, channel in enumerate(self._channels):
            channel.queued[number] = None
            channel.owed_from.setdefault(key, number)
            self._fill_window(server, now)

    def acknowledged(self, server: int, number: int, now: float) -> None:
        """Handle a server's acknowledgement that it has stored a write, or a newer one."""
        channel = self._channels[server]
        write = self._by_number.get(number)
        if write is not None:
            channel.queued.pop(number, None)
            channel.owed_from.pop(write.key, None)
            write.lacking &= ~(1 << server)
            if not write.lacking:
                self._drop(write)
        key = channel.sent.pop(number, b"")
        # The acknowledged write was superseded, so the server still lacks a later write of the same register.
        if key in channel.owed_from:
            channel.owed_from[key] = max(channel.owed_from[key], number + 1)
        if not channel.sent:
            channel.resend_at = math.inf
            channel.resend_wait = RESEND_FIRST_S
        self._fill_window(server, now)

    def resend(self, server: int, now: float) -> None:
        """Treat a server's in-flight writes as lost and requeue them.

        They go to the back of the queue, so that a write that the server keeps refusing does not block the others.
        """
        channel = self._channels[server]
        for number in channel.sent:
            if number in self._by_number:
                channel.queued[number] = None
        channel.sent.clear()
        channel.resend_at = math.inf
        self._fill_window(server, now)

    def tick(self, now: float) -> None:
        """Resend the writes of every channel whose timeout has expired, and double that timeout."""
        for server, channel in enumerate(self._channels):
            if now >= channel.resend_at:
                channel.resend_wait = min(RESEND_MAX_S, 2 * channel.resend_wait)
                self.resend(server, now)

    def next_tick(self) -> float:
        """Return the time at which :meth:`tick` next has work to do, or infinity if it has none."""
        soonest = math.inf
        for channel in self._channels:
            soonest = min(soonest, channel.resend_at)
        return soonest

    def _fill_window(self, server: int, now: float) -> None:
        """Send queued writes to a server until WINDOW writes are in flight."""
        channel = self._channels[server]
        while channel.queued and len(channel.sent) < WINDOW:
            write = self._by_number[channel.queued.popitem(last=False)[0]]
            channel.sent[write.number] = write.key
            channel.resend_at = min(channel.resend_at, now + channel.resend_wait)
            self._outgoing.append((server, pack_store(write.number, write.key, write.record)))

    def _require_space(self, more: int) -> None:
        """Raise OperationRefused if ``more`` bytes would take the unacknowledged writes over their size limit."""
        if self._backlog_bytes + more > self._backlog_bytes_max:
            raise OperationRefused(
                f"{self._backlog_bytes:,} bytes of writes wait for the servers {self.lacking(self.last)}: "
                "bring them back up, or use a U- variant, which queues nothing for servers that are down"
            )

    def _drop(self, write: _Write) -> None:
        del self._by_key[write.key]
        del self._by_number[write.number]
        self._backlog_bytes -= cost(write.key, len(write.record))
        for server in servers_of(write.lacking):
            self._channels[server].queued.pop(write.number, None)


def _is_superseded(record: bytes, under_way: bytes) -> bool:
    """Return whether a record is no newer than the one being delivered.

    Two concurrent writes of one client may get their timestamps in either order.
    """
    return record <= under_way
