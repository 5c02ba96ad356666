"""Track the uncommitted writes that depend on one file's locks, and which of them must be discarded.

A write names no lock, and a lock often protects other files too, such as a database's journal.  So writes are tracked
by user: whatever a user writes while holding a lock counts as written under it.  Those writes must be committed before
the lock passes to another machine.  If the lock is lost, or the commit fails, they must be discarded instead, or they
would later overwrite the next holder's data.

Mapped pages count as written under every claim that their user has used since last returning it.

This module only keeps the records.  ``ClaimKeeper`` does the committing and discarding.
"""

from typing import Final, NamedTuple


class Discard(NamedTuple):
    """The writes to discard in one go."""

    requests: int
    """Number of requests for a discard that this one serves."""
    obj: int
    """The locked file, if all writes to it are discarded, whoever made them, or else 0."""
    users: set[int]


class DependentWrites:
    """The users and files that may have uncommitted writes under the locks on the file ``obj``."""

    def __init__(self, obj: int) -> None:
        self._obj = obj
        self.users: set[int] = set()
        """Uids that may have written under a lock since their writes were last flushed for the next lock holder."""
        self.unclosed: Final[dict[int, int]] = {}
        """Map from each other file that was written under these locks, and is still open, to its writer's uid."""
        self.pending_discards = 0
        """Number of requests for a discard that have yet to be served.  One may arrive while another is running."""
        self._losers: set[int] = set()
        """Uids whose writes are being discarded."""
        self._spares_file = False
        """True if the pending discards leave other users' writes to the locked file alone."""

    def got_pages(self, uid: int, obj: int) -> None:
        """Count another file's dirty mmap pages as written under this file's locks, if their user has held one.

        Pages do not record when they were written.
        """
        if uid not in self.users or obj == self._obj:
            return
        if self._is_discarding_file():
            self._losers.add(uid)
        else:
            self.unclosed[obj] = uid

    def forbids(self, uid: int, obj: int) -> bool:
        """Return whether a user must not change an object now, because such writes are being discarded."""
        return uid in self._losers or (obj == self._obj and self._is_discarding_file())

    def _is_discarding_file(self) -> bool:
        return self.pending_discards > 0 and not self._spares_file

    def flushed(self) -> None:
        """Record that all the writes are committed, and that no lock is held any longer."""
        self.users.clear()
        self.unclosed.clear()

    def request_discard(self, users: set[int], *, spare_file: bool) -> None:
        """Request a discard of these users' writes, and of all writes to the locked file unless that is spared."""
        self._spares_file = spare_file and not self._is_discarding_file()
        self._losers |= users
        self.pending_discards += 1

    def next_discard(self) -> Discard:
        """Return what to discard now.  Call :meth:`discarded` afterwards."""
        obj = 0 if self._spares_file else self._obj
        return Discard(self.pending_discards, obj, set(self._losers))

    def discarded(self, discard: Discard, lock_holders: set[int]) -> None:
        """Record that a discard has finished.  ``lock_holders`` are the uids that have locks on the file now."""
        self.pending_discards -= discard.requests
        if self.pending_discards:
            return
        self._losers = set()
        if discard.obj:
            self.users = lock_holders
