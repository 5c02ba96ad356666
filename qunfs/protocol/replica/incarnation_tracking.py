"""Track each server's incarnation.  A server begins a new incarnation when it loses its data.

Its replies from earlier incarnations then no longer count.  The MAC of a history covers all incarnation numbers that
its issuer has confirmed (:mod:`authenticator`).  So a history that a server has since forgotten cannot be combined with
histories issued after the loss became known.

Either all correct servers confirm an incarnation or none does.  Otherwise a Byzantine server could announce one to a
single peer, and clients, which need b+1 reports to believe it, would stop listening to that peer.  So incarnations
spread in two steps, as in Bracha's reliable broadcast:

1. A server has *heard* of an incarnation once its owner or b+1 servers report it.  It then tells its peers.
2. A server *confirms* the incarnation once a repairable set, not counting the owner, has heard of it.
"""

import operator
import struct
from collections.abc import Sequence
from typing import Final

from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import IncarnationsReply
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP, UNKNOWN, Incarnation, count_of, is_of_now
from qunfs.protocol.store.interface import StoreView

_INCARNATION: Final = struct.Struct(">QQ")
WANTS_REPLY: Final = 1
"""Message number of an IncarnationsReply that asks the receiver to send back the incarnations it has heard of."""
_YOUNGER: Final = b"lives are younger"
"""Key of the note that stores ``IncarnationTracker.are_younger``."""
_RESEND_S: Final = 1.0


class IncarnationTracker:
    """One server's knowledge of every server's incarnation.  The replica drains ``outgoing`` after every call."""

    def __init__(self, server: int, quorums: QuorumSystem, store: StoreView, authenticator: Authenticator) -> None:
        self._server = server
        self._quorums = quorums
        self._store = store
        self._authenticator = authenticator
        self.are_younger: bool = store.note(_YOUNGER) != b""
        """True if some of the cluster's data predates the tracking of incarnations."""
        self.are_new = False
        """True if an incarnation has been confirmed that the MACs do not cover yet."""
        self.renewed: list[int] = []
        """Servers with a newly confirmed incarnation.  The replica empties this list."""
        self._known = [read_note(store, note_name(other)) for other in range(quorums.n)]
        """Each server's latest confirmed incarnation and start."""
        self._heard = [read_note(store, _heard_note_name(other)) for other in range(quorums.n)]
        """Each server's latest incarnation as reported by itself or by b+1 peers.  Never older than ``_known``."""
        self._reports: dict[int, tuple[int, ...]] = {}
        """Map from peer to the incarnation numbers that it reports having heard of."""
        self.must_broadcast = any(incarnation.number for incarnation in self._heard)
        """True while some peer may not have heard of all incarnations."""
        self._resend_at = 0.0
        self._skewed_heard_at: dict[int, float] = {}
        """Map from server to the last time an incarnation number far from the current time was allowed for it.

        Such a number means that the peers have known the incarnation for long, or that a clock was wrong.
        """
        self._wall_ns = 0
        self.outgoing: list[tuple[int, bytes]] = []
        authenticator.set_incarnations(self.numbers())

    def note_younger(self) -> None:
        """Record that some data predates incarnation tracking.

        In that case, even a server that its peers have never heard of may have lost data.
        """
        self.are_younger = True
        self._store.set_note(_YOUNGER, b"1")

    def note(self, server: int, incarnation: Incarnation) -> None:
        """Confirm an incarnation that enough servers have heard of, or record a later start in it."""
        if incarnation > self._known[server]:
            self._confirm(server, incarnation)

    def _confirm(self, server: int, incarnation: Incarnation) -> None:
        """Persist a server's confirmed incarnation and start number, and broadcast the incarnation if it is new."""
        before = self._known[server]
        self._known[server] = incarnation
        self._store.set_note(
            note_name(server), _INCARNATION.pack(*incarnation), can_wait=_can_wait(before, incarnation)
        )
        if incarnation.number > before.number:
            self.are_new = True
            self.forget(server)
            self.renewed.append(server)
            if self._hear(server, incarnation):
                self._broadcast()

    def hear(self, server: int, incarnation: Incarnation) -> None:
        """Handle an incarnation and start reported by the server itself or by b+1 servers."""
        known = self._known[server]
        has_same_count = incarnation.number == known.number and count_of(incarnation.start) == count_of(known.start)
        if has_same_count and incarnation != known:
            # Same start count but a different tag: the server is now on another copy of its disk.
            self._confirm(server, incarnation)
        elif incarnation.number <= known.number:
            self.note(server, incarnation)
        elif self._hear(server, incarnation):
            self._broadcast()
            self._settle(server)

    def _hear(self, server: int, incarnation: Incarnation) -> bool:
        """Record a reported incarnation and start, and return whether the incarnation is new to this server."""
        before = self._heard[server]
        if incarnation > before:
            self._heard[server] = incarnation
            self._store.set_note(
                _heard_note_name(server), _INCARNATION.pack(*incarnation), can_wait=incarnation.number == before.number
            )
        return incarnation.number > before.number

    def hear_from(self, server: int, incarnation: Incarnation, now: float, wall_ns: int) -> None:
        """Handle a peer's report of its own incarnation.  Ignore a number that no correct server would report yet."""
        self._wall_ns = wall_ns
        if incarnation.number > self._heard[server].number and not is_of_now(incarnation.number, wall_ns):
            # A server whose number is in the future, because clocks were set back, can only go one step further.
            increase = incarnation.number - self._known[server].number
            is_next = 0 < increase <= INCARNATION_STEP and incarnation.number % INCARNATION_STEP == 0
            if not is_next or not self._may_hear(server, incarnation.number, now):
                return
        self.hear(server, incarnation)

    def _may_hear(self, server: int, number: int, now: float) -> bool:
        """Return whether to allow an incarnation number.

        A number close to the current time is always allowed, and any other once every ten seconds per server.
        """
        if is_of_now(number, self._wall_ns):
            return True
        if now < self._skewed_heard_at.get(server, -INCARNATION_STEP) + INCARNATION_STEP * 1e-6:
            return False
        self._skewed_heard_at[server] = now
        return True

    def _may_hear_of(self, server: int, number: int, now: float) -> bool:
        """Like :meth:`_may_hear`, but for a number relayed by a correct server, so allow for its clock skew too."""
        if not is_of_now(number, self._wall_ns, clocks=2):
            return self._may_hear(server, number, now)
        if not is_of_now(number, self._wall_ns):
            self._skewed_heard_at[server] = now
        return True

    # ---- broadcast

    def tick(self, now: float) -> None:
        """Resend the incarnation numbers, once a second, to the peers that may not have heard of them."""
        if now >= self._resend_at:
            self._resend_at = now + _RESEND_S
            unaware = self._unaware()
            self.must_broadcast = unaware != []
            self._send(unaware)

    def on_report(self, peer: int, wants_reply: bool, numbers: tuple[int, ...], now: float, wall_ns: int) -> None:
        """Handle a peer's report of the incarnations that it has heard of.

        Raises MalformedMessage unless the report has one number per server.
        """
        if len(numbers) != self._quorums.n:
            raise MalformedMessage("wrong number of incarnations")
        self._reports[peer] = numbers
        self._wall_ns = wall_ns
        if wants_reply:
            self._send([peer], wants_reply=False)
        for server, number in enumerate(numbers):
            if number > self._heard[server].number:
                for latest in sorted({report[server] for report in self._reports.values()}, reverse=True):
                    if latest <= self._heard[server].number:
                        break
                    is_credible = self._quorums.exceeds_malevolent(self._who_heard(server, latest))
                    if is_credible and self._may_hear_of(server, latest, now):
                        self.hear(server, Incarnation(latest, 0))
            if number > self._known[server].number:
                self._settle(server)
        self.must_broadcast = self._unaware() != []

    def _reported_incarnations(self, server: int) -> list[int]:
        """Return the incarnation numbers of a server that peers have reported and that are eligible for confirmation.

        Once some servers have heard of a high number, a Byzantine peer could get every lower number confirmed, one at a
        time.  So a number is eligible only if it is close to the current time, which few are, or if b+1 peers report
        exactly that number.
        """
        reporters: dict[int, int] = {}
        for peer, report in self._reports.items():
            reporters[report[server]] = reporters.get(report[server], 0) | 1 << peer
        exceeds = self._quorums.exceeds_malevolent
        return [number for number, mask in reporters.items() if is_of_now(number, self._wall_ns) or exceeds(mask)]

    def forget(self, server: int) -> None:
        """Discard a peer's reports, because a new process, possibly run by someone else, has taken its place."""
        self._reports.pop(server, None)
        self.must_broadcast = True

    def _broadcast(self) -> None:
        self.must_broadcast = True
        self._send([other for other in range(self._quorums.n) if other != self._server])

    def _send(self, servers: Sequence[int], wants_reply: bool = True) -> None:
        payload = IncarnationsReply(_numbers(self._heard)).pack(WANTS_REPLY if wants_reply else 0)
        self.outgoing += [(server, payload) for server in servers]

    def _unaware(self) -> list[int]:
        """Return the peers that have not yet reported hearing of every incarnation that this server has heard of."""
        heard = _numbers(self._heard)
        nothing = (0,) * self._quorums.n
        others = [other for other in range(self._quorums.n) if other != self._server]
        return [
            other for other in others if any(map(operator.lt, self._reports.get(other, nothing), heard, strict=False))
        ]

    def _who_heard(self, server: int, number: int) -> int:
        """Return the bit mask of the servers that have heard of this incarnation of ``server``, or of a later one."""
        others = [other for other, report in self._reports.items() if report[server] >= number]
        return mask_of([self._server, *others] if self._heard[server].number >= number else others)

    def _settle(self, server: int) -> None:
        """Confirm the latest incarnation of a server that a repairable set of other servers has heard of.

        That set includes b+1 correct servers, so all the others will hear of the incarnation and confirm it too.  The
        owner does not count, because it forgets the incarnation if it gets its old disk back.
        """
        heard = self._heard[server]
        for number in sorted({heard.number, *self._reported_incarnations(server)}, reverse=True):
            if number <= self._known[server].number:
                return
            if self._quorums.contains_repairable(self._who_heard(server, number) & ~(1 << server)):
                # Drop a peer's start number, which may come from its previous incarnation.  The peer will announce its
                # own again.
                is_own = server == self._server and heard.number == number
                self.note(server, heard if is_own else Incarnation(number, 0))
                return

    # ---- confirmed incarnations

    def apply_to_macs(self) -> None:
        """Switch to issuing and verifying MACs with the currently confirmed incarnation numbers."""
        self.are_new = False
        self._authenticator.set_incarnations(self.numbers())

    def all(self) -> tuple[tuple[int, int], ...]:
        """Return the confirmed (incarnation number, start number) of every server."""
        return tuple([(incarnation.number, incarnation.start) for incarnation in self._known])

    def numbers(self) -> tuple[int, ...]:
        """Return the confirmed incarnation number of every server."""
        return _numbers(self._known)


def _can_wait(before: Incarnation, incarnation: Incarnation) -> bool:
    """Return whether persisting this change may be deferred: not for a server's first start or a new incarnation."""
    return incarnation.number <= before.number and before != UNKNOWN


def _numbers(incarnations: Sequence[Incarnation]) -> tuple[int, ...]:
    return tuple([incarnation.number for incarnation in incarnations])


def read_note(store: StoreView, name: bytes) -> Incarnation:
    """Return the incarnation that is stored under ``name``, or UNKNOWN."""
    note = store.note(name)
    if len(note) != _INCARNATION.size:
        return UNKNOWN
    return Incarnation(*_INCARNATION.unpack(note))


def note_name(server: int) -> bytes:
    """Return the name of the note that stores a server's incarnation."""
    return b"life %d" % server


def _heard_note_name(server: int) -> bytes:
    """Return the name of the note that stores the latest incarnation of a server that was heard of."""
    return b"heard of life %d" % server
