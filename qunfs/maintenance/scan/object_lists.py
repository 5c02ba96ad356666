"""Merge and compare the object lists of all replicas, one page of each at a time.

Up to b replicas may lie, so an object counts as existing if more than b list it.  That misses none: in any quorum, more
than b correct replicas list an established object.  An operation needs only a quorum, so most replicas lack some
versions.  That is normal, and is only counted.  A replica contradicts the others if more than b of them report a
different state for the same version.

The lists are read at the pace of a quorum, and parts of a much denser list are skipped.  Such a list either comes from
a liar or is full of objects that a client sent to only a few replicas, and the two cannot be told apart.

An entry of a list has an object's id, the logical timestamp (``lt``) of its newest version, and whether the object is
``present`` in that version.  Sets of replicas are often bitmaps, with bit i for server i.
"""

from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, override

import trio

from qunfs.base.causes import FEW_REPLICAS
from qunfs.base.concurrency import gather
from qunfs.maintenance.scan.abandoned_records import AbandonedRecords
from qunfs.maintenance.scan.histories import TIMEOUT_S, Replicas, holders_of, newest_agreed
from qunfs.objects.ids import is_valid
from qunfs.protocol.client.loss_check import is_lost, newest_reached
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ZERO_TIMESTAMP, LogicalTimestamp
from qunfs.protocol.model.lease import is_lease_object
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Listed, ListObjects, ListObjectsReply, Status
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of, servers_of

BUSY_MAX_S: Final = 10.0
"""How long a replica may keep replying BUSY for one page.  A correct replica is ready again within moments."""
_AGAIN_S: Final = 60.0
"""Time after which a replica that has failed is tried again.

Without retries, a quorum could come to depend on a liar's endless list.
"""

EXAMPLES_MAX: Final = 5
_DUE_MAX: Final = 100_000
"""Maximum number of objects whose lagging replicas are recorded.  The next check continues with others."""

_UNSEEN_MAX: Final = 10_000
"""Maximum number of objects to recheck because a quorum could miss their newest version."""

_BUSY_S: Final = 0.05
_PAGE: Final = DEFAULT_LIMITS.roll_entries_max
_END: Final = (1 << 64) - 1
"""The largest object id."""


@dataclass(slots=True)
class ReplicaState:
    """Statistics on how one replica's objects compare with the newest versions that more than b replicas list."""

    server: int
    answered: bool = False
    objects: int = 0
    behind: int = 0
    """Number of objects of which the replica has an older version or none, usually because it was never asked."""
    due: int = 0
    """Number of the ``behind`` objects for which the replica is in the preferred quorum, and so should be current."""
    ahead: int = 0
    """Number of objects of which the replica has a newer version, from an update that was not completed."""
    synchronised: int = 0
    """Number of objects on which fsck has brought the replica up to date."""
    examples: list[str] = field(default_factory=list)
    """Paths of some objects on which the replica is behind."""


class Contradiction(NamedTuple):
    """A replica that disagrees with more than b others on whether an object exists at a given version."""

    obj: int
    server: int
    text: str


async def _request_page(replicas: Replicas, server: int, question: ListObjects) -> ListObjectsReply | str:
    """Request a page of a replica's object list, retrying while it is busy.  Return the reply or an error text."""
    until = trio.current_time() + BUSY_MAX_S
    while True:
        reply = await replicas.ask(server, question, TIMEOUT_S)
        if not isinstance(reply, ListObjectsReply):
            return "it did not answer in time"
        if reply.status is not Status.BUSY:
            return reply
        if trio.current_time() >= until:
            return "it was busy for too long"
        await trio.sleep(_BUSY_S)


class _ObjectListReader:
    """A buffered reader of one replica's object list, in ascending order of id."""

    def __init__(self, replicas: Replicas, server: int) -> None:
        self._replicas = replicas
        self.server = server
        self._ahead: deque[Listed] = deque()
        self.reach = 0
        """Id up to which the replica's list has been fetched or skipped."""
        self.failed: str | None = None
        self._again_at = 0.0

    @property
    def end_of_page(self) -> int:
        """The id at which the next page of buffered objects ends."""
        return self._ahead[_PAGE - 1].obj if len(self._ahead) > _PAGE else self.reach

    def take(self, end: int) -> Iterator[Listed]:
        """Yield the buffered objects with ids up to ``end``.  Any unfetched part of the list up to there is skipped."""
        self.reach = max(self.reach, end)
        while self._ahead and self._ahead[0].obj <= end:
            yield self._ahead.popleft()

    def stop(self, why: str) -> None:
        """Record a failure, and stop querying the replica for ``_AGAIN_S``."""
        self.failed = why
        self._again_at = trio.current_time() + _AGAIN_S

    async def fill(self) -> None:
        """Fetch until two pages are buffered, the list ends or the replica fails.

        Two pages suffice: objects that quorums hold cannot make one list twice as dense as the lists of a quorum.
        """
        if trio.current_time() >= self._again_at:
            self.failed = None
        while len(self._ahead) < 2 * _PAGE and self.reach < _END and self.failed is None:
            await self._fetch()

    async def _fetch(self) -> None:
        reply = await _request_page(self._replicas, self.server, ListObjects(self.reach, _PAGE))
        if isinstance(reply, str):
            self.stop(reply)
        elif reply.status is not Status.ANSWERED:
            self.stop("it refused to list its objects")
        elif reply.listed and reply.listed[0].obj <= self.reach:
            self.stop("it listed objects that were not asked for")
        elif reply.more and len(reply.listed) < _PAGE:
            self.stop("it listed fewer objects than it should have")
        else:
            self._ahead += reply.listed
            self.reach = reply.listed[-1].obj if reply.more else _END


class ObjectListComparison:
    """A comparison of the object lists of all replicas.  Call :meth:`take` to run it."""

    def __init__(
        self,
        replicas: Replicas,
        quorums: QuorumSystem,
        on_progress: Callable[[str], None],
        on_unsettled: Callable[[int], None] | None = None,
        everything: bool = False,
    ) -> None:
        """Prepare the comparison.

        ``on_unsettled`` is called with each existing object of which no quorum lists the same version.  With
        ``everything``, removed and half-created objects also count as existing, unless a quorum has no record of them.
        """
        self._on_unsettled = on_unsettled
        self._everything = everything
        self._replicas = replicas
        self._quorums = quorums
        self._on_progress = on_progress
        self.states = [ReplicaState(server) for server in range(quorums.n)]
        self.due: dict[int, int] = {}
        """Map from object id to the bitmap of the replicas in its preferred quorum that are behind on it."""
        self.unseen: list[int] = []
        """Objects whose newest version is on so few replicas that a quorum could miss it."""
        self.doubts: list[tuple[int, int]] = []
        """Pairs of object and replica where more than b others report a different state for the same version."""
        self.examples: list[list[int]] = [[] for _ in range(quorums.n)]
        self.failures: dict[int, str] = {}
        """Map from each currently excluded replica to the reason.  When the lists end, the others form a quorum."""
        self.skipped: set[int] = set()
        """Replicas that reply, but whose lists were partly skipped."""
        self.lease_objects: list[int] = []
        self.abandoned_records = AbandonedRecords(replicas, quorums)
        self.on_absent: Callable[[int, bool], None] | None = None
        """Callback for each id that more than b replicas list as removed, with whether a whole quorum does."""

    @property
    def answering(self) -> list[int]:
        """The replicas that are not currently excluded."""
        return [server for server in range(self._quorums.n) if server not in self.failures]

    async def take(self, add: Callable[[Sequence[int]], None]) -> None:
        """Read all lists, and call ``add`` with batches of the ids of existing files and directories.

        Raises LocalError if fewer than a quorum of replicas supply their lists, because objects could then be missed.
        """
        streams = [_ObjectListReader(self._replicas, server) for server in range(self._quorums.n)]
        end = count = 0
        while end < _END:
            failed_before = list(self.failures)
            await self._fill(streams)
            # Retry the replicas that failed earlier at once.  In a rolling restart, they are back by now.
            if not self._quorums.contains_quorum(mask_of(self.answering)):
                for server in failed_before:
                    streams[server].failed = None
                await self._fill(streams)
            end = self._end_of_step(streams)
            reach = {stream.server: stream.reach for stream in streams}
            self.skipped.update(server for server in reach if reach[server] < end)
            step: defaultdict[int, dict[int, Listed]] = defaultdict(dict)
            for stream in streams:
                for listed in stream.take(end):
                    step[listed.obj][stream.server] = listed
            add([obj for obj in sorted(step) if self._weigh(obj, step[obj], [s for s in reach if reach[s] >= obj])])
            count += len(step)
            self._on_progress(f"{count} objects listed")
        self.skipped -= self.failures.keys()
        for server in self.answering:
            self.states[server].answered = True
        await self.abandoned_records.examine_listed(self.answering)

    async def _fill(self, streams: Sequence[_ObjectListReader]) -> None:
        await gather(_ObjectListReader.fill, streams)
        self.failures = {stream.server: stream.failed for stream in streams if stream.failed is not None}

    def _end_of_step(self, streams: Sequence[_ObjectListReader]) -> int:
        """Return the highest id that the next pages of a whole quorum reach.

        Advancing to that id consumes a page of at least one correct replica, so the scan terminates.
        """
        ends = {stream.server: stream.end_of_page for stream in streams if stream.failed is None}
        last = completing(self._quorums.contains_quorum, sorted(ends, key=ends.__getitem__, reverse=True))
        if last is None:
            reasons = "; ".join(f"{server}: {why}" for server, why in sorted(self.failures.items()))
            raise LocalError(f"{FEW_REPLICAS} have listed their objects ({reasons}); see: qunfs status")
        return ends[last]

    def _weigh(self, obj: int, listings: dict[int, Listed], heard: Sequence[int]) -> bool:
        """Update the statistics for one object, and return whether it exists and is a file or directory.

        ``heard`` has the replicas whose lists cover this id, which are at least a quorum.
        """
        by_version = holders_of({server: listed.lt for server, listed in listings.items()})
        newest = newest_agreed(self._quorums, by_version)
        is_rare = not self._quorums.contains_repairable(by_version[max(by_version)])
        if is_rare and len(self.unseen) < _UNSEEN_MAX and any(listed.present for listed in listings.values()):
            self.unseen.append(obj)
        if len(by_version) > 1 or newest.time <= 1 or not self._quorums.contains_quorum(by_version[newest]):
            self.abandoned_records.listed(obj, listings, heard)
        self._compare(obj, newest, listings, heard)
        if self.on_absent is not None and is_valid(obj):
            absent = mask_of(
                [server for server, one in listings.items() if not one.present and one.lt != ZERO_TIMESTAMP]
            )
            if self._quorums.exceeds_malevolent(absent):
                self.on_absent(obj, self._quorums.contains_quorum(absent))
        # Lease objects have only reserved rows, so they are never listed as present.
        if is_lease_object(obj) and self._quorums.exceeds_malevolent(mask_of(list(listings))):
            self.lease_objects.append(obj)
        is_there = not self._is_unused(listings, heard) if self._everything else self._may_be_there(listings)
        is_there = is_there and is_valid(obj)
        if is_there and self._on_unsettled and not any(map(self._quorums.contains_quorum, by_version.values())):
            self._on_unsettled(obj)
        return is_there

    def _is_unused(self, listings: Mapping[int, Listed], heard: Sequence[int]) -> bool:
        """Return whether a quorum has no record of an object.  A replica that is not in ``heard`` may have one."""
        return self._quorums.contains_quorum(mask_of([server for server in heard if server not in listings]))

    def _may_be_there(self, listings: Mapping[int, Listed]) -> bool:
        """Return whether an object may exist: more than b replicas list it, and no quorum lists it as removed.

        At least one must list it as present.  A half-done removal does not count, because it may never take effect.
        """
        present = mask_of([server for server, listed in listings.items() if listed.present])
        gone = mask_of([server for server, listed in listings.items() if not listed.present])
        return (
            bool(present)
            and self._quorums.exceeds_malevolent(present | gone)
            and not self._quorums.contains_quorum(gone)
        )

    def _compare(self, obj: int, newest: LogicalTimestamp, listings: dict[int, Listed], heard: Sequence[int]) -> None:
        """Count each replica as behind or ahead of ``newest``, and record disagreements about that version."""
        preferred = 0
        same: dict[bool, int] = {True: 0, False: 0}
        for server in heard:
            state = self.states[server]
            listed = listings.get(server)
            state.objects += listed is not None
            if newest == ZERO_TIMESTAMP:
                continue
            if listed is not None and listed.lt > newest:
                state.ahead += 1
            elif listed is not None and listed.lt == newest:
                same[listed.present] |= 1 << server
            else:
                state.behind += 1
                preferred = preferred or self.preferred(obj)
                if preferred >> server & 1:
                    self._note_due(obj, server)
        for present, mask in same.items():
            if mask and self._quorums.exceeds_malevolent(same[not present]):
                self.doubts += [(obj, server) for server in servers_of(mask)][: _PAGE - len(self.doubts)]

    def preferred(self, obj: int) -> int:
        """Return the bitmap of an object's preferred quorum: the replicas that clients contact first."""
        return next(self._quorums.views_within(self._quorums.rotated(obj), 1))

    def _note_due(self, obj: int, server: int) -> None:
        self.states[server].due += 1
        if len(self.due) < _DUE_MAX:
            self.due[obj] = self.due.get(obj, 0) | 1 << server
        if len(self.examples[server]) < EXAMPLES_MAX and is_valid(obj):
            self.examples[server].append(obj)

    async def contradictions(self) -> list[Contradiction]:
        """Query the replicas again about each entry of :attr:`doubts`, and return the confirmed contradictions."""
        found: list[Contradiction] = []
        for obj, server in self.doubts:
            listings = await self.listings(obj)
            if (mine := listings.get(server)) is None:
                continue
            against = [s for s, one in sorted(listings.items()) if one.lt == mine.lt and one.present != mine.present]
            if self._quorums.exceeds_malevolent(mask_of(against)):
                said = "exists" if mine.present else "is removed"
                text = (
                    f"replica {server} reports that this object {said} in its newest version, unlike replicas {against}"
                )
                found.append(Contradiction(obj, server, text))
        return found

    async def holders(self, obj: int) -> list[int]:
        """Return the replicas that hold a version of an object later than its last confirmed absence.

        An absence is confirmed if more than b replicas report it at the same timestamp, so liars cannot invent one.
        """
        listings = await self.listings(obj)
        gone = {server: ZERO_TIMESTAMP for server in self.answering if server not in listings}
        gone |= {server: listed.lt for server, listed in listings.items() if not listed.present}
        last = newest_agreed(self._quorums, holders_of(gone))
        return [server for server, listed in sorted(listings.items()) if listed.present and listed.lt > last]

    async def listings(self, obj: int) -> dict[int, Listed]:
        """Query each replica that is not excluded, and return its current list entry for one object."""
        found: dict[int, Listed] = {}

        async def look(server: int) -> None:
            reply = await _request_page(self._replicas, server, ListObjects(obj - 1, 1))
            if isinstance(reply, str):
                self.failures.setdefault(server, reply)
                return
            for listed in reply.listed:
                if listed.obj == obj:
                    found[server] = listed

        await gather(look, self.answering)
        return found


class GapSearch(ObjectListComparison):
    """A comparison whose :meth:`take` reports only the objects, of any type, whose newest version may be lost.

    A replica that is down, lags or lies adds none, whereas it makes most objects unsettled.
    """

    @override
    def _weigh(self, obj: int, listings: dict[int, Listed], heard: Sequence[int]) -> bool:
        heads = {server: listings[server].lt if server in listings else ZERO_TIMESTAMP for server in heard}
        return is_lost(self._quorums, newest_reached(self._quorums, heads), heads)


class NamespaceIds(NamedTuple):
    """The ids of the files and directories that the replicas list."""

    present: Sequence[int]
    absent: Sequence[int]
    """Ids that more than b replicas list as removed."""
    missed: Sequence[int]
    """The ids in ``absent`` that fewer than a quorum list as removed."""


async def list_namespace(replicas: Replicas, quorums: QuorumSystem, on_progress: Callable[[str], None]) -> NamespaceIds:
    """Return the ids in the replicas' merged object lists.  Raise LocalError if too few replicas reply."""
    present = array("Q")
    absent = array("Q")
    missed = array("Q")

    def note(obj: int, is_at_quorum: bool) -> None:
        absent.append(obj)
        if not is_at_quorum:
            missed.append(obj)

    comparison = ObjectListComparison(replicas, quorums, on_progress)
    comparison.on_absent = note
    await comparison.take(present.extend)
    return NamespaceIds(present, absent, missed)
