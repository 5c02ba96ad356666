"""A mover gives the new block servers every block that an old one has, with its owner and its pin.

It needs no list of files.  So blocks that are not committed yet arrive too, and those that only a dump names.
"""

import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import compress, groupby
from typing import Final

import trio

from qunfs.blocks import placing
from qunfs.blocks.client import BlockClient
from qunfs.blocks.messages import NAMES_MAX, NEWS_ROW_BYTES, PROMISE, Entered, Promise, Status
from qunfs.blocks.names import NAME_BYTES
from qunfs.blocks.sealing import Damaged, Seal
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.news import News
from qunfs.resize.listener import Listener
from qunfs.scan.pace import Pace
from qunfs.snapshots.catalog import ID_DIGITS, Catalog, Listing
from qunfs.upkeep.holders import READ_TOGETHER, Holders

_PAGE: Final = NAMES_MAX // 2
"""Each block takes two names of a question."""
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -16384;
CREATE TABLE listed (name BLOB, server INTEGER, promise BLOB, PRIMARY KEY (name, server)) WITHOUT ROWID;
"""
_NEXT: Final = """SELECT name, promise FROM listed
    WHERE name IN (SELECT DISTINCT name FROM listed ORDER BY name LIMIT ?) ORDER BY name"""
_GONE: Final = placing.error_of(Status.MISSING).args


class BlockMover:
    """It keeps nothing between runs, since the new servers can tell what they have.  Methods raise LocalError."""

    def __init__(self, new: BlockClient, seal: Seal, show: Callable[[str], None]) -> None:
        self._new, self._seal, self._show = Holders(new), seal, show
        self._b = (old := new.cluster.sets()[0]).b
        self._db = sqlite3.connect("")
        self._db.executescript(_SCHEMA)
        self.listener: Final = Listener(old.quorums, self._take_listed)
        self._entered: set[Listing] = set()

    def close(self) -> None:
        self._db.close()

    def left_out(self) -> dict[int, str]:
        """Return the new servers that may lack pins or snapshots, each with the reason."""
        return self._new.left_out

    async def one_pass(self, old: BlockClient, patience_s: float = 0.0, rests: float = 0.0) -> int:
        """Bring over what has been put or pinned since the last pass, and return how many blocks that were."""

        async def ask(server: int, cursor: bytes) -> News | None:
            self._show("listing blocks")
            with suppress(OSError):
                return await old.news(server, cursor)
            return None

        await self.listener.listen(ask, patience_s, rests)
        pace, done = Pace(rests), 0
        (total,) = self._db.execute("SELECT count(DISTINCT name) FROM listed").fetchone()
        while rows := self._db.execute(_NEXT, (_PAGE,)).fetchall():
            self._show(f"{done:,} of {total:,} blocks copied")
            by_name = groupby(rows, key=lambda row: row[0])
            told = {name: [Promise(*PROMISE.unpack(row[1])) for row in some] for name, some in by_name}
            await self._copy(old, told, pace)
            self._db.execute("DELETE FROM listed WHERE name <= ?", (rows[-1][0],))
            done += len(told)
        await self._copy_catalog(old)
        return done

    def _take_listed(self, server: int, rows: bytes) -> None:
        starts = range(0, len(rows), NEWS_ROW_BYTES)
        listed = [(rows[at : at + NAME_BYTES], server, rows[at + NAME_BYTES : at + NEWS_ROW_BYTES]) for at in starts]
        self._db.executemany("INSERT OR REPLACE INTO listed VALUES (?, ?, ?)", listed)

    async def _copy(self, old: BlockClient, told: Mapping[bytes, Sequence[Promise]], pace: Pace) -> None:
        """Copy some blocks.  ``told`` has what each server that lists a block says of it."""
        quorums = self._new.quorums
        held = {copies.name: len(copies.servers) for copies in await self._new.claims(list(told))}
        lacking = [name for name in told if held[name] < placing.copies(quorums)]
        promises = {name: self._believed(told[name], is_new=held[name] <= quorums.b) for name in told}
        for start in range(0, len(lacking), READ_TOGETHER):
            await pace.step()
            some = lacking[start : start + READ_TOGETHER]
            blocks = await self._fetch(old, some)
            blocks = {n: block for n, block in blocks.items() if len(told[n]) > self._b or self._is_sealed(block)}
            try:
                await self._new.blocks.put(blocks)
            except OSError as error:
                raise LocalError(f"the new block servers refuse blocks ({error.strerror})") from error
            for name in set(some) - blocks.keys():
                del promises[name]
        keepers: Counter[bytes] = Counter()

        async def carry(server: int) -> None:
            keepers.update(compress(promises, await self._new.blocks.carry(server, promises)))

        await self._new.each(carry, allowed_s=1.0)
        self._new.require_enough()
        if any(keepers[name] <= quorums.t for name in promises):
            raise LocalError("the new block servers do not have blocks that they have just taken: see their logs")
        await pace.step()

    async def _fetch(self, old: BlockClient, names: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return those blocks that exist.  Others were collected since they were listed, or a liar has made them up."""
        try:
            return dict(zip(names, map(bytes, await old.get(names)), strict=True))
        except OSError as error:
            if error.args != _GONE:
                raise LocalError(f"the old block servers cannot serve a block ({error.strerror})") from error
        found: dict[bytes, bytes] = {}

        async def fetch(name: bytes) -> None:
            found.update(await self._fetch(old, [name]))

        async with trio.open_nursery() as nursery:
            for name in names if len(names) > 1 else ():
                nursery.start_soon(fetch, name)
        return found

    def _is_sealed(self, block: bytes) -> bool:
        """Return whether a client has made a block.  A lying server lacks the key."""
        try:
            self._seal.open(block)
        except Damaged:
            return False
        return True

    def _believed(self, told: Sequence[Promise], is_new: bool) -> Promise:
        """Return what the new servers are to promise for a block.

        One server's word is enough for a pin, as any admin client's is.  It is not enough for a change of the owner.
        """
        owner, votes = Counter(one.owner for one in told).most_common(1)[0]
        pins = sorted((one for one in told if one.until_ns > 0), key=lambda one: one.until_ns, reverse=True)
        latest_ns = time.time_ns() + int(self._new.blocks.cluster.times.keep_max_s * 1e9)
        ends = [one.until_ns if place >= self._b else min(one.until_ns, latest_ns) for place, one in enumerate(pins)]
        since_ns = min((one.since_ns for one in pins), default=0)
        return Promise(owner if is_new or votes > self._b else 0, since_ns, max(ends, default=0))

    async def _copy_catalog(self, old: BlockClient) -> None:
        """List the snapshots at the new servers, each with its takers and its dates."""
        listings = [one for one in await Catalog(Holders(old), self._seal).listings() if one not in self._entered]
        own = old.cluster.client().index

        async def enter(server: int) -> None:
            for one in listings:
                for taker in one.takers or [own]:
                    row = Entered(one.name, taker, not one.takers, one.at_ns, one.until_ns)
                    if not await self._new.blocks.carry_row(server, row):
                        raise OSError(f"its catalog has no room for snapshot {one.name.hex()[:ID_DIGITS]}")

        await self._new.each(enter, allowed_s=1.0)
        self._new.require_enough()
        self._entered.update(listings)
