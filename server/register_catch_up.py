"""Copy from the other servers the registers that this one lacks.

At every start, a server lists its peers' registers, and stores those that are newer than its own.  That also repairs an
old copy of its files, which is one of the f faults until then.  The server answers clients meanwhile, or no restart
could end while its peers are down.  A record that cannot be verified never replaces another.

The registers count as lost if their files are missing, or if the replica's handshake finds its disk empty or old.  A
new server has lost nothing.  After a loss, the server ignores reads and writes until a listing has ended, and
``status`` shows REGISTERS_MISSING.  It is one of the f faulty servers meanwhile, so n-f-1 peers are enough.

If some peers were left out, it lists again later.  Until then, or until its next start, it stays silent about the
variants for which too few have answered.

Damaged files are set aside, and then count as lost.  But first a listing must show that enough peers have lost nothing.
Otherwise a power cut that damages every server's log would make them all start empty, and agree that nothing was ever
written.  Without such peers the files stay as they are, until the operator accepts the loss.  The server then lists its
peers before it answers, as after any loss.  But its peers may rely on the files that it could keep, or a cluster whose
servers have all accepted a loss would wait for every one of them.

Nobody else has the registers of a variant with f = 0.  So after a loss that was not accepted, the server refuses to say
that one of those was never written.
"""

import logging
import math
from typing import Final

from qunfs.cluster import Cluster
from qunfs.net.connection import Connection
from qunfs.protocol.replica.startup_state import is_unused
from qunfs.protocol.store.versions import VersionStore
from qunfs.registers.listing import Coverage, Listing
from qunfs.registers.messages import parse_page_untrusted
from qunfs.registers.variants import u_dissemination
from qunfs.server.registers import RegisterService

log = logging.getLogger("qunfs.server")

_NOTE: Final = b"registers"
"""Key under which the replica's own database records the state of the registers, whose files are separate.

The state is ``_NONE`` if the server has never stored a register, ``_KEPT`` if it has their files, and ``_LOST`` if some
may be missing.  Without this record, lost files would look like a server without registers.
"""
_NONE: Final = b"none"
_KEPT: Final = b"kept"
_LOST: Final = b"lost"
_ONLY_COPIES_NOTE: Final = b"registers without copies"
"""Key of a note that is ``_LOST`` from a loss of registers until the operator accepts it."""
_AFTER_FAILURE_S: Final = 5.0
_RETRY_FIRST_S: Final = 2.0
_RETRY_MAX_S: Final = 600.0
"""Maximum pause between passes.  It is long because a liar that never lists can make them repeat for ever."""


class RegisterCatchUp:
    """The passes of one replica process over its peers' registers.  It tells ``registers`` what they may answer."""

    def __init__(self, cluster: Cluster, server: int, store: VersionStore, registers: RegisterService) -> None:
        self._others: Final = [other for other in range(cluster.n) if other != server]
        self._usual: Final = u_dissemination(cluster.t)
        self._server: Final = server
        self._store: Final = store
        self._registers: Final = registers
        self._peers: Final[dict[int, list[Connection]]] = {other: [] for other in self._others}
        self._listing: Listing | None = None
        self._is_behind = False
        """True if the running pass has found a record that this server lacked."""
        self._is_unused = True
        self._note = store.note(_NOTE) or _NONE
        self.due = -math.inf
        """The time from which :meth:`step` has work to do."""
        self._retry_s = _RETRY_FIRST_S
        registers.is_whole = False
        registers.lacks_only_copies = store.note(_ONLY_COPIES_NOTE) == _LOST
        registers.on_open = self._note_kept
        if self._note == _NONE and registers.has_files():
            self._set_note(_KEPT)
        self.check_files()

    def status(self, now: float) -> dict[str, str]:
        """Return the status field of a server that lacks registers, or nothing."""
        if self._registers.is_damaged or (self._registers.lacks_only_copies and not self._usual.f):
            return {"lacks_registers": "log damaged"}  # Protocol 18 knows no other words for damage.
        if self._registers.is_failing(now):
            return {"lacks_registers": "failing"}
        if self._is_behind or not self._registers.is_whole:
            return {"lacks_registers": "copying"}
        return {}

    def check_files(self) -> None:
        """Notice if the registers' files are gone or damaged."""
        if self._note == _KEPT and not self._registers.has_files():
            log.warning("the registers of server %d are gone, and are copied from the other servers", self._server)
            self._registers.close()
            self._registers.is_damaged = False
            self._note_loss()
        elif self._registers.is_damaged and self.due == math.inf:
            self.begin_anew()

    def note_lost_disk(self) -> None:
        """Handle the replica's finding that its disk is empty or old.  With t = 0, that is reported for all data."""
        self._note_loss(is_accepted=not self._usual.f)

    def accept_loss(self, now: float) -> None:
        """Give up the writes that the log has lost, or all of them if the database cannot be read either."""
        if self._note == _NONE and not self._registers.lacks_only_copies:
            return
        was_whole = self._note != _LOST
        self._note_loss(is_accepted=True)
        self._store.commit()  # Otherwise the shortened files would pass for whole after a crash.
        self._registers.accept_loss(now)
        self._registers.is_witness = was_whole and not self._registers.is_damaged
        if self._registers.is_damaged:
            self._registers.set_aside(now)

    def _note_loss(self, is_accepted: bool = False) -> None:
        """Record, with the store's next commit, that registers may be missing."""
        self._set_note(_LOST)
        self._store.set_note(_ONLY_COPIES_NOTE, _NONE if is_accepted else _LOST)
        self._registers.lacks_only_copies = not is_accepted
        self._registers.is_witness = False
        self._registers.is_whole = False
        self.begin_anew()

    def begin_anew(self) -> None:
        """Begin another pass at the next step."""
        self._listing = None
        self.due = -math.inf

    def connected(self, connection: Connection) -> None:
        """Handle a new connection to a peer."""
        if connection.peer.index in self._peers:
            self._peers[connection.peer.index].append(connection)
            if self._listing is not None:
                self._listing.set_reachable(connection.peer.index, True)

    def closed(self, connection: Connection) -> None:
        """Forget a connection to a peer."""
        if connection.peer.index in self._peers:
            self._peers[connection.peer.index].remove(connection)

    def receive(self, connection: Connection, payload: bytes) -> None:
        """Record a peer's page for the next step.  Raises MalformedMessage."""
        page = parse_page_untrusted(payload)
        if self._listing is not None:
            self._listing.note(connection.peer.index, page)

    def step(self, now: float, wall_ns: int, lacks_data: bool) -> None:
        """Advance the pass.  ``lacks_data`` means that the replica has found its disk empty or old, and waits."""
        self._is_unused = self._is_unused and is_unused(self._store)
        if self._is_unused or lacks_data:  # Only the replica's handshake tells a new server from a lost disk.
            self._registers.is_whole = False
            self.begin_anew()
            return
        self._registers.is_whole = self._note != _LOST
        if self._listing is None:
            self._store.commit()  # Otherwise a crash could leave a partial copy that passes for whole.
            self._listing = Listing(self._others, self._usual)
        listing = self._listing
        entries = listing.take(now)
        copied = 0 if self._registers.is_damaged else self._registers.adopt(entries, now, wall_ns)
        if copied is None and not self._registers.is_damaged:
            self._listing = None
            self.due = now + _AFTER_FAILURE_S
            return
        self._is_behind = self._is_behind or bool(copied)
        if listing.is_done() and self._registers.is_damaged:
            self._heal(listing.coverage(), now)
        elif listing.is_done():
            self._finish(listing, now)
        for server, payload in listing.requests(now):
            for connection in self._peers[server][:1]:
                connection.send(payload)

    def _heal(self, coverage: Coverage, now: float) -> None:
        """Set damaged files aside if the peers that have lost nothing can replace them."""
        self._listing = None
        if self._usual.f and coverage._replace(heard=coverage.whole).is_enough_for(self._usual):
            self._note_loss()
            self._store.commit()  # Otherwise new, empty files would pass for whole after a crash.
            self._registers.set_aside(now)
        if self._registers.is_damaged:
            self.due = now + _AFTER_FAILURE_S

    def _finish(self, listing: Listing, now: float) -> None:
        """End a pass.  After a loss, schedule another one if some peer was left out of it."""
        coverage = listing.coverage()
        has_gaps = self._note == _LOST or self._registers.coverage is not None
        repeats = has_gaps and coverage.heard != coverage.asked
        self._registers.coverage = coverage if repeats else None
        if self._note == _LOST:
            self._set_note(_KEPT if self._registers.has_files() else _NONE)
            self._store.commit()
            log.info("server %d has the registers of the other servers", self._server)
        self._registers.is_whole = True
        self._is_behind = False
        self._listing = None
        self.due = math.inf
        if repeats:
            self.due = now + self._retry_s
            self._retry_s = min(_RETRY_MAX_S, 2 * self._retry_s)

    def _note_kept(self) -> None:
        if self._note == _NONE:
            self._set_note(_KEPT)
            self._store.commit()

    def _set_note(self, note: bytes) -> None:
        self._note = note
        self._store.set_note(_NOTE, note)
