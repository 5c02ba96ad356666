"""Parse a replica's status report.

The replica may lie or run another release, so invalid fields are ignored.
"""

import math
from collections import Counter
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from qunfs.base.records import valid_items
from qunfs.protocol.client.server_incarnations import find_last_empty
from qunfs.protocol.model.disk_space import SpaceLevel

HELD: Final = ("live_objects", "dead_objects", "tombstones", "bytes_used", "bytes_on_disk")
"""Keys of the report that say how much the replica stores."""
UPDATES: Final = ("method", "riders", "answered")
"""Keys of the report that count the updates which the replica has run."""
_COUNTS: Final = (*HELD, *UPDATES, "uptime_s", "queries", "barrier", "copy", "adopted", "syncs")
"""Keys of the report whose values must be numbers that are not negative."""
_TEXT_MAX: Final = 400
_TYPES_MAX: Final = 4096
_RELEASE_MAX: Final = 80
_UNCOUNTED: Final = 1 << 32
_FREE_MIN: Final = 16 << 20
_FREE_AMPLE: Final = 1 << 30


class StartupStage(StrEnum):
    """The stages of a replica's startup."""

    ASKING = "asking"
    """The replica is waiting for a quorum to report what they know about it."""
    ANNOUNCING = "announcing"
    """The replica is waiting for a quorum to acknowledge its start, and may then have to rebuild its data."""
    REBUILDING = "learning"
    READY = "ready"


class ReplicaStatus:
    """One replica's parsed reply to a status query."""

    def __init__(self, report: Mapping[str, Any]) -> None:
        self.values = {name: value for name, value in report.items() if _makes_sense(name, value)}
        """The valid numbers and strings of the report, under the keys that ``status --json`` uses."""
        starting = next(
            (one for one in (StartupStage.ANNOUNCING, StartupStage.REBUILDING) if one == report.get("stage")),
            StartupStage.ASKING,
        )
        self.stage = starting if "stage" in report else StartupStage.READY
        self.is_ready = self.stage is StartupStage.READY
        self.is_rebuilding = self.stage is StartupStage.REBUILDING
        self.is_starting = not (self.is_ready or self.is_rebuilding)
        self.lacks_data = next((why for why in ("empty", "older") if why == report.get("lacks_data")), None)
        """Why the replica waits for its disk: its data directory is "empty", or an "older" copy.  Otherwise None."""
        reasons = ("copying", "failing", "log damaged")
        self.lacks_registers = next((why for why in reasons if why == report.get("lacks_registers")), None)
        """Why the replica lacks registers, or None.  "failing" is any fault of their storage but a damaged log."""
        self.has_deleted_files = report.get("files_deleted") is True
        """True if the replica's database or log was deleted while it runs, so that a restart loses its data."""
        self.is_unnoted = report.get("unnoted") is True
        """True if the replica serves although no quorum has acknowledged its start, and so its data's recency."""
        self.drill = str(self.values["drill"])[:_RELEASE_MAX] if "drill" in self.values else None
        """The stage of the replica's drill, or "" if it is in none.  None if its release has no drills."""
        self.drill_lies = int(self.count("drill_lies"))
        """The number of wrong answers that the replica has sent in drills since it started."""
        self.free_space = next(
            (free_space for free_space in SpaceLevel if free_space.name.lower() == report.get("room")),
            SpaceLevel.ENOUGH,
        )
        self.is_full = self.free_space is not SpaceLevel.ENOUGH
        enough = max(_FREE_MIN, min(self.count("bytes_total") / 10, max(_FREE_AMPLE, self.count("bytes_used"))))
        self.is_nearly_full = "bytes_free" in self.values and self.count("bytes_free") < enough
        """True if less than a tenth of the disk is free, unless that is still ample for a database of this size."""
        version = self.values.get("file_version")
        digest = self.values.get("file_hash")
        self.file_version = version if type(version) is int and version > 0 else None
        self.file_hash = digest if isinstance(digest, str) else None
        """Hash of the cluster.toml that the replica uses, whose version number is ``file_version``."""
        sha256 = self.values.get("file_sha256")
        self.file_sha256 = sha256 if isinstance(sha256, str) else None
        """SHA-256 of that file, or None for a release that neither serves it nor takes proposals."""
        self.proposals = valid_items(str, report.get("proposals"))
        """SHA-256 of the files that the replica keeps for its operator's review."""
        self.release = str(self.values.get("release", "unknown"))[:_RELEASE_MAX]
        self.protocol = int(self.count("protocol"))
        """The protocol number in the replica's cluster.toml."""
        self.newest_protocol = int(self.count("newest_protocol"))
        """The newest protocol that the replica's release supports."""
        self.client_releases = valid_items(tuple[int, str, int], report.get("client_releases"))
        """The newest supported protocol, the release and the client number of each connected program."""
        ahead = self.values.pop("clock_ahead_s", None)
        self.clock_ahead_s = ahead if isinstance(ahead, int | float) else None
        """Seconds by which the replica's clock is ahead, as measured by the querying client."""
        self.rewrite_percent = min(100, int(self.count("rewriting"))) if "rewriting" in report else None
        failure = report.get("rewrite_failure")
        self.rewrite_failure = failure[:_TEXT_MAX] if isinstance(failure, str) else None
        # Protocol 18 says only which clients are connected, and which types are installed.
        connected = [(client, 0, _UNCOUNTED) for client in valid_items(int, report.get("clients"))]
        connected += valid_items(tuple[int, int, int], report.get("client_connections"))
        self.programs_min = Counter({client: max(least, min(most, 1)) for client, least, most in connected})
        """Number of each client's connections from programs that dial every replica.  Clients of registers do not.

        Connections that have sent nothing count as one in all, since those of protocol 18 may be for registers.
        """
        self.programs_max = Counter({client: most for client, _, most in connected})
        """The same, including all connections that have sent nothing."""
        self.voting_clients = {client for client, least, _ in connected if least}
        """Numbers of the clients with a connection that is surely not for registers."""
        self.older_clients = set(valid_items(int, report.get("older_clients")))
        """Numbers of the clients that have connected with an older cluster.toml than the replica's."""
        versions = dict(valid_items(tuple[str, int], report.get("type_versions")))
        self.types = {name: versions.get(name) for name in str(self.values.get("types", ""))[:_TYPES_MAX].split()}
        """The hash of each user-defined type's file: 0 if that has changed since it was loaded, and None if unknown.

        Health depends on this, and not on declared versions: replicas with different code may refuse the same updates.
        """
        self.type_files = valid_items(tuple[str, tuple[int, ...], str], report.get("type_files"))
        """The name, the served versions and the SHA-256 of each type that the replica has loaded."""
        unreached = valid_items(tuple[int, str], report.get("unreached"))
        self.unreached = {server: why[:_TEXT_MAX] for server, why in unreached}
        """Map from each server that the replica cannot reach to the reason."""
        self.suspects = valid_items(tuple[int, str, int, int, int], report.get("suspects"))
        """Evidence against other servers, each as server, kind of evidence, count, and first and last time."""
        self.abandoned_records = valid_items(tuple[int, int, int], report.get("litter"))
        """Rows of a client, how many unused object ids it has left an unfinished update on, and an expiry time."""
        growth = valid_items(tuple[int, int, int, int], report.get("growth"))
        self.growth: dict[int, tuple[int, int, int]] = {row[0]: row[1:] for row in growth if min(row) >= 0}
        """Map from a confined client to its recent metadata growth, daily allowance and net total, in bytes."""
        self.unsettled = sorted({one for one in valid_items(int, report.get("unsettled")) if one > 0})
        """Objects that the replica cannot rebuild until a client has resolved their half-done updates."""
        lives = valid_items(object, report.get("lives"))
        self._incarnations = {server: known for server, known in enumerate(lives) if isinstance(known, list | tuple)}
        """Map from each server to what the replica knows of its starts, beginning with its confirmed incarnation."""

    def count(self, name: str) -> float:
        """Return a numeric field of the report, or 0 if it is missing or invalid."""
        value = self.values.get(name)
        return value if isinstance(value, int | float) and 0 <= value < 2**64 else 0

    def has_type(self, name: str, version: int | None) -> bool:
        """Return whether the replica has this version of a user-defined type.  An unknown version matches any."""
        return name in self.types and (version is None or self.types[name] in (version, None))

    def has_seen_start(self, server: int) -> bool:
        """Return whether the replica knows of an earlier start of a server."""
        return any(self._incarnations.get(server, ()))

    def incarnation_of(self, server: int) -> int:
        """Return the number of the latest incarnation of a server that the replica has confirmed."""
        number = (self._incarnations.get(server) or [0])[0]
        return number if type(number) is int else 0

    def empty_in(self, incarnation: int) -> int | None:
        """Return the incarnation in which the replica was last empty, given its confirmed one, if it can tell."""
        return find_last_empty(self.values, incarnation)

    def has_lost_data(self, own_number: int) -> bool:
        """Return whether the replica may ever have lost updates that it had accepted."""
        incarnation = self._incarnations.get(own_number) or [0]
        return bool(self.values.get("accepted_loss")) or incarnation[0] != 0


def _makes_sense(name: str, value: object) -> bool:
    if isinstance(value, int | float):
        return math.isfinite(value) and (value >= 0 or name not in _COUNTS)
    return isinstance(value, str) and value.isprintable() and name not in _COUNTS
