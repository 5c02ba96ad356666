"""This module parses what a replica says about itself.

It may lie, or be of another release, so whatever makes no sense is left out.
"""

import math
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from qunfs.protocol.model.disk_space import Room

HELD: Final = ("live_objects", "dead_objects", "tombstones", "bytes_used", "bytes_on_disk")
_COUNTS: Final = (*HELD, "uptime_s", "method", "answered", "queries", "barrier", "copy", "adopted", "syncs")
_TEXT_MAX: Final = 400
_TYPES_MAX: Final = 4096
_RELEASE_MAX: Final = 80


class Stage(StrEnum):
    """A replica goes through these stages after its start."""

    ASKING = "asking"
    """The replica waits for a quorum to say what they know of it."""
    ANNOUNCING = "announcing"
    """The replica waits for a quorum to note its start, and may have to rebuild then."""
    REBUILDING = "learning"
    READY = "ready"


class ReplicaStatus:
    """This is one replica's reply to a status query, parsed."""

    def __init__(self, told: Mapping[str, Any]) -> None:
        self.values = {name: value for name, value in told.items() if _makes_sense(name, value)}
        """These are its plain numbers and texts, by the names that ``status --json`` has for them."""
        starting = next((one for one in (Stage.ANNOUNCING, Stage.REBUILDING) if one == told.get("stage")), Stage.ASKING)
        self.stage = starting if "stage" in told else Stage.READY
        self.is_ready, self.is_rebuilding = self.stage is Stage.READY, self.stage is Stage.REBUILDING
        self.is_starting = not (self.is_ready or self.is_rebuilding)
        self.is_unnoted = told.get("unnoted") is True
        """This is true if the replica serves although no quorum has noted how recent its data is."""
        self.room = next((room for room in Room if room.name.lower() == told.get("room")), Room.ENOUGH)
        self.is_full = self.room is not Room.ENOUGH
        version, digest = self.values.get("file_version"), self.values.get("file_hash")
        self.file_version = version if type(version) is int and version > 0 else None
        self.file_hash = digest if isinstance(digest, str) else None
        """The hash and the version tell which cluster.toml the replica uses."""
        self.release = str(self.values.get("release", "unknown"))[:_RELEASE_MAX]
        self.protocol, self.newest_protocol = int(self.count("protocol")), int(self.count("newest_protocol"))
        """The first is that of the replica's cluster.toml, and the second the latest that its release speaks."""
        self.client_releases: list[tuple[int, str, int]] = _records(told.get("client_releases"), int, str, int)
        """Each row has the newest protocol and the release of a connected program, and the number of its client."""
        ahead = self.values.pop("clock_ahead_s", None)
        self.clock_ahead_s = ahead if isinstance(ahead, int | float) else None
        """The asking client has measured this."""
        self.rewrite_percent = min(100, int(self.count("rewriting"))) if "rewriting" in told else None
        failure = told.get("rewrite_failure")
        self.rewrite_failure = failure[:_TEXT_MAX] if isinstance(failure, str) else None
        self.clients = {one for one in _list(told.get("clients")) if type(one) is int}
        """These clients are connected to the replica."""
        self.older_clients = {one for one in _list(told.get("older_clients")) if type(one) is int}
        """These clients have called it with an older cluster.toml than its own."""
        self.types = str(self.values.get("types", ""))[:_TYPES_MAX].split()
        self.unreached: dict[int, str] = {s: why[:_TEXT_MAX] for s, why in _records(told.get("unreached"), int, str)}
        """This maps the servers that the replica cannot reach to the reasons."""
        self.suspects: list[tuple[int, str, int, int, int]] = _records(told.get("suspects"), int, str, int, int, int)
        """Each suspect has a server, a ground, a count, and the first and last time."""
        self.litter: list[tuple[int, int, int]] = _records(told.get("litter"), int, int, int)
        """Each row has a client, the number of unused ids on which it has left a record, and until when that counts."""
        self.unsettled = sorted({one for one in _list(told.get("unsettled")) if type(one) is int and one > 0})
        """The replica cannot rebuild these objects before a client has settled them."""
        self._incarnations = dict(enumerate(map(_list, _list(told.get("lives")))))

    def count(self, name: str) -> float:
        """Return one of the replica's numbers, or 0 if it has not told that."""
        value = self.values.get(name)
        return value if isinstance(value, int | float) and 0 <= value < 2**64 else 0

    def has_seen_start(self, server: int) -> bool:
        """Return whether the replica knows of an earlier start of a server."""
        return any(self._incarnations.get(server, ()))

    def has_lost_data(self, own_number: int) -> bool:
        """Return whether the replica may ever have lost what it had accepted."""
        incarnation = self._incarnations.get(own_number) or [0]
        return bool(self.values.get("accepted_loss")) or incarnation[0] != 0


def _makes_sense(name: str, value: object) -> bool:
    if isinstance(value, int | float):
        return math.isfinite(value) and (value >= 0 or name not in _COUNTS)
    return isinstance(value, str) and value.isprintable() and name not in _COUNTS


def _list(value: object) -> list[Any]:
    return list(value) if isinstance(value, tuple | list) else []


def _records(value: object, *types: type) -> list[Any]:
    return [tuple(one) for one in _list(value) if tuple(map(type, _list(one))) == types]
