"""Find the clients that have left abandoned records in the replicas' object histories.

These are unfinished updates and repairs, and objects that never held any data.  Each record carries the number of the
client that sent it.  Each replica's reports are counted separately, and a client is blamed for no more than some
correct replica has reported.  Crashes and lost races abandon records too, so the count decides nothing.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Final

from qunfs.maintenance.scan.histories import TOGETHER, Histories, Replicas, histories_of
from qunfs.protocol.model.history import ZERO, ZERO_TIMESTAMP, Candidate, Kind
from qunfs.protocol.model.lease import is_lease_object
from qunfs.protocol.model.messages import Listed
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of

SAMPLE: Final = 1024
"""Maximum number of objects per client and replica whose histories are examined."""
_CLIENTS_MAX: Final = 4096
"""Maximum number of clients counted for one replica, because a liar can invent any number of them."""


class AbandonedRecords:
    """A collector of evidence of unfinished or useless updates that clients have left.  See :meth:`by_client`."""

    def __init__(self, replicas: Replicas, quorums: QuorumSystem) -> None:
        self._replicas = replicas
        self._quorums = quorums
        self._counts: list[Counter[int]] = [Counter() for _ in range(quorums.n)]
        """For each replica, a map from client to the number of empty objects that the replica lists for it."""
        self._examined: list[dict[int, int]] = [{} for _ in range(quorums.n)]
        """For each replica, a map from object id to the client that left an unfinished or invalid update on it."""
        self._suspects: list[defaultdict[int, list[int]]] = [defaultdict(list) for _ in range(quorums.n)]
        """For each replica, a map from client to the objects on which it seems to have left an unfinished update."""

    def listed(self, obj: int, listings: Mapping[int, Listed], heard: Sequence[int]) -> None:
        """Record any sign of an abandoned update in an object's entries in the lists of the replicas ``heard``."""
        for server, (_, lt, present) in listings.items():
            # The object is still at its first version, and is empty.
            if lt.time == 1 and not present and not is_lease_object(obj):
                self._count(server, lt.client)
            elif (lt == ZERO_TIMESTAMP and not present) or self._lack(server, listings, heard):
                suspects = self._suspects[server]
                if len(suspects) < _CLIENTS_MAX and len(suspects[lt.client]) < SAMPLE:
                    suspects[lt.client].append(obj)

    def _lack(self, server: int, listings: Mapping[int, Listed], heard: Sequence[int]) -> bool:
        """Return whether so many replicas lack a server's version of an object that no quorum can have had it."""
        lt = listings[server].lt
        behind = [other for other in heard if other not in listings or listings[other].lt < lt]
        return lt != ZERO_TIMESTAMP and self._quorums.contains_repairable(mask_of(behind))

    def _count(self, server: int, client: int) -> None:
        counts = self._counts[server]
        if client in counts or len(counts) < _CLIENTS_MAX:
            counts[client] += 1

    async def examine_listed(self, servers: Sequence[int]) -> None:
        """Examine the suspect objects of each client against which more than b replicas have evidence."""
        objects: set[int] = set()
        for client in {client for suspects in self._suspects for client in suspects}:
            accusers = [s for s in range(self._quorums.n) if client in self._suspects[s] or client in self._counts[s]]
            if self._quorums.exceeds_malevolent(mask_of(accusers)):
                objects.update(*[suspects.get(client, ()) for suspects in self._suspects])
        await self.examine(sorted(objects), servers)

    async def examine(self, objects: Sequence[int], servers: Sequence[int]) -> None:
        """Count the updates that are unfinished in two consecutive checks.  After one, they may just be in progress."""
        for batch in batched(objects, TOGETHER, strict=False):
            first = await self._unfinished(batch, servers)
            if first:
                for obj, server, record in first & await self._unfinished(batch, servers):
                    self._examined[server][obj] = record.lt.client

    async def _unfinished(self, objects: Sequence[int], servers: Sequence[int]) -> set[tuple[int, int, Candidate]]:
        shown = await histories_of(self._replicas, self._quorums, servers, objects)
        return {
            (obj, server, history.latest)
            for obj, histories in zip(objects, shown, strict=True)
            for server, history in histories.items()
            if self._is_unfinished(obj, history.latest, histories)
        }

    def _is_unfinished(self, obj: int, record: Candidate, histories: Histories) -> bool:
        """Return whether enough replicas (a repairable set) have neither this history record nor a successor of it.

        Such a set includes a correct member of every quorum, so no quorum has accepted the record.
        """
        if record.kind is Kind.BARRIER:
            without = [server for server, history in histories.items() if history.latest.lt <= record.lt]
        else:
            without = [s for s, one in histories.items() if one.head.src != record.src and one.floor(obj) < record.src]
        return record != ZERO and self._quorums.contains_repairable(mask_of(without))

    async def mistyped(self, objects: Sequence[int], servers: Sequence[int]) -> None:
        """Blame the last writer of each object whose type does not match its id.  No correct client writes those."""
        for batch in batched(objects, TOGETHER, strict=False):
            shown = await histories_of(self._replicas, self._quorums, servers, batch)
            for obj, histories in zip(batch, shown, strict=True):
                for server, history in histories.items():
                    self._examined[server][obj] = history.head.src.client

    def by_client(self) -> dict[int, int]:
        """Return a map from client number to a lower bound on the objects with its unfinished or useless updates."""
        # Take the larger of the two counts, not their sum, because an object may be in both.
        tallies = [counts | Counter(one.values()) for counts, one in zip(self._counts, self._examined, strict=True)]
        found = {}
        for client in sorted({client for tally in tallies for client in tally if client}):
            shown = {server: tally[client] for server, tally in enumerate(tallies) if client in tally}
            # Take the highest count that more than b replicas reach, so that a correct one is among them.
            server = completing(self._quorums.exceeds_malevolent, sorted(shown, key=shown.__getitem__, reverse=True))
            if server is not None:
                found[client] = shown[server]
        return found
