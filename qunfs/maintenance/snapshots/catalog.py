"""Determine which snapshots exist and when they were taken, from the catalogs of block servers that may lie.

Each block server keeps a catalog.  A row has the name of a snapshot's header block (its *head*), a client, a time and
an expiry date.  The client that took a snapshot is called its *taker*.

Each server counts down its rows and pins in its own run time, and reports the date at which they end if it keeps
running.  A reader corrects the rows of any server whose date is off.  It then takes the (b+1)-th longest time that is
left, which lies between those of two correct servers.  Scrubs and a resize give that time to the servers that have
less.  So an outage of b+1 servers, or of one beside b liars, can prolong a snapshot by its length.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import batched
from statistics import median_low
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from qunfs.base import records
from qunfs.base.formatting import counted, timestamp_text
from qunfs.base.records import Natural
from qunfs.client.blocks.encryption import ContentsCipher, Damaged
from qunfs.maintenance.snapshots.table import DEPTH_MAX, SnapshotReader
from qunfs.maintenance.upkeep import notices
from qunfs.maintenance.upkeep.job_clock import SKEW_NS
from qunfs.maintenance.upkeep.server_group import READ_TOGETHER, BlockServerGroup
from qunfs.net.blocks.messages import CatalogRow
from qunfs.objects.fsck_methods import ASIDE
from qunfs.protocol.model.errors import LocalError

FORMAT: Final = "qunfs snapshot 1"
LATEST: Final = "latest"
ID_DIGITS: Final = 12
_ID: Final = re.compile(f"[0-9a-fA-F]{{{ID_DIGITS},64}}")
_PREFIX_MIN: Final = 4
"""Minimum number of digits by which a user can abbreviate a snapshot's id."""
_LABEL_MAX: Final = 100
_NAMED_MAX: Final = 5
"""Maximum number of snapshots that the error about an ambiguous name lists."""


class SnapshotHeader(notices.Printable, frozen=True, omit_defaults=True):
    """A snapshot's header block, which points to the root of its metadata table.

    The client that took the snapshot wrote these fields, and no server has verified them.
    """

    format: str
    label: str
    began_ns: Natural
    keep_s: Natural
    """Time for which the snapshot was to be kept.  ``until_ns`` is the resulting expiry date."""
    until_ns: Natural
    moment: bool
    """True if the snapshot is crash-consistent, that is, it shows the whole tree at a single point in time."""
    depth: Annotated[int, Meta(ge=0, le=DEPTH_MAX)]
    top: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\z")]
    """Name in hexadecimal of the block with the table's root node, whose depth is ``depth``."""
    directories: Natural
    files: Natural
    size: Natural
    """Total size of the files in bytes."""
    left_out: Natural
    """Number of names that were omitted because they were damaged or kept being replaced."""
    set_aside: Natural
    """Number of objects that had no path from the root, and were linked into a separate directory."""
    local_files: Natural
    unprotected_files: Natural
    """Number of files with a block that fewer than t+1 servers have pinned."""
    lost_blocks: Natural
    """Total number of blocks that fewer than t+1 servers have pinned."""
    after_ns: Natural = 0
    """Time of the newest future-dated snapshot that existed when this one was taken.  Stored only if nonzero."""
    for_dump: bool = False
    """True if ``qunfs dump`` took the snapshot to keep its blocks.  Stored only if true."""

    def pack(self) -> bytes:
        return records.save(self)

    @property
    def is_empty(self) -> bool:
        """True if the snapshot has nothing but the root directory."""
        return not self.files and self.directories <= 1

    def flaws(self) -> Iterator[str]:
        """Yield a warning for each way in which the snapshot is incomplete."""
        if self.left_out:
            yield f"{counted(self.left_out, 'name')} left out: constantly replaced, or damaged (see: qunfs fsck)"
        if self.set_aside:
            yield f"{counted(self.set_aside, 'object')} in /{ASIDE.decode()}: constantly moved, or orphaned"
        if self.local_files:
            yield f"{counted(self.local_files, 'file')} with local contents, not included; see: qunfs contents push"
        if self.unprotected_files:
            yield f"{counted(self.unprotected_files, 'file')} with blocks that are lost; see: qunfs contents scrub"


class CatalogEntry(NamedTuple):
    """A snapshot that more than b block servers list, so at least one correct server does.

    A correct server had its header block, ``name``, by ``at_ns``, so the snapshot's contents were fixed by then.
    """

    at_ns: int
    name: bytes
    until_ns: int
    takers: tuple[int, ...]
    """Clients that have registered the snapshot as their own.  Empty once most servers have been replaced."""

    @property
    def id(self) -> str:
        return self.name.hex()[:ID_DIGITS]

    def __str__(self) -> str:
        return f"{self.id} of {timestamp_text(self.at_ns)}"


class Snapshot(NamedTuple):
    """A snapshot that the block servers list, together with its parsed header block."""

    listing: CatalogEntry
    head: SnapshotHeader

    @property
    def id(self) -> str:
        return self.listing.id

    @property
    def until_ns(self) -> int:
        """Expiry date according to the servers, if they keep running.  Any admin client can extend it."""
        return self.listing.until_ns

    @property
    def claimed_ns(self) -> int:
        """Time at which the tree was read, according to the client that took the snapshot."""
        return max(0, self.head.until_ns - self.head.keep_s * 10**9)

    @property
    def top(self) -> tuple[int, bytes]:
        """Depth and block name of the root node of the snapshot's metadata table."""
        return self.head.depth, bytes.fromhex(self.head.top)

    def __str__(self) -> str:
        return str(self.listing)


def correction_ns(server_ns: int, now_ns: int) -> int:
    """Return what to add to a server's expiry dates if its clock shows ``server_ns`` when the true date is ``now_ns``.

    A difference within the permitted clock skew is not corrected.
    """
    return now_ns - server_ns if abs(now_ns - server_ns) > SKEW_NS else 0


def redated(rows: Sequence[CatalogRow], server_ns: int, now_ns: int) -> list[CatalogRow]:
    """Return a server's rows with their expiry dates corrected for its clock (see :func:`correction_ns`)."""
    return [row._replace(until_ns=row.until_ns + correction_ns(server_ns, now_ns)) for row in rows]


def believed(b: int, catalogs: Mapping[int, Sequence[CatalogRow]]) -> list[CatalogEntry]:
    """Return the snapshots that more than b servers list, oldest first."""
    rows_by_head: defaultdict[bytes, defaultdict[int, list[CatalogRow]]] = defaultdict(lambda: defaultdict(list))
    for server, rows in catalogs.items():
        for row in rows:
            rows_by_head[row.head][server].append(row)
    listings = []
    for name, by_server in rows_by_head.items():
        if len(by_server) > b:
            # Skip the b earliest times and the b latest expiry dates, which liars may have given.
            at_ns = sorted(min(row.at_ns for row in rows) for rows in by_server.values())[b]
            until_ns = sorted(max(row.until_ns for row in rows) for rows in by_server.values())[-1 - b]
            votes = Counter(c for rows in by_server.values() for c in {row.client for row in rows if not row.is_copy})
            takers = tuple(sorted(client for client, count in votes.items() if count > b))
            listings.append(CatalogEntry(at_ns, name, until_ns, takers))
    return sorted(listings)


def parse_head_untrusted(plain: bytes) -> SnapshotHeader | None:
    """Parse a snapshot's decrypted header block, or return None if it is not a valid one."""
    try:
        head = records.load(SnapshotHeader, plain)
    except records.BadRecord:
        return None
    return head if head.format == FORMAT else None


def check_label(label: str) -> None:
    """Raise LocalError if a label is malformed, or could be mistaken for an id, a path or ``latest``."""
    if label.lower() == LATEST or _ID.fullmatch(label):
        raise LocalError(f"{label!r} could be mistaken for a snapshot id or for 'latest'; choose another label")
    if len(label) > _LABEL_MAX or not label.isprintable() or label != label.strip() or label.startswith("/"):
        raise LocalError(f"a label has up to {_LABEL_MAX} printable characters, and begins with neither / nor a space")


class Catalog:
    """A reader of a cluster's snapshot list.  It needs only the block servers, not the replicas.

    Methods raise LocalError if too few block servers reply.
    """

    def __init__(self, holders: BlockServerGroup, seal: ContentsCipher) -> None:
        self._holders = holders
        self._seal = seal
        self.rows: dict[int, list[CatalogRow]] = {}
        """Map from server to the catalog rows in its most recent reply."""
        self.headless: list[CatalogEntry] = []
        """Snapshots that the last call of :meth:`snapshots` found listed, but whose header blocks are lost."""
        self.dates: dict[int, int] = {}
        """Map from server to its date at the last request."""
        self.now_ns = 0
        """Median of the servers' clocks at the last request.  It is used because this machine's clock may be wrong."""

    async def listings(self) -> list[CatalogEntry]:
        """Fetch the servers' catalogs, and return the snapshots that more than b of them list, oldest first."""
        rows: dict[int, list[CatalogRow]] = {}
        dates: dict[int, int] = {}

        async def ask(server: int) -> None:
            before_ns = (await self._holders.blocks.usage(server)).now_ns
            listed = await self._holders.blocks.catalog(server)
            date_ns = (await self._holders.blocks.usage(server)).now_ns
            if abs(date_ns - before_ns) > SKEW_NS:
                raise OSError("its clock was just set: try again")
            rows[server] = listed
            dates[server] = date_ns

        await self._holders.each(ask)
        if not rows:
            raise LocalError(
                "no block server answers; qunfs contents serve runs them without replicas; to start all: qunfs up DIR"
            )
        self._holders.require_enough()
        self.dates = dates
        self.now_ns = median_low(dates.values())
        self.rows = {server: redated(rows[server], dates[server], self.now_ns) for server in rows}
        listings = believed(self._holders.quorums.b, self.rows)
        outlived = await self._outlived(listings)
        return [one for one in listings if one.name not in outlived]

    async def _outlived(self, listings: Sequence[CatalogEntry]) -> set[bytes]:
        """Return the heads of the snapshots that have expired at all but a few servers, which were down for a while.

        The other servers may have deleted the blocks.  At most 2t servers lack a snapshot that has not expired: t have
        missed it, and t are faulty.  If more have lost their data, what is left of the snapshot stays listed.
        """
        heads = {server: {row.head for row in rows} for server, rows in self.rows.items()}

        def is_rare(name: bytes) -> bool:
            return sum(name not in listed for listed in heads.values()) > 2 * self._holders.quorums.t

        rare = [one.name for one in listings if is_rare(one.name)]
        overdue = []
        for start in range(0, len(rare), READ_TOGETHER):
            for copies in await self._holders.read(rare[start : start + READ_TOGETHER]):
                head = self._head_in(copies.sealed)
                if head and head.until_ns < self.now_ns:
                    overdue.append(copies.name)

        async def ignore_if_damaged(server: int) -> None:
            if (await self._holders.blocks.condition(server)).losses:
                heads.pop(server, None)

        if overdue:
            await self._holders.each(ignore_if_damaged)
        return set(filter(is_rare, overdue))

    async def future_ns(self) -> int:
        """Return the time of the newest snapshot that is dated in the future, or 0."""
        return max((one.at_ns for one in await self.listings() if self._is_future(one)), default=0)

    async def snapshots(self, taker: int | None = None, known: Sequence[Snapshot] = ()) -> list[Snapshot]:
        """Return the unexpired snapshots, oldest first, optionally only those taken by the client ``taker``.

        A listed block that is not a valid snapshot header is skipped.  The headers of ``known`` snapshots are not read
        again.
        """
        listings = [one for one in await self.listings() if taker is None or taker in one.takers]
        heads = {one.listing.name: one.head for one in known}
        found = [Snapshot(one, heads[one.name]) for one in listings if one.name in heads]
        self.headless = []
        listings = [one for one in listings if one.name not in heads]
        for some in batched(listings, READ_TOGETHER, strict=False):
            for listing, copies in zip(some, await self._holders.read([one.name for one in some]), strict=True):
                if head := self._head_in(copies.sealed):
                    found.append(Snapshot(listing, head))
                elif copies.sealed is None and listing.until_ns > self.now_ns:
                    self.headless.append(listing)
        return sorted(one for one in found if one.until_ns > self.now_ns)

    def select(
        self, found: Sequence[Snapshot], name: str, before_s: float | None, warn: Callable[[str], None]
    ) -> Snapshot:
        """Resolve a user's snapshot name among ``found``, the result of :meth:`snapshots`.

        Call ``warn`` if the snapshot is suspect, inconsistent or unexpectedly empty.  Raise LocalError if the name does
        not match exactly one snapshot, or if ``latest`` would resolve to a suspect one.
        """
        if name.lower() == LATEST:
            found = self._check_latest(_without_dumps(found, before_s, warn), before_s, warn)
        snapshot = choose(found, name, before_s)
        if name.lower() == LATEST and not snapshot.listing.takers:
            # Servers cannot vouch for the order of copies, and an intruder can forge the time that one claims.
            newest = max((one for one in found if not one.listing.takers), key=lambda one: one.claimed_ns)
            if newest.claimed_ns > snapshot.claimed_ns:
                raise LocalError(f"{LATEST!r} is in doubt: {snapshot} was copied after the newer {newest}; give an id")
        if doubt := self.doubt(snapshot.listing):
            warn(f"warning: snapshot {snapshot} {doubt}")
        if not snapshot.head.moment:
            warn(f"warning: snapshot {snapshot} is not crash-consistent, so its files may be from different times")
        older = [one for one in found if one < snapshot and not one.head.is_empty]
        if snapshot.head.is_empty and older:
            warn(f"warning: snapshot {snapshot} is empty; the last one before it with files is {older[-1]}")
        return snapshot

    def _check_latest(
        self, found: Sequence[Snapshot], before_s: float | None, warn: Callable[[str], None]
    ) -> list[Snapshot]:
        """Return the candidates for ``latest``, excluding snapshots whose future date is known to be wrong.

        Raise LocalError if the newest candidate is suspect.
        """
        found = [one for one in found if not _is_late_copy(one, found)]
        listed = sorted([*(one.listing for one in found), *self.headless])
        listed = [one for one in listed if before_s is None or one.at_ns < before_s * 1e9]
        after_ns = max((one.head.after_ns for one in found if not self.doubt(one.listing)), default=0)
        misdated = [one for one in listed if self._is_future(one) and one.at_ns < after_ns + SKEW_NS]
        if misdated:
            warn(f"warning: {counted(len(misdated), 'older snapshot')} dated in the future left out of {LATEST!r}")
        listed = [one for one in listed if one not in misdated]
        # A snapshot that was taken while the clocks were behind sorts before snapshots that are really older.  Its
        # ``after_ns`` holds the time of the newest of those, which shows that it is the true latest one.
        later = [one.listing for one in found if listed and one.head.after_ns == listed[-1].at_ns]
        if later and before_s is None:
            listed = [one for one in listed if one <= later[-1]]
        # After a break-in, the good snapshots often come from a removed client too.  So a user who gives a time in the
        # past may select such a snapshot.
        has_time = before_s is not None and before_s * 1e9 <= self.now_ns
        doubt = self.doubt(listed[-1]) if listed else None
        if doubt and (listed[-1] in self.headless or not has_time):
            readable = [one for one in reversed(listed) if one not in self.headless]
            trusted = [one for one in readable if not self.doubt(one)]
            candidates = dict.fromkeys(readable[:2] + trusted[:1])
            named = "; ".join(f"{one} ({self.doubt(one) or 'not in doubt'})" for one in candidates)
            remedy = f"give an id, such as: {named}" if named else "there is no older one"
            raise LocalError(f"{LATEST!r} is in doubt, since snapshot {listed[-1]} {doubt}; {remedy}")
        return [one for one in found if one.listing not in misdated and (not listed or one.listing <= listed[-1])]

    def _is_future(self, listing: CatalogEntry) -> bool:
        return listing.at_ns > self.now_ns + SKEW_NS

    def doubt(self, listing: CatalogEntry) -> str:
        """Return why a snapshot is too suspect to count as ``latest``, or an empty string."""
        if listing in self.headless:
            return "has lost its head block"
        if self._is_future(listing):
            return "is dated in the future"
        cluster = self._holders.blocks.cluster
        clients = {client.index for client in cluster.clients}
        # An intruder can register a snapshot as if a scrub had copied it, so that it has no taker.
        entrants = (row.client for rows in self.rows.values() for row in rows if row.head == listing.name)
        if clients.isdisjoint(listing.takers) and not clients.issuperset(listing.takers or entrants):
            return "comes from a removed client"
        # The catalog rows of the client that took the snapshot have expired or are lost.
        if not listing.takers and cluster.highest_index > len(clients):
            return "may come from a removed client"
        return ""

    def open(self, snapshot: Snapshot) -> SnapshotReader:
        """Return a read-only client that answers queries from the snapshot, as the replicas did when it was taken."""
        return SnapshotReader(self._holders.blocks, self._seal, *snapshot.top)

    def _head_in(self, sealed: bytes | memoryview | None) -> SnapshotHeader | None:
        try:
            return None if sealed is None else parse_head_untrusted(self._seal.open(sealed))
        except Damaged:
            return None


def _is_late_copy(copy: Snapshot, found: Sequence[Snapshot]) -> bool:
    """Return whether a snapshot sorts after a newer one, only because the servers date it by when they got it."""
    taken = (one.listing for one in found if one.listing.takers)
    return not copy.listing.takers and any(copy.claimed_ns < one.at_ns < copy.listing.at_ns for one in taken)


def _without_dumps(found: Sequence[Snapshot], before_s: float | None, warn: Callable[[str], None]) -> list[Snapshot]:
    """Return the snapshots among which ``latest`` chooses.  Those of dumps count only if there is no other.

    Otherwise a nightly dump would replace the snapshot that a user took before an accident.
    """
    early = taken_before(found, before_s)
    if all(one.head.for_dump for one in early):
        return list(found)
    if early[-1].head.for_dump:
        warn(f"{LATEST!r} leaves out the snapshots of dumps, such as the newer {early[-1]}")
    return [one for one in found if not one.head.for_dump]


def taken_before(snapshots: Sequence[Snapshot], before_s: float | None) -> list[Snapshot]:
    """Return the snapshots from before a time, or all if that is None."""
    return [one for one in snapshots if before_s is None or one.listing.at_ns < before_s * 1e9]


def directory_name(snapshot: Snapshot) -> str:
    """Return the name of a snapshot's directory in a mount of all snapshots.  A duplicate gets its id appended."""
    return timestamp_text(snapshot.listing.at_ns).replace(" ", "_").replace(":", "-")


def choose(snapshots: Sequence[Snapshot], name: str, before_s: float | None = None) -> Snapshot:
    """Return the snapshot that an id prefix, label, directory name or ``latest`` selects before ``before_s``.

    Raise LocalError if none or several match.  Ambiguity is an error because an intruder can give a forged snapshot the
    label of a good one.
    """
    when = "" if before_s is None else f" from before {timestamp_text(int(before_s * 1e9))}"
    among = taken_before(snapshots, before_s)
    if not among:
        remedy = f"the oldest is {snapshots[0]}" if snapshots else "take one with: qunfs snapshot take DIR"
        raise LocalError(f"there is no snapshot{when}; {remedy}")
    if name.lower() == LATEST:
        return among[-1]

    def fits(one: Snapshot) -> bool:
        is_prefix = len(name) >= _PREFIX_MIN and one.listing.name.hex().startswith(name.lower())
        is_directory = name.removesuffix(f"_{one.id}") == directory_name(one)
        return is_prefix or is_directory or (bool(name) and one.head.label == name and not _ID.fullmatch(name))

    fitting = list(filter(fits, among))
    if not fitting:
        raise LocalError(
            f"no snapshot{when} has the id or label {name!r} (see: qunfs snapshot list DIR); paths begin with /"
        )
    if len(fitting) > 1:
        some = ", ".join(map(str, fitting[:_NAMED_MAX]))
        raise LocalError(f"{len(fitting)} snapshots are called {name!r} ({some}): give the id of one")
    return fitting[0]
