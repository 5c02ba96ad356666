"""A census merges the object lists of all replicas, one page of each at a time.

An object counts as being there if more replicas list it than can lie.  An operation needs only a quorum, so most
replicas lack some versions.  That is normal, and is only counted.  A replica contradicts the others if it gives a
version another state than more of them do than can lie.

The lists are read at the pace of a quorum.  Parts of a much denser list are skipped.  Such a list is a liar's, or full
of what a client has sent to few replicas, and nobody can tell which.
"""

from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import trio

from qunfs.objects.ids import is_valid
from qunfs.own_types.ids import FIRST_OWN, is_own
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ZERO_TIMESTAMP, LogicalTimestamp
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Listed, Roll, RollReply, Status
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of, servers_of
from qunfs.scan.histories import PATIENCE_S, Replicas
from qunfs.scan.litter import Litter

__all__ = ["BUSY_MAX_S", "EXAMPLES_MAX", "PATIENCE_S", "UNVOUCHED_MAX", "Census", "Replicas"]

BUSY_MAX_S: Final = 10.0
"""A replica may answer BUSY for so long for one page.  A correct one is ready again within moments."""
_AGAIN_S: Final = 60.0
"""A replica that was left out is asked again after so long.

Otherwise a quorum could come to need a liar's endless list.
"""

UNVOUCHED_MAX: Final = 65_536
"""This has no effect, and is kept for programs that import it."""

EXAMPLES_MAX: Final = 5
_DUE_MAX: Final = 100_000
"""For at most so many objects it is noted which replicas lack them.  The next check goes on with others."""

_UNSEEN_MAX: Final = 10_000
"""At most so many objects are looked at again because too few replicas have their newest version."""

_BUSY_S: Final = 0.05
_PAGE: Final = DEFAULT_LIMITS.roll_entries_max
_END: Final = (1 << 64) - 1
"""This is the last id."""


@dataclass(slots=True)
class ReplicaState:
    """This compares what one replica holds with what more replicas hold than can lie."""

    server: int
    answered: bool = False
    objects: int = 0
    behind: int = 0
    """The replica has an older version of so many objects, or none.  Mostly it was never asked about them."""
    due: int = 0
    """It should have so many of those, because it is in their preferred quorum."""
    ahead: int = 0
    """It has versions of so many objects that nobody has completed."""
    synchronised: int = 0
    examples: list[str] = field(default_factory=list)
    """These are paths of some objects on which it is behind."""


class Contradiction(NamedTuple):
    """A replica gives a version of an object another state than more replicas do than can lie."""

    obj: int
    server: int
    text: str


async def _answer(replicas: Replicas, server: int, question: Roll) -> RollReply | str:
    """Return a replica's reply once it is not busy, or else why there is none."""
    until = trio.current_time() + BUSY_MAX_S
    while True:
        reply = await replicas.ask(server, question, PATIENCE_S)
        if not isinstance(reply, RollReply):
            return "it did not answer in time"
        if reply.status is not Status.BUSY:
            return reply
        if trio.current_time() >= until:
            return "it was busy for too long"
        await trio.sleep(_BUSY_S)


async def may_have_own_objects(replicas: Replicas, quorums: QuorumSystem) -> bool:
    """Return whether more replicas list an object of a user's type than can lie, or too few answer to rule that out."""
    heard = holders = 0

    async def look(server: int) -> None:
        nonlocal heard, holders
        reply = await _answer(replicas, server, Roll(FIRST_OWN - 1, 1))
        if isinstance(reply, RollReply) and reply.status is Status.ANSWERED:
            heard |= 1 << server
            holders |= any(is_own(listed.obj) for listed in reply.listed) << server
        if quorums.contains_quorum(heard):
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for server in range(quorums.n):
            nursery.start_soon(look, server)
    return quorums.exceeds_malevolent(holders) or not quorums.contains_quorum(heard)


class _Stream:
    """A stream yields one replica's objects in ascending order of ids."""

    def __init__(self, replicas: Replicas, server: int) -> None:
        self._replicas, self.server = replicas, server
        self._ahead: deque[Listed] = deque()
        self.reach = 0
        """The replica's list is known up to this id."""
        self.failed: str | None = None
        self._again_at = 0.0

    @property
    def end_of_page(self) -> int:
        """Return the id up to which the next page goes."""
        return self._ahead[_PAGE - 1].obj if len(self._ahead) > _PAGE else self.reach

    def take(self, end: int) -> Iterator[Listed]:
        """Yield the known objects up to an id.  The list then goes on behind that id."""
        self.reach = max(self.reach, end)
        while self._ahead and self._ahead[0].obj <= end:
            yield self._ahead.popleft()

    def stop(self, why: str) -> None:
        """Leave the replica out for a while."""
        self.failed, self._again_at = why, trio.current_time() + _AGAIN_S

    async def fill(self) -> None:
        """Fetch until two pages are at hand.

        Objects that quorums hold cannot make one list twice as dense as those of a quorum.
        """
        if trio.current_time() >= self._again_at:
            self.failed = None
        while len(self._ahead) < 2 * _PAGE and self.reach < _END and self.failed is None:
            await self._fetch()

    async def _fetch(self) -> None:
        reply = await _answer(self._replicas, self.server, Roll(self.reach, _PAGE))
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


class Census:
    """A census compares the lists of all replicas."""

    def __init__(
        self,
        replicas: Replicas,
        quorums: QuorumSystem,
        on_progress: Callable[[str], None],
        on_unsettled: Callable[[int], None] | None = None,
        everything: bool = False,
    ) -> None:
        """``on_unsettled`` gets each object that is there although no quorum lists the same version of it.

        With ``everything``, also what is gone or half made counts as being there, unless a quorum has no record of it.
        """
        self._on_unsettled, self._everything = on_unsettled, everything
        self._replicas, self._quorums, self._on_progress = replicas, quorums, on_progress
        self.states = [ReplicaState(server) for server in range(quorums.n)]
        self.due: dict[int, int] = {}
        """For each object, this is the bitmap of the replicas in its preferred quorum whose lists show them to be
        behind.
        """
        self.unseen: list[int] = []
        """So few replicas list the newest version of these objects that a quorum need not see it."""
        self.doubts: list[tuple[int, int]] = []
        """In each pair of object and replica, the replica gives a version another state than more replicas do than can
        lie.
        """
        self.examples: list[list[int]] = [[] for _ in range(quorums.n)]
        self.failures: dict[int, str] = {}
        """This says why each replica is left out now.  When the lists end, the others are a quorum."""
        self.skipped: set[int] = set()
        """These replicas answer, but parts of their lists were skipped."""
        self.litter = Litter(replicas, quorums)
        self.on_absent: Callable[[int, bool], None] | None = None
        """This gets each id that more replicas list without state than can lie, and whether a quorum does."""

    @property
    def answering(self) -> list[int]:
        """Return the replicas that have not been left out."""
        return [server for server in range(self._quorums.n) if server not in self.failures]

    async def take(self, add: Callable[[Sequence[int]], None]) -> None:
        """Go through all lists; ``add`` gets the ids of objects of the namespace that are there, some at a time.

        Raises LocalError when fewer than a quorum of replicas have listed theirs: some objects may be unknown then.
        """
        streams = [_Stream(self._replicas, server) for server in range(self._quorums.n)]
        end = count = 0
        while end < _END:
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
        await self.litter.examine_listed(self.answering)

    async def _fill(self, streams: Sequence[_Stream]) -> None:
        async with trio.open_nursery() as nursery:
            for stream in streams:
                nursery.start_soon(stream.fill)
        self.failures = {stream.server: stream.failed for stream in streams if stream.failed is not None}

    def _end_of_step(self, streams: Sequence[_Stream]) -> int:
        """Return the id up to which the next pages of a quorum go.

        That uses up a page of a correct replica, so the steps come to an end.
        """
        ends = {stream.server: stream.end_of_page for stream in streams if stream.failed is None}
        last = completing(self._quorums.contains_quorum, sorted(ends, key=ends.__getitem__, reverse=True))
        if last is None:
            reasons = "; ".join(f"{server}: {why}" for server, why in sorted(self.failures.items()))
            raise LocalError(f"too few replicas have listed what they hold ({reasons}); see: qunfs status")
        return ends[last]

    def _weigh(self, obj: int, listings: dict[int, Listed], heard: Sequence[int]) -> bool:
        """Count what each replica has of an object.  Return whether the object is there and belongs to the namespace.

        ``heard`` are the replicas whose lists are known at this id, which are at least a quorum.
        """
        newest = ZERO_TIMESTAMP
        by_version: dict[LogicalTimestamp, int] = {}
        for server, listed in listings.items():
            by_version[listed.lt] = by_version.get(listed.lt, 0) | 1 << server
        for lt, mask in by_version.items():
            if lt > newest and self._quorums.exceeds_malevolent(mask):
                newest = lt
        is_rare = not self._quorums.contains_repairable(by_version[max(by_version)])
        if is_rare and len(self.unseen) < _UNSEEN_MAX and any(listed.present for listed in listings.values()):
            self.unseen.append(obj)
        if len(by_version) > 1 or newest.time <= 1 or not self._quorums.contains_quorum(by_version[newest]):
            self.litter.listed(obj, listings, heard)
        self._compare(obj, newest, listings, heard)
        if self.on_absent is not None and is_valid(obj):
            absent = mask_of(
                [server for server, one in listings.items() if not one.present and one.lt != ZERO_TIMESTAMP]
            )
            if self._quorums.exceeds_malevolent(absent):
                self.on_absent(obj, self._quorums.contains_quorum(absent))
        is_there = not self._is_unused(listings, heard) if self._everything else self._may_be_there(listings)
        is_there = is_there and is_valid(obj)
        if is_there and self._on_unsettled and not any(map(self._quorums.contains_quorum, by_version.values())):
            self._on_unsettled(obj)
        return is_there

    def _is_unused(self, listings: Mapping[int, Listed], heard: Sequence[int]) -> bool:
        """Return whether a quorum has no record of an object.  A replica that was not heard may have one."""
        return self._quorums.contains_quorum(mask_of([server for server in heard if server not in listings]))

    def _may_be_there(self, listings: Mapping[int, Listed]) -> bool:
        """Return whether more replicas list an object than can lie, and no quorum says that it is removed.

        A removal that is only half done may never take effect.
        """
        present = mask_of([server for server, listed in listings.items() if listed.present])
        gone = mask_of([server for server, listed in listings.items() if not listed.present])
        return (
            bool(present)
            and self._quorums.exceeds_malevolent(present | gone)
            and not self._quorums.contains_quorum(gone)
        )

    def _compare(self, obj: int, newest: LogicalTimestamp, listings: dict[int, Listed], heard: Sequence[int]) -> None:
        preferred = 0
        same: dict[bool, int] = {True: 0, False: 0}
        for server in heard:
            state, listed = self.states[server], listings.get(server)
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
        """Return the bitmap of the replicas that are asked first about an object."""
        return next(self._quorums.views_within(self._quorums.rotated(obj), 1))

    def _note_due(self, obj: int, server: int) -> None:
        self.states[server].due += 1
        if len(self.due) < _DUE_MAX:
            self.due[obj] = self.due.get(obj, 0) | 1 << server
        if len(self.examples[server]) < EXAMPLES_MAX and is_valid(obj):
            self.examples[server].append(obj)

    async def contradictions(self) -> list[Contradiction]:
        """Return the doubts that a second look confirms."""
        found: list[Contradiction] = []
        for obj, server in self.doubts:
            listings = await self.listings(obj)
            mine = listings.pop(server, None)
            others = [s for s, one in listings.items() if mine is not None and one.lt == mine.lt]
            against = [s for s in sorted(others) if mine is not None and listings[s].present != mine.present]
            if mine is not None and self._quorums.exceeds_malevolent(mask_of(against)):
                said = "that it is there" if mine.present else "that nothing is left of it"
                text = f"replica {server} says of the newest version of this object {said}, unlike {against}"
                found.append(Contradiction(obj, server, text))
        return found

    async def holders(self, obj: int) -> list[int]:
        """Return the replicas that hold a version of an object which is later than its last removal that no liars can
        have invented.
        """
        listings = await self.listings(obj)
        gone: dict[LogicalTimestamp, int] = {}
        for server in range(self._quorums.n):
            listed = listings.get(server)
            if server not in self.failures and (listed is None or not listed.present):
                lt = ZERO_TIMESTAMP if listed is None else listed.lt
                gone[lt] = gone.get(lt, 0) | 1 << server
        last = max([lt for lt, mask in gone.items() if self._quorums.exceeds_malevolent(mask)], default=ZERO_TIMESTAMP)
        return [server for server, listed in sorted(listings.items()) if listed.present and listed.lt > last]

    async def listings(self, obj: int) -> dict[int, Listed]:
        """Return what each replica that answers says of one object now."""
        found: dict[int, Listed] = {}

        async def look(server: int) -> None:
            reply = await _answer(self._replicas, server, Roll(obj - 1, 1))
            if isinstance(reply, str):
                self.failures.setdefault(server, reply)
                return
            for listed in reply.listed:
                if listed.obj == obj:
                    found[server] = listed

        async with trio.open_nursery() as nursery:
            for server in self.answering:
                nursery.start_soon(look, server)
        return found


class Listing(NamedTuple):
    """A listing has the ids of the namespace that replicas list."""

    present: Sequence[int]
    absent: Sequence[int]
    """More replicas list these without state than can lie."""
    missed: Sequence[int]
    """These are absent too, but no quorum lists them so."""


async def list_namespace(replicas: Replicas, quorums: QuorumSystem, on_progress: Callable[[str], None]) -> Listing:
    """Take a census for its ids alone.  Raises LocalError when too few replicas answer."""
    present, absent, missed = array("Q"), array("Q"), array("Q")

    def note(obj: int, is_at_quorum: bool) -> None:
        absent.append(obj)
        if not is_at_quorum:
            missed.append(obj)

    census = Census(replicas, quorums, on_progress)
    census.on_absent = note
    await census.take(present.extend)
    return Listing(present, absent, missed)
