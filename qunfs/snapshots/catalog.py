"""This module decides which snapshots exist and how old they are, from the catalogs of block servers that may lie."""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from statistics import median_low
from typing import Final, NamedTuple

from qunfs.base.words import counted, moment_text
from qunfs.blocks.messages import Entered
from qunfs.blocks.sealing import Damaged, Seal
from qunfs.dump.copy import ASIDE
from qunfs.protocol.model.errors import LocalError
from qunfs.snapshots.table import DEPTH_MAX, Frozen
from qunfs.upkeep import notices
from qunfs.upkeep.holders import READ_TOGETHER, Holders

FORMAT: Final = "qunfs snapshot 1"
LATEST: Final = "latest"
ID_DIGITS: Final = 12
_ID: Final = re.compile(f"[0-9a-fA-F]{{{ID_DIGITS},64}}")
_PREFIX_MIN: Final = 4
_LABEL_MAX: Final = 100
_NAMED_MAX: Final = 5
SKEW_NS: Final = 600 * 10**9
"""A snapshot counts as dated in the future if its time is further ahead than this."""


class Head(NamedTuple):
    """The head is a block that names the top of the table.  All that it says is its taker's word."""

    format: str
    label: str
    began_ns: int
    keep_s: int
    until_ns: int
    moment: bool
    """This says whether all of it was so at one moment."""
    depth: int
    top: str
    directories: int
    files: int
    size: int
    """The files have so many bytes together."""
    left_out: int
    set_aside: int
    local_files: int
    unprotected_files: int
    """So many files lack a block that t+1 servers have pinned."""
    lost_blocks: int
    """These files lack so many blocks together."""
    after_ns: int = 0
    """The time of the newest snapshot that was dated in the future when this one was taken.  Stored only if set."""

    def pack(self) -> bytes:
        return json.dumps({key: value for key, value in self._asdict().items() if value or key != "after_ns"}).encode()

    @property
    def is_empty(self) -> bool:
        """True if the snapshot has nothing but the root directory."""
        return not self.files and self.directories <= 1

    def flaws(self) -> Iterator[str]:
        """Yield what the snapshot lacks."""
        if self.left_out:
            yield f"{counted(self.left_out, 'name')} left out: replaced all the time, or damaged (see: qunfs fsck)"
        if self.set_aside:
            yield f"{counted(self.set_aside, 'object')} in /{ASIDE.decode()}: moved all the time, or without a name"
        if self.local_files:
            yield f"{counted(self.local_files, 'file')} with local contents, which it lacks; see: qunfs contents push"
        if self.unprotected_files:
            yield f"{counted(self.unprotected_files, 'file')} with blocks that are lost; see: qunfs contents scrub"


class Listing(NamedTuple):
    """More servers list this head than can lie.  A correct one had it at ``at_ns``, so all below it was fixed then."""

    at_ns: int
    name: bytes
    until_ns: int
    takers: tuple[int, ...]
    """Each of these clients has entered it as its own.  None is known once most servers are replaced."""

    @property
    def id(self) -> str:
        return self.name.hex()[:ID_DIGITS]

    def __str__(self) -> str:
        return f"{self.id} of {moment_text(self.at_ns)}"


class Snapshot(NamedTuple):
    """A snapshot is a listing whose head can be read."""

    listing: Listing
    head: Head

    @property
    def id(self) -> str:
        return self.listing.id

    @property
    def until_ns(self) -> int:
        """Return its date.  Only the head's date is the taker's word, since any admin client can prolong it."""
        return self.listing.until_ns

    @property
    def claimed_ns(self) -> int:
        """Return when its taker says that the tree was read."""
        return max(0, self.head.until_ns - self.head.keep_s * 10**9)

    @property
    def top(self) -> tuple[int, bytes]:
        """The depth and the name of the top of its table."""
        return self.head.depth, bytes.fromhex(self.head.top)

    def __str__(self) -> str:
        return str(self.listing)


def believed(b: int, catalogs: Mapping[int, Sequence[Entered]]) -> list[Listing]:
    """Return what more than b servers list, oldest first."""
    told: defaultdict[bytes, defaultdict[int, list[Entered]]] = defaultdict(lambda: defaultdict(list))
    for server, rows in catalogs.items():
        for row in rows:
            told[row.head][server].append(row)
    listings = []
    for name, by_server in told.items():
        if len(by_server) > b:
            at_ns = sorted(min(row.at_ns for row in rows) for rows in by_server.values())[b]
            until_ns = sorted(max(row.until_ns for row in rows) for rows in by_server.values())[-1 - b]
            votes = Counter(c for rows in by_server.values() for c in {row.client for row in rows if not row.is_copy})
            takers = tuple(sorted(client for client, count in votes.items() if count > b))
            listings.append(Listing(at_ns, name, until_ns, takers))
    return sorted(listings)


def parse_head_untrusted(plain: bytes) -> Head | None:
    """Return None for a block that is no head."""
    try:
        fields = notices.shaped(Head._field_defaults | json.loads(plain), Head.__annotations__)
    except (ValueError, TypeError, RecursionError):
        return None
    is_head = fields and fields["format"] == FORMAT and fields["depth"] <= DEPTH_MAX
    return Head(**fields) if is_head and re.fullmatch("[0-9a-f]{64}", fields["top"]) else None


def check_label(label: str) -> None:
    """Raises LocalError for a label by which a snapshot could not be named."""
    if label.lower() == LATEST or _ID.fullmatch(label):
        raise LocalError(f"{label!r} would be taken for another snapshot's name; choose another label")
    if len(label) > _LABEL_MAX or not label.isprintable() or label != label.strip() or label.startswith("/"):
        raise LocalError(f"a label has up to {_LABEL_MAX} printable characters, and begins with neither / nor a blank")


class Catalog:
    """This reads the snapshots of a cluster, without any replica.  Methods raise LocalError if too few answer."""

    def __init__(self, holders: Holders, seal: Seal) -> None:
        self._holders, self._seal = holders, seal
        self.rows: dict[int, list[Entered]] = {}
        """This is what each server listed when it was last asked."""
        self.headless: list[Listing] = []
        """The last call of :meth:`snapshots` has found these listed, and their heads lost."""
        self.now_ns = 0
        """The servers' time when they were last asked.  This machine's clock may be wrong."""

    async def listings(self) -> list[Listing]:
        """Return what is listed, oldest first."""
        rows: dict[int, list[Entered]] = {}
        clocks: list[int] = []

        async def ask(server: int) -> None:
            rows[server] = await self._holders.blocks.catalog(server)
            clocks.append((await self._holders.blocks.usage(server)).now_ns)

        await self._holders.each(ask)
        if not rows:
            raise LocalError(
                f"no block server answers ({self._holders.left_out[0]}); start them with: qunfs up DIR, "
                "or without their replicas with: qunfs contents serve DIR"
            )
        self._holders.require_enough()
        self.rows, self.now_ns = rows, median_low(clocks)
        return believed(self._holders.quorums.b, rows)

    async def future_ns(self) -> int:
        """Return the time of the newest snapshot that is dated in the future, or 0."""
        return max((one.at_ns for one in await self.listings() if self._is_future(one)), default=0)

    async def snapshots(self, taker: int | None = None, known: Sequence[Snapshot] = ()) -> list[Snapshot]:
        """Return the snapshots of all clients or of one, oldest first.

        A listed block that is no head is skipped.  The heads of ``known`` snapshots are not read again.
        """
        listings = [one for one in await self.listings() if taker is None or taker in one.takers]
        heads = {one.listing.name: one.head for one in known}
        found, self.headless = [Snapshot(one, heads[one.name]) for one in listings if one.name in heads], []
        listings = [one for one in listings if one.name not in heads]
        for start in range(0, len(listings), READ_TOGETHER):
            some = listings[start : start + READ_TOGETHER]
            for listing, copies in zip(some, await self._holders.read([one.name for one in some]), strict=True):
                if head := self._head_in(copies.sealed):
                    found.append(Snapshot(listing, head))
                elif copies.sealed is None and listing.until_ns > self.now_ns:
                    self.headless.append(listing)
        return sorted(one for one in found if one.until_ns > self.now_ns)

    def select(
        self, found: Sequence[Snapshot], name: str, before_s: float | None, warn: Callable[[str], None]
    ) -> Snapshot:
        """Return the snapshot that a user means, given the result of :meth:`snapshots`, and warn of its faults.

        Raises LocalError if there is none, or if ``latest`` is in doubt.
        """
        if name.lower() == LATEST:
            found = self._check_latest(found, before_s, warn)
        snapshot = choose(found, name, before_s)
        if doubt := self._doubt(snapshot.listing):
            warn(f"warning: snapshot {snapshot} {doubt}")
        if not snapshot.head.moment:
            warn(f"warning: snapshot {snapshot} is not crash-consistent, so its files may not fit together")
        if snapshot.head.is_empty and (older := [one for one in found if one < snapshot and not one.head.is_empty]):
            warn(f"warning: snapshot {snapshot} is empty; the last one before it with files is {older[-1]}")
        return snapshot

    def _check_latest(
        self, found: Sequence[Snapshot], before_s: float | None, warn: Callable[[str], None]
    ) -> list[Snapshot]:
        """Return the snapshots without those whose future date is known to be false.  Refuse a doubtful newest one."""
        listed = sorted([*(one.listing for one in found), *self.headless])
        listed = [one for one in listed if before_s is None or one.at_ns < before_s * 1e9]
        after_ns = max((one.head.after_ns for one in found if not self._doubt(one.listing)), default=0)
        misdated = [one for one in listed if self._is_future(one) and one.at_ns < after_ns + SKEW_NS]
        if misdated:
            warn(f"warning: {counted(len(misdated), 'older snapshot')} dated in the future left out of {LATEST!r}")
        listed = [one for one in listed if one not in misdated]
        # After a break-in the good snapshots are often by a removed client too, so a time in the past overrides that.
        has_time = before_s is not None and before_s * 1e9 <= self.now_ns
        if listed and (doubt := self._doubt(listed[-1])) and (listed[-1] in self.headless or not has_time):
            readable = [one for one in reversed(listed) if one not in self.headless]
            candidates = dict.fromkeys([*readable[:2], *[one for one in readable if not self._doubt(one)][:1]])
            named = "; ".join(f"{one} ({self._doubt(one) or 'not in doubt'})" for one in candidates)
            remedy = f"give an id, such as: {named}" if named else "there is no older one"
            raise LocalError(f"{LATEST!r} is in doubt, since snapshot {listed[-1]} {doubt}; {remedy}")
        return [one for one in found if one.listing not in misdated]

    def _is_future(self, listing: Listing) -> bool:
        return listing.at_ns > self.now_ns + SKEW_NS

    def _doubt(self, listing: Listing) -> str:
        """Return why a snapshot must not be taken for the latest, or an empty string."""
        if listing in self.headless:
            return "has lost its head"
        if self._is_future(listing):
            return "is dated in the future"
        cluster = self._holders.blocks.cluster
        clients = {client.index for client in cluster.clients}
        # An intruder can enter a snapshot as a scrub's copy, which leaves it without a taker.
        entrants = (row.client for rows in self.rows.values() for row in rows if row.head == listing.name)
        if clients.isdisjoint(listing.takers) and not clients.issuperset(listing.takers or entrants):
            return "comes from a removed client"
        if not listing.takers and cluster.highest_index > len(clients):  # Its taker's rows have expired or are lost.
            return "may come from a removed client"
        return ""

    def open(self, snapshot: Snapshot) -> Frozen:
        """Return what answers queries as the replicas did then."""
        return Frozen(self._holders.blocks, self._seal, *snapshot.top)

    def _head_in(self, sealed: bytes | memoryview | None) -> Head | None:
        try:
            return None if sealed is None else parse_head_untrusted(self._seal.open(sealed))
        except Damaged:
            return None


def choose(snapshots: Sequence[Snapshot], name: str, before_s: float | None = None) -> Snapshot:
    """Return the snapshot with an id, a label or the name ``latest``, among those before a time.  Raises LocalError.

    A name that fits several is refused, since an intruder can give a false snapshot the label of a good one.
    """
    when = "" if before_s is None else f" from before {moment_text(int(before_s * 1e9))}"
    among = [one for one in snapshots if before_s is None or one.listing.at_ns < before_s * 1e9]
    if not among:
        remedy = f"the oldest is {snapshots[0]}" if snapshots else "take one with: qunfs snapshot take DIR"
        raise LocalError(f"there is no snapshot{when}; {remedy}")
    if name.lower() == LATEST:
        return among[-1]

    def fits(one: Snapshot) -> bool:
        is_prefix = len(name) >= _PREFIX_MIN and one.listing.name.hex().startswith(name.lower())
        return is_prefix or (bool(name) and one.head.label == name and not _ID.fullmatch(name))

    fitting = list(filter(fits, among))
    if not fitting:
        raise LocalError(
            f"no snapshot{when} has the id or label {name!r} (see: qunfs snapshot list DIR); paths begin with /"
        )
    if len(fitting) > 1:
        some = ", ".join(map(str, fitting[:_NAMED_MAX]))
        raise LocalError(f"{len(fitting)} snapshots are called {name!r} ({some}): give the id of one")
    return fitting[0]
