"""The startup handshake, in which a replica asks its peers whether it has lost data before it serves any client.

A server that forgets what it has accepted is in effect Byzantine, and b does not allow for it.  It cannot find that out
alone: an empty disk looks like a new server, and a restored backup looks like a restart.  So its peers remember two
numbers for it (:mod:`incarnation_numbering`):

- The *incarnation* rises when the server has lost data.  All its earlier replies then stop counting
  (:mod:`incarnation_tracking`), and it fetches its objects again (:mod:`replica_rebuild`).
- The *start* rises when its process starts, and every few seconds while it accepts records.  A copy of the disk keeps
  the number of its time, so peers that know a later one expose the copy.

    stage         serves             ends when                                        next
    ASKING        nothing            a quorum knows of no start that the disk lacks   ANNOUNCING
                                     or data is lost, and a quorum of peers is whole  ANNOUNCING, in a new incarnation
    ANNOUNCING    nothing            a quorum has acknowledged the start              WHOLE, or REBUILDING
                                     or b+1 peers know of a later start               ASKING
    REBUILDING    rebuilt objects    no object is missing                             WHOLE
    WHOLE         everything         it finds damaged objects (``Startup.repair``)    ANNOUNCING, in a new incarnation

An old copy is not rebuilt in place.  ``Outdated`` is raised, and the server sets it aside and starts again empty.

A new incarnation cannot be undone.  The peers then refuse the server's real disk, which may only have been unmounted.
That explains the cautious rules in the first stage:

- It takes b+1 peers to declare data lost.  If one sufficed, a liar could make every server discard its disk.
- The server first waits until a quorum of *other* servers is whole.  If all servers booted without their disks and went
  ahead, no data would be left to rebuild from.  By waiting, they can all continue once the disks are back.
- A server with data ignores the consent of peers without data, since an empty disk remembers no start.

A damaged object needs a new incarnation too, although the other objects stay.  The server may have accepted a record
that its peers have yet to get, so a plain copy from them could make it contradict a reply that is still on its way.

Nothing here blocks.  Replies and timer ticks drive the work.  :mod:`startup_state` has the stored form, and
docs/internals/lost-data.md has the arguments for safety and progress.
"""

import math
from collections.abc import Callable, Collection
from enum import IntEnum
from typing import Final

from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.messages import HistoryReply, StartupQuery, StartupReply, StatusQuery, StatusReply
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of
from qunfs.protocol.model.read_leases import HONOURED_S
from qunfs.protocol.replica.incarnation_numbering import (
    INCARNATION_STEP,
    MARK_BITS,
    UNKNOWN,
    Incarnation,
    count_of,
    incarnation_after,
    is_distinct,
    is_of_now,
    start_after,
)
from qunfs.protocol.replica.incarnation_tracking import IncarnationTracker
from qunfs.protocol.replica.namespace_loss import inherit_mark, reported_mark
from qunfs.protocol.replica.peer_requests import PeerRequest
from qunfs.protocol.replica.replica_rebuild import WHOLE, Rebuild
from qunfs.protocol.replica.startup_state import (
    CORRECTED,
    HAS_PAST,
    STARTS,
    is_unused,
    mark_was_whole,
    owner_of,
    parse_starts,
    read_progress,
    read_since_empty,
    was_whole,
    write_progress,
    write_since_empty,
    write_starts,
)
from qunfs.protocol.store.interface import StoreView

_REPAIRS_AT_ONCE: Final = 3
"""Number of steps by which repairs may take incarnation numbers ahead of the clock."""
_STARTS_KEPT: Final = 4
"""Number of this server's recent start numbers to persist.

Peers use these numbers to detect an old copy of the data.  A few suffice, since a new one is taken only after b+1 peers
have acknowledged the last.
"""
_AHEAD_MAX: Final = 1 << 5
"""Limit on how far a peer's claimed start count may exceed the local one, so that it cannot exhaust the numbers."""
_OLDER: Final = "the data is an older copy: the other servers know of a later start of this server"
_WHOLE_FOR_S: Final = 3.0
"""Time for which a peer's status counts."""
_LATE_S: Final = 2.0
"""Interval at which a new incarnation is announced again to the remaining peers once a quorum knows of it."""


class Stage(IntEnum):
    """The stage that a replica has reached in starting up."""

    ASKING = 0
    """The replica is asking its peers what they know of it."""
    ANNOUNCING = 1
    """The replica is announcing its incarnation and start to its peers."""
    REBUILDING = 2
    """The replica is rebuilding its data from its peers."""
    WHOLE = 3
    """The replica has all its data and serves normally."""


_STAGE_NAMES: Final = ("asking", "announcing", "learning", "whole")
"""The name of each stage in a status reply."""


class Outdated(StorageError):
    """The stored data is an older copy: the peers know of a later start number of this server."""


class Startup:
    """One replica's startup handshake, rebuild and start announcements.

    The replica drains ``outgoing`` after every call.
    """

    def __init__(
        self,
        server: int,
        quorums: QuorumSystem,
        store: StoreView,
        incarnations: IncarnationTracker,
        fetch: Callable[[int, LogicalTimestamp, int, float], bool],
        has_run: bool = False,
        on_loss: Callable[[], None] | None = None,
    ) -> None:
        """Load the persisted startup state.  Raises StorageError if the data is another server's.

        ``fetch`` is passed to :class:`Rebuild`.  ``has_run`` means that this server is known not to be new.
        ``on_loss`` is called before it begins a new incarnation.
        """
        if (owner := owner_of(store.note)) not in (None, server):
            raise StorageError(f"the data is that of server {owner}, not of server {server}")
        self._has_run = has_run
        self._on_loss = on_loss
        self._server = server
        self._quorums = quorums
        self._store = store
        self._incarnations = incarnations
        self._others = [s for s in range(quorums.n) if s != server]
        self.stage = Stage.ASKING
        self._incarnation, rebuilt_to, unsettled, rebuilt = read_progress(store) or (UNKNOWN, WHOLE, [], 0)
        _, self._has_served, self._starts = parse_starts(store.note(STARTS), self._incarnation.start)
        self._now = 0.0
        """The monotonic time of the latest event."""
        self.resumed_at = -math.inf
        """When this process began to serve, unless it is the server's very first."""
        self._serving_since = 0.0
        """When a quorum last let this process serve, which it needs after its start and in each new incarnation."""
        self.is_unnoted = False
        """True while a quorum has not acknowledged this server's latest start number, which dates its data."""
        self._is_overdue = False
        """True if ``is_unnoted`` was set at the last :meth:`announce_start` and has been ever since."""
        self._is_ahead = False
        """True if any record was accepted since this server last incremented its start number."""
        self.rebuild = Rebuild(quorums, store, fetch, rebuilt_to, unsettled, rebuilt)
        self._was_whole = was_whole(store)
        self._since_empty = read_since_empty(store)
        self._has_corrected = store.note(CORRECTED) != b""
        self._knows_leases = False
        """True if this process has served before, so that it has already allowed for its predecessor's read leases."""
        self._is_empty = is_unused(store)
        self._hosts = 0
        """Bit mask of the peers that have confirmed this incarnation, and so disregard the earlier ones."""
        self._peer_request = PeerRequest()
        self._replies: dict[int, StartupReply] = {}
        """Map from peer to its latest reply to the current StartupQuery."""
        self.lacks_data = ""
        """The state of the disk, "empty" or "older", while the server waits for peers that can rebuild it."""
        self._status_request = PeerRequest()
        self._statuses: dict[int, tuple[float, StatusReply]] = {}
        """Map from peer to the time of its latest status, and that status."""
        self.outgoing: list[tuple[int, bytes]] = []

    # ---- state queries for the replica

    def knows(self, obj: int) -> bool:
        """Return whether the replica may serve an object: the handshake is done and the object needs no rebuilding."""
        if self.stage is Stage.REBUILDING:
            return self.rebuild.knows(obj)
        return self.stage is Stage.WHOLE

    def lacking(self, among: tuple[int, ...] = ()) -> Collection[int] | None:
        """Return the objects in ``among`` (default: all) that are not rebuilt yet, or None if that is not known."""
        # A server that waits for whole peers admits to lacking any object.  A peer with damage needs a quorum of such
        # reports and histories to repair it, and would otherwise wait for this server in turn.
        if self.lacks_data and among:
            return among
        return self.rebuild.lacking(among) if self.stage is Stage.REBUILDING else None

    def is_repairing(self) -> bool:
        """Return whether the replica serves, and lacks only objects that were damaged."""
        return self.stage is Stage.REBUILDING and self._was_whole

    def is_overdue(self) -> bool:
        """Return whether a quorum has failed to acknowledge this server's latest start number in time.

        The replica keeps serving, but an older copy of its data could go undetected.
        """
        return self._is_overdue

    def want(self, obj: int) -> None:
        """Rebuild an object ahead of the others, because a request needs it."""
        if self.stage is Stage.REBUILDING:
            self.rebuild.want(obj)

    def progress(self) -> dict[str, str | int | float]:
        """Return the stage and rebuild progress for the status report."""
        rebuild = self.rebuild.progress() if self.stage is Stage.REBUILDING else {}
        lack = {"lacks_data": self.lacks_data} if self.lacks_data else {}
        if self._was_whole:
            objects = {*self.rebuild.unsettled, *self._store.damaged_objects()}
            rebuild["damaged_objects"] = len(objects) + len(self._store.lost_ranges())
        if self.is_repairing():  # Without a stage, the status shows a server that serves.
            return rebuild
        return {"stage": _STAGE_NAMES[self.stage], **rebuild, **lack}

    def report_since_empty(self) -> dict[str, int]:
        """Return the status fields that tell a rebuild, which replaces all data, from a repair."""
        number, repairs = self._since_empty or (self._incarnation.number, 0)
        repairs = max(repairs, int(self._was_whole or self._has_corrected))
        return {"empty_in_incarnation": number, "repairs_since_empty": repairs}

    # ---- events

    def tick(self, now: float, wall_ns: int) -> None:
        """Resend requests to the peers that have not replied, and advance to the next stage if possible."""
        self._now = now
        if self.stage is Stage.ASKING:
            # Keep asking even the peers that have replied, because they may get other disks.
            self._ask(StartupQuery(*self._incarnation, settled=False), 0, now)
            self._check_for_loss(wall_ns)
        if self.stage is Stage.ANNOUNCING:
            if self._is_incarnation_rejected(wall_ns):
                self._begin_incarnation(wall_ns)
            self._ask(StartupQuery(*self._incarnation, settled=True), self._acknowledgers(), now)
            self._finish_announcing()
        if self.stage is Stage.REBUILDING:
            self._advance_rebuild(now)
        if self.stage is Stage.WHOLE and self.is_unnoted:
            self._ask(StartupQuery(*self._incarnation, settled=True), self._acknowledgers(), now)

    def _ask(self, question: StartupQuery, skipped: int, now: float) -> None:
        """Send a question to the peers outside the bit mask ``skipped``, unless they were asked just now."""
        self.outgoing += self._peer_request.ask(question, [s for s in self._others if not skipped >> s & 1], now)

    def on_reply(
        self, server: int, number: int, reply: StartupReply | HistoryReply | StatusReply, now: float, wall_ns: int
    ) -> None:
        """Handle a peer's reply to a startup or rebuild request."""
        if isinstance(reply, HistoryReply):
            self.rebuild.on_reply(server, number, reply, now)
        elif isinstance(reply, StatusReply):
            if self._status_request.expects(server, number):
                self._statuses[server] = (now, reply)
        elif self._peer_request.expects(server, number):
            self._replies[server] = reply
            self._record_incarnations(server, reply, now, wall_ns)
            has_confirmed = _reported_incarnation(self._server, reply).number >= self._incarnation.number
            if self.stage is not Stage.ASKING and has_confirmed:
                self._hosts |= 1 << server
            if self.stage is Stage.ANNOUNCING:
                self._require_latest_start()
        self._count_acknowledgments()
        self.tick(now, wall_ns)

    def fetched(self, obj: int, version: LogicalTimestamp, now: float, wall_ns: int) -> None:
        """Handle the end of a fetch, successful or not, that :class:`Rebuild` requested."""
        self.rebuild.fetched(obj, version)
        self.tick(now, wall_ns)

    def renewed(self, server: int) -> None:
        """Handle a newly confirmed incarnation of ``server``.  For a peer, discard its earlier replies.

        For this server, it is an incarnation that it began and abandoned before serving, and that enough peers have now
        heard of.  The server continues under that number once a quorum knows of it.  This is needed because a server
        that loses its disk must be told of every incarnation in which it may have replied.
        """
        if server == self._server:
            if self.stage is not Stage.ASKING and self._incarnations.numbers()[server] > self._incarnation.number:
                self._announce(self._incarnation.number)
            return
        self._hosts &= ~(1 << server)
        self._replies.pop(server, None)
        self._peer_request.forget(server)
        self.rebuild.forget(server)
        self._count_acknowledgments()

    def _is_incarnation_rejected(self, wall_ns: int) -> bool:
        """Return whether the peers will never accept this incarnation, so that a new one must be begun.

        That happens if its number is not recent, because the clock was wrong or no peer was up when it began.
        """
        number = self._incarnation.number
        # The margin is small, because the peers' clocks may be ahead by the maximum allowed skew.
        has_just_begun = abs(wall_ns // 1000 - number) <= 2 * INCARNATION_STEP
        if number == 0 or self._quorums.exceeds_malevolent(self._hosts) or has_just_begun:
            return False
        known = max(self._latest_known(self._server).number, self._incarnations.numbers()[self._server])
        # The incarnation is being confirmed, or will be accepted.
        if known >= number or incarnation_after(known, wall_ns) == number:
            return False
        return self._quorums.contains_quorum(mask_of([self._server, *self._replies]))

    # ---- handshake

    def _record_incarnations(self, server: int, reply: StartupReply, now: float, wall_ns: int) -> None:
        """Record the incarnations in a reply: the sender's own, and any that b+1 peers have confirmed."""
        for other, incarnation in enumerate(reply.incarnations[: self._quorums.n]):
            if other == server:
                self._incarnations.hear_from(other, Incarnation(*incarnation), now, wall_ns)
            # An empty server must not look as if it had data, so it takes over no start of its own.
            if other != self._server or not self._is_empty:
                self._incarnations.note(other, self._latest_known(other))

    def _check_for_loss(self, wall_ns: int) -> None:
        """Decide whether to continue, start fresh, rebuild or keep waiting.

        Raises Outdated if the data is an old copy, and the peers can rebuild it.
        """
        exceeds = self._quorums.exceeds_malevolent
        # A peer objects if it knows of a start that this disk lacks.
        objectors = mask_of([s for s in self._replies if self._shows_data_outdated(self._reported_by(s))])
        # In a cluster that is older than the tracking of starts, silence about this server does not show it to be new.
        is_older = exceeds(mask_of([s for s, reply in self._replies.items() if reply.is_older]))
        is_lost = self._is_empty and (self._has_run or is_older or self._succeeds_another())
        if is_lost or exceeds(objectors):
            self.lacks_data = "empty" if self._is_empty else "older"
            self.outgoing += self._status_request.ask(StatusQuery(), self._others, self._now)
            may_proceed = self._can_be_rebuilt()
        else:
            self.lacks_data = ""
            may_proceed = self._may_continue(objectors)
        if not may_proceed:
            return
        if is_older or (self._incarnation == UNKNOWN and not self._is_empty):
            self._incarnations.note_younger()
        if not self.lacks_data:
            self._announce(self._incarnation.number)
        elif self._is_empty:
            self._recover_from_loss(wall_ns)
        else:
            raise Outdated(_OLDER)

    def _may_continue(self, objectors: int) -> bool:
        """Return whether a quorum knows of no start that the data lacks.  Peers without data cannot know of one."""
        witnesses = [s for s, reply in self._replies.items() if self._is_empty or _has_data(s, reply)]
        return self._quorums.contains_quorum(mask_of([self._server, *witnesses]) & ~objectors)

    def _can_be_rebuilt(self) -> bool:
        """Return whether a quorum of peers has replied and is whole.

        A successor, whose store replaces an earlier one on purpose, has no disk to wait for.  So it need not wait for
        the peers to repair their damaged objects either.
        """
        is_successor = self._is_empty and self._store.note(HAS_PAST) != b""
        whole = self._reporting(_is_serving if is_successor else _is_whole)
        return self._quorums.contains_quorum(whole & mask_of(list(self._replies)))

    def _reporting(self, test: Callable[[StatusReply], bool]) -> int:
        """Return the bit mask of the peers whose status is recent and passes a test."""
        return mask_of(
            [s for s, (at, reply) in self._statuses.items() if at + _WHOLE_FOR_S > self._now and test(reply)]
        )

    def _require_latest_start(self) -> None:
        """Ask anew if b+1 peers, perhaps too slow for the first round, know that this server has newer data."""
        number = self._incarnation.number
        count = count_of(self._incarnation.start)
        later = [
            s
            for s in self._replies
            if self._reported_by(s).number == number and count_of(self._reported_by(s).start) > count
        ]
        if self._quorums.exceeds_malevolent(mask_of(later)):
            self.stage = Stage.ASKING

    def _succeeds_another(self) -> bool:
        """Return whether this store replaces an earlier one and b+1 peers hold objects.

        In a new cluster nothing is established yet, and servers that tried to rebuild would wait for each other.
        """
        holders = mask_of([server for server, reply in self._replies.items() if reply.has_objects])
        return self._store.note(HAS_PAST) != b"" and self._quorums.exceeds_malevolent(holders)

    def _recover_from_loss(self, wall_ns: int) -> None:
        """Begin a new incarnation and a full rebuild, because the disk is empty although this server has run before."""
        if self._on_loss is not None:
            self._on_loss()
        marks = {server: reported_mark(reply.values) for server, (_, reply) in self._statuses.items()}
        inherit_mark(self._store, self._quorums, marks)
        self.rebuild.rebuilt_to = 0
        self._begin_incarnation(wall_ns)

    def _reported_by(self, peer: int) -> Incarnation:
        """Return this server's incarnation and start as reported by a peer."""
        return _reported_incarnation(self._server, self._replies[peer])

    def _shows_data_outdated(self, known: Incarnation) -> bool:
        """Return whether a peer's record of this server's incarnation and start number shows the data to be outdated.

        It does if it is later than the local one, or is a recent start number that this copy of the data never used.
        """
        if known.number != self._incarnation.number:
            return known.number > self._incarnation.number
        is_later = known.start > self._incarnation.start
        is_recent = known.start > self._starts[0]
        is_of_another_copy = is_recent and is_distinct(known.start) and known.start not in self._starts
        return is_later or is_of_another_copy

    def _latest_known(self, server: int) -> Incarnation:
        """Return a server's latest incarnation and start that b+1 peers know of."""
        known = {peer: _reported_incarnation(server, reply) for peer, reply in self._replies.items()}
        peer = completing(self._quorums.exceeds_malevolent, sorted(known, key=lambda s: known[s], reverse=True))
        if peer is None:
            return UNKNOWN
        latest = known[peer]
        if self._quorums.exceeds_malevolent(mask_of([s for s, incarnation in known.items() if incarnation == latest])):
            return latest
        # Keep only the start number's count.  Its lower half, a tag, may come from a Byzantine peer.
        return Incarnation(latest.number, count_of(latest.start) << MARK_BITS)

    def _begin_incarnation(self, wall_ns: int) -> None:
        """Begin an incarnation later than any that is known for this server."""
        known = max(self._latest_known(self._server).number, self._incarnations.numbers()[self._server])
        self._announce(incarnation_after(known, wall_ns))

    def _announce(self, number: int) -> None:
        """Enter the ANNOUNCING stage, in which the replica serves no one until a quorum acknowledges its start."""
        confirmed = self._incarnations.numbers()[self._server]
        if confirmed > number and not self._is_empty:  # Another disk began that incarnation.
            self._record_kept_data(repairs=0)
        self._is_empty = False
        self.lacks_data = ""
        self.stage = Stage.ANNOUNCING
        number = max(number, confirmed)
        # A start in which it has not served is reused, so that a loop of crashes does not run up the count.
        if self._has_served or number != self._incarnation.number or self._incarnation == UNKNOWN:
            self._start_in(number)
            self._has_served = False
        self._request_acknowledgments()

    def _start_in(self, number: int) -> None:
        """Choose this server's next start number, above both the local count and the counts that peers report.

        The peers' counts may come from another copy of this server's disk.
        """
        if number != self._incarnation.number:
            self._starts = []
            self._hosts = 0
        latest = max(self._starts, default=0)
        reported = [known.start for known in map(self._reported_by, self._replies) if known.number == number]
        reported = [start for start in reported if count_of(start) < count_of(latest) + _AHEAD_MAX]
        if self._incarnation == UNKNOWN and number == 0:
            reported = []  # A first start must not outdate a real disk that is only missing.
        start = start_after(max([latest, *reported]), self._now)
        self._starts = [*self._starts, start][-_STARTS_KEPT:]
        self._incarnation = Incarnation(number, start)

    def _request_acknowledgments(self) -> None:
        """Persist the current incarnation and start, and begin collecting the peers' acknowledgments."""
        self._persist()
        self._peer_request.begin_anew()
        self._replies.clear()
        self._incarnations.hear(self._server, self._incarnation)
        self._count_acknowledgments()

    def _acknowledgers(self) -> int:
        """Return the bit mask of the peers that have recorded this server's start number, or a later incarnation."""
        number = self._incarnation.number
        return mask_of(
            [
                s
                for s in self._replies
                if self._reported_by(s) == self._incarnation or self._reported_by(s).number > number
            ]
        )

    def _count_acknowledgments(self) -> None:
        """Update ``is_unnoted`` from the replies so far."""
        self.is_unnoted = not self._quorums.contains_quorum(self._acknowledgers() | 1 << self._server)
        self._is_overdue = self._is_overdue and self.is_unnoted

    def _finish_announcing(self) -> None:
        """Leave the ANNOUNCING stage once a quorum has acknowledged this server's incarnation and start.

        Before a rebuild, a quorum of peers alone must also know the incarnation, though not necessarily the start.
        They are the servers that will supply the histories.  A repair does not keep the sound objects waiting for them.
        """
        has_rebuilt = self.rebuild.rebuilt_to == WHOLE
        needs_hosts = not has_rebuilt and not self._was_whole
        if self.is_unnoted or (needs_hosts and not self._quorums.contains_quorum(self._hosts)):
            return
        self.stage = Stage.WHOLE if has_rebuilt else Stage.REBUILDING
        self._serving_since = self._now
        has_predecessor = self._incarnation.number != 0 or count_of(self._incarnation.start) > 1
        if has_predecessor and not self._knows_leases:  # An earlier process may have granted read leases.
            self.resumed_at = self._now
        self._has_served = True
        self._persist()

    # ---- while serving

    def announce_start(self, has_accepted: bool, now: float) -> None:
        """Announce a new start number if anything was accepted since the last, so that peers can detect older data.

        A server that cannot reach a quorum keeps serving.  Otherwise a broken link would count as a fault of this
        server.
        """
        self._now = now
        if self.stage < Stage.REBUILDING:
            return
        self._is_ahead = self._is_ahead or has_accepted
        self._is_overdue = self.is_unnoted
        # The next start waits for b+1 acknowledgments of the last.  With none, an isolated disk's count could overtake
        # that of the disk in use.  With a quorum, copies made while a link and a server are down would go unnoticed.
        if self._is_ahead and self._quorums.exceeds_malevolent(self._acknowledgers()):
            self._is_ahead = False
            self._start_in(self._incarnation.number)
            self._request_acknowledgments()
        if self.is_unnoted:
            self._ask(StartupQuery(*self._incarnation, settled=True), self._acknowledgers(), now)

    def repair(self, now: float, wall_ns: int) -> bool:
        """Give up newly damaged objects, to rebuild them in a new incarnation.  Return whether that has begun."""
        damaged = self._store.damaged_objects()
        self._now = now
        number = incarnation_after(self._incarnation.number, wall_ns)
        if self.rebuild.has_given_up_all() or not self._may_repair(wall_ns):
            return False
        self.outgoing += self._status_request.ask(StatusQuery(), self._others, now)
        # Peers ignore a number that is far from their clocks, except for one step at a time.
        is_next = number == self._incarnation.number + INCARNATION_STEP and self._has_served_a_step()
        willing = self._reporting(lambda reply: is_next or _would_confirm(reply, number))
        if not self._quorums.contains_quorum(willing | 1 << self._server):
            return False  # It would serve nothing while it announces an incarnation that the peers ignore.
        self._record_kept_data(repairs=1)
        if self.stage is Stage.WHOLE:
            self._was_whole = True
            mark_was_whole(self._store)
        self._knows_leases = True
        self.rebuild.restart_with(damaged)
        self._announce(number)
        self._store.rest(())  # Make the incarnation and the list of objects durable, in one transaction.
        return True

    def _may_repair(self, wall_ns: int) -> bool:
        """Return whether a repair may begin.  Its rate is limited, since each makes all clients resend their requests.

        The peers alone must be able to form a quorum, which they cannot if t is 0.
        """
        is_within_burst = self._incarnation.number <= wall_ns // 1000 + _REPAIRS_AT_ONCE * INCARNATION_STEP
        is_due = is_within_burst or self._has_served_a_step()
        is_ready = self.stage >= Stage.REBUILDING and self.rebuild.has_scanned()
        return is_due and is_ready and self._quorums.contains_quorum(mask_of(self._others))

    def _has_served_a_step(self) -> bool:
        """Return whether the peers would accept the next incarnation number, whatever their clocks show."""
        return self._now >= self._serving_since + INCARNATION_STEP / 1e6

    def _record_kept_data(self, repairs: int) -> None:
        """Record that the next incarnation does not begin empty, and add to the count of repairs."""
        number, before = self.report_since_empty().values()
        self._since_empty = number, before + repairs
        write_since_empty(self._store, number, before + repairs)

    def _are_leases_over(self, now: float) -> bool:
        """Return whether the predecessor's read leases have expired.  A rebuilt version could complete a quorum."""
        return now >= self.resumed_at + HONOURED_S

    def _advance_rebuild(self, now: float) -> None:
        """Keep announcing the incarnation to the remaining peers, and let the rebuild take its next steps."""
        late = [server for server in self._others if not self._hosts >> server & 1]
        self.outgoing += self._peer_request.ask(StartupQuery(*self._incarnation, settled=True), late, now, _LATE_S)
        if self._are_leases_over(now):
            self.rebuild.go_on(self._hosts, now)
        if self.rebuild.rebuilt_to == WHOLE:
            self.stage = Stage.WHOLE
        if self.rebuild.should_persist():
            self._persist()
        self.outgoing += self.rebuild.outgoing
        self.rebuild.outgoing.clear()

    def _persist(self) -> None:
        """Persist the incarnation, the rebuild progress and the recent starts."""
        rebuild = self.rebuild
        write_progress(self._store, self._incarnation, rebuild.rebuilt_to, rebuild.unsettled, rebuild.rebuilt)
        rebuild.mark_persisted()
        write_starts(self._store, self._server, self._has_served, self._starts)


def _has_data(server: int, reply: StartupReply) -> bool:
    """Return whether a peer's reply shows that it has started with its present disk."""
    return reply.has_objects or _reported_incarnation(server, reply).start > 0


def _would_confirm(reply: StatusReply, number: int) -> bool:
    """Return whether an incarnation's number fits the clock in a peer's status."""
    wall_ns = reply.values.get("wall_ns")
    return isinstance(wall_ns, int) and is_of_now(number, wall_ns)


def _is_whole(reply: StatusReply) -> bool:
    """Return whether a peer's status shows that it serves all objects."""
    return _is_serving(reply) and not reply.values.get("damaged_objects")


def _is_serving(reply: StatusReply) -> bool:
    """Return whether a peer's status shows that it serves, and is not rebuilding a lost disk."""
    return "stage" not in reply.values


def _reported_incarnation(server: int, reply: StartupReply) -> Incarnation:
    """Return the incarnation and start of ``server`` in a peer's reply."""
    if server >= len(reply.incarnations):
        return UNKNOWN
    return Incarnation(*reply.incarnations[server])
