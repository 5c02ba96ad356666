"""Merge the listings of several servers' registers, page by page.

A server is asked for its next page only when its last one is used up, so a listing of any length needs little memory.

Each register's record is chosen as for a read (:mod:`.value_selection`).  A record is ignored if its digest is wrong,
its time is above the bound, its writer never existed, or its signer may not write that name.

A listing waits for every server, so that a liar's omission does not matter.  It leaves out a server that has delayed it
for too long in all, so an endless or slow listing costs only that time.  The rest must then include n-f servers of the
default variant that have lost nothing.  If all servers have answered, nothing more can be had, and that is enough too.
Otherwise servers that have all lost their registers would wait for each other.
"""

import math
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from qunfs.protocol.model.quorum import mask_of
from qunfs.registers.limits import PAGE_DELAY_S, PAGE_TIMEOUT_S, RESEND_FIRST_S, RESEND_MAX_S, TIMEOUT_S
from qunfs.registers.messages import Page, pack_list
from qunfs.registers.records import NEVER_WRITTEN, variant_of
from qunfs.registers.variants import Variant


class Entry(NamedTuple):
    """A register that some server lists, with the record of each of its variant's servers that was heard."""

    key: bytes
    variant: Variant
    records: list[bytes]


class Coverage(NamedTuple):
    """The servers that a listing is based on, as bitmaps.

    ``asked`` has all that the listing began with, and ``heard`` those that it has not left out.  ``whole`` has those
    of ``heard`` that have not reported that they may have lost registers.
    """

    asked: int
    heard: int
    whole: int

    def is_enough_for(self, variant: Variant) -> bool:
        """Return whether the listings must show every complete write of a variant, as far as any server has it.

        That takes the listings of all servers that were asked, or of n-f that have lost nothing.  A server that
        lists its peers' registers does not ask itself.  It counts towards the n-f, and also as one of the f faulty
        servers.
        """
        members = (1 << variant.n) - 1
        if members & self.asked & ~self.heard == 0:
            return True
        askers = (members & ~self.asked).bit_count()
        return (members & self.whole).bit_count() >= max(variant.n - variant.f - askers, variant.witnesses())


class _Source:
    """The state of one server's listing."""

    def __init__(self) -> None:
        self.rows: Final[deque[tuple[bytes, bytes]]] = deque()
        self.after = b""
        """The last key that the server has listed."""
        self.pages = 0
        self.has_ended = False
        self.is_whole = True
        self.is_down = False
        self.delay_s = 0.0
        """Total time for which the listing has waited for this server although it could have done without."""
        self.ask_at = -math.inf
        self.resend_wait = RESEND_FIRST_S

    def is_awaited(self) -> bool:
        return not (self.rows or self.has_ended)


class Listing:
    """One pass over the registers of ``servers``, in the order of their keys.

    It waits for all of them, but leaves out one that keeps it waiting, provided that the rest are enough for the
    cluster's default variant, ``usual``.
    """

    def __init__(self, servers: Iterable[int], usual: Variant) -> None:
        self._sources: Final = {server: _Source() for server in servers}
        self._asked: Final = mask_of(list(self._sources))
        self._usual: Final = usual
        self._delaying: list[_Source] = []
        """The servers that the listing waits for although it could do without them.  They are charged for the wait."""
        self._charged_at = 0.0

    def coverage(self, but: int = 0) -> Coverage:
        """Return the servers that have not been left out, without those in the bitmap ``but``."""
        whole = [server for server, source in self._sources.items() if source.is_whole]
        return Coverage(self._asked, mask_of(list(self._sources)) & ~but, mask_of(whole) & ~but)

    def awaited(self) -> list[int]:
        """Return the servers whose next page is needed."""
        return [server for server, source in self._sources.items() if source.is_awaited()]

    def is_done(self) -> bool:
        """Return whether all entries have been taken."""
        return all(source.has_ended and not source.rows for source in self._sources.values())

    def requests(self, now: float) -> list[tuple[int, bytes]]:
        """Return the requests that are due, each with its server."""
        due = []
        for server, source in self._sources.items():
            if source.is_awaited() and now >= source.ask_at:
                source.ask_at = now + source.resend_wait
                source.resend_wait = min(RESEND_MAX_S, 2 * source.resend_wait)
                due.append((server, pack_list(source.after)))
        return due

    def set_reachable(self, server: int, is_reachable: bool) -> None:
        """Handle a new or a lost connection.  A server that is down is not waited for."""
        source = self._sources.get(server)
        if source is not None:
            source.is_down = not is_reachable
            source.ask_at = -math.inf

    def note(self, server: int, page: Page) -> None:
        """Record a server's page, unless it is not the one that is awaited."""
        source = self._sources.get(server)
        if source is None or not source.is_awaited() or page.after != source.after:
            return
        source.rows.extend(page.rows)
        source.pages += 1
        source.delay_s += PAGE_DELAY_S
        source.has_ended = page.is_last
        source.is_whole = source.is_whole and page.is_whole
        source.ask_at = -math.inf
        source.resend_wait = RESEND_FIRST_S
        if page.rows:
            source.after = page.rows[-1][0]

    def resume(self, now: float) -> None:
        """Charge no server for the time since the last :meth:`take`, in which the caller had other work."""
        self._charged_at = now

    def take(self, now: float) -> list[Entry]:
        """Return the next registers that all servers have listed or passed over."""
        for source in self._delaying:
            source.delay_s += min(now - self._charged_at, RESEND_MAX_S)  # More means that this process was stopped.
        self._charged_at = now
        entries = self._merge()
        self._leave_out_late()
        entries += self._merge()
        awaited = self.awaited()
        can_go_on = self.coverage(mask_of(awaited)).is_enough_for(self._usual)
        self._delaying = [self._sources[server] for server in awaited if can_go_on]
        return entries

    def _leave_out_late(self) -> None:
        awaited = self.awaited()
        are_late = all(self._is_late(self._sources[server]) for server in awaited)
        if are_late and self.coverage(mask_of(awaited)).is_enough_for(self._usual):
            for server in awaited:
                del self._sources[server]

    def _is_late(self, source: _Source) -> bool:
        """Return whether a server has used up its time, which grows with the pages that some correct one has sent."""
        pages = sorted([other.pages for other in self._sources.values()], reverse=True)
        # This is the (f+1)-th highest count of pages, which at least one correct server has reached.
        genuine = pages[self._usual.f] if len(pages) > self._usual.f else 0
        return source.is_down or source.delay_s >= TIMEOUT_S + PAGE_TIMEOUT_S * genuine

    def _merge(self) -> list[Entry]:
        """Take the rows up to the lowest key after which some server has more to list."""
        if self.awaited():
            return []
        horizon = min([source.after for source in self._sources.values() if not source.has_ended], default=None)
        listed: dict[bytes, dict[int, bytes]] = {}
        for server, source in self._sources.items():
            while source.rows and (horizon is None or source.rows[0][0] <= horizon):
                key, record = source.rows.popleft()
                listed.setdefault(key, {})[server] = record
        entries = []
        for key in sorted(listed):
            variant = variant_of(key)
            if variant is not None:
                records = [listed[key].get(server, NEVER_WRITTEN) for server in self._sources if server < variant.n]
                entries.append(Entry(key, variant, records))
        return entries
