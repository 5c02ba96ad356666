"""Update a mirror while clients work, and check its claim to be of one moment (docs/internals/maintenance.md).

The servers, clients and faults are those of the ``resizes`` workload.
"""

from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

import trio

from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ATTRIBUTES_TYPE
from qunfs.objects.resize_methods import PAGE_BYTES
from qunfs.objects.state import ATTRIBUTES_ROW, unpack_attributes
from qunfs.protocol.model.change_feed_pages import DEAD, ID_BYTES
from qunfs.protocol.model.methods import TYPE_KEY
from tests.simulation.oracles import Violation
from tests.simulation.resizes import ResizeWorld
from tests.simulation.resizes_clients import ResizeClient
from tests.simulation.resizes_files import two_files
from tests.simulation.resizes_ledgers import Ledgers, Work
from tests.simulation.resizes_mover import Key
from tests.simulation.resizes_servers import ServerSet
from tests.support.ledgers import entries, pack
from tests.support.simulated_clock import WALL_ORIGIN_NS

ADMIN: Final = 8
FILLER: Final = {b"f": bytes(PAGE_BYTES), b"m": bytes(PAGE_BYTES)}
"""Constant rows that put a ledger's entries, its latest name and its length on three pages."""

Cut = dict[int, tuple[bytes, ...] | None]
"""The entries of each ledger, or None if it is removed."""


def genesis_with(large: Sequence[int]) -> dict[int, dict[bytes, bytes]]:
    """Return the initial rows of the root, two files and some large ledgers."""
    ledgers = {obj: {TYPE_KEY: ATTRIBUTES_TYPE.encode(), **FILLER} for obj in large}
    return genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS) | two_files()[0] | ledgers


def rows_in(mirror: Mirror, obj: int) -> dict[bytes, bytes]:
    """Return the mirror's rows of one object."""
    return {key[ID_BYTES:]: value for key, value in mirror.rows(obj.to_bytes(ID_BYTES), (obj + 1).to_bytes(ID_BYTES))}


class MirroredLedgers(Ledgers):
    """Ledgers with the type of files, so that a mirror copies them."""

    kind = ATTRIBUTES_TYPE

    def __init__(self, chance: Random) -> None:
        super().__init__(chance)
        self.padded = 0
        self._removing = self._removing / 3
        self.large = [obj for obj in self.objects if chance.random() < 0.25]
        self._known_before: dict[Work, dict[int, int | None]] = {}
        self._cuts: list[Cut] = []
        self._gone: set[int] = set()
        """The ledgers that a mirror has seen removed.  It may forget their tombstones afterwards."""

    def begin(self, objects: Sequence[int]) -> Work:
        work = super().begin(objects)
        self._known_before[work] = self._lengths(self.objects)
        return work

    def mirrored(self, work: Work, mirror: Mirror, is_consistent: bool) -> None:
        """Check a mirror as if it were a query's answer, and keep it for :meth:`judge` if it claims one moment."""
        rows = {obj: rows_in(mirror, obj) for obj in self.objects}
        self._gone |= {obj for obj in self.objects if mirror._notes.version_of(obj) == DEAD}
        cut = {obj: None if obj in self._gone and not rows[obj] else entries(rows[obj]) for obj in self.objects}
        self.fetched(work, list(cut.values()))
        if is_consistent:
            self._cuts.append(cut)
            for obj, names in cut.items():
                if rows[obj] != self._rows_of(obj, names):
                    raise Violation(f"rows: {sorted(rows[obj])} are of no version of {obj:x}")

    def _rows_of(self, obj: int, names: Sequence[bytes] | None) -> Mapping[bytes, bytes]:
        if not names:
            return {}
        rows = {b"e" + place.to_bytes(4): name for place, name in enumerate(names)}
        return rows | {b"l" + names[-1]: b"", b"n": pack(len(names))} | (FILLER if obj in self.large else {})

    def judge(self) -> None:
        super().judge()
        for cut in self._cuts:
            # A removed ledger has seen all of its updates.
            seen = {obj: set(self._entries[obj].values() if names is None else names) for obj, names in cut.items()}
            for work in self.operations:
                if any(work.name in names for names in seen.values()):
                    self._require_with_its_past(work, cut)

    def _require_with_its_past(self, work: Work, cut: Cut) -> None:
        for obj, length in self._known_before[work].items():
            if (names := cut[obj]) is None:
                continue
            if obj == work.removed or (obj in work.least and work.name not in names):
                raise Violation(f"cut: the mirror has {work.name!r}, but not on {obj:x}")
            if length is None or len(names) < length:
                raise Violation(f"cut: the mirror has {work.name!r}, but lacks an earlier update of {obj:x}")


class _CountingMirror(Mirror):
    """The production mirror, which also counts the paths that it takes."""

    def __init__(self, world: ResizeWorld, path: str) -> None:
        super().__init__(world.old.quorums, world.trace, path)
        self._seen = world.seen

    async def _finish_in_pause(self, client) -> bool:
        is_consistent = await super()._finish_in_pause(client)
        self._seen["moments in a hold" if is_consistent else "holds in vain"] += 1
        return is_consistent

    async def _patch(self, source, base, page) -> bool:
        is_patched = await super()._patch(source, base, page)
        self._seen["patches between pages" if page.start[0] else "patches of a copy"] += is_patched
        self._seen["pages of different versions"] += bool(page.start[0]) and not is_patched
        return is_patched

    async def _listen(self, *arguments) -> None:
        listener = self.listener
        await super()._listen(*arguments)
        self._seen["mirrors started over"] += self.listener is not listener


class MirrorWorld(ResizeWorld):
    """One run, in which the mirror is opened, updated and saved several times."""

    ledgers: MirroredLedgers

    def _populate(self) -> None:
        self.journal = self.ledgers = MirroredLedgers(self.chance)
        self.genesis = genesis_with(self.ledgers.large)

    def _new_servers(self) -> ServerSet:
        return self.old

    def run(self) -> None:
        """Run to the end.  Raises Violation."""
        self.trace(f"liars {self.old.liars}, rebuilt {self.old.rebuilt}")
        self._kills_left = self._updates_left = 0
        self.until(lambda: all(server.is_whole() for server in self.old.servers), "the start")
        with TemporaryDirectory() as folder:
            for _ in range(self.chance.choice((2, 3))):
                self._between_updates()
                with closing(_CountingMirror(self, f"{folder}/mirror.db")) as mirror:
                    self.time.run(partial(self._update, mirror))
                    mirror.save()
        self.until(lambda: self._is_idle() and (self._lease is None or self._lease.is_flushed()), "the mounts")
        self._judge()

    def _between_updates(self) -> None:
        self._stage = "between passes"
        self._stir()
        self.until(self._is_idle, "the work between two updates")
        self._reap(self.old)
        if self.chance.random() < 0.15 and not self.old.rebuilt:
            for server in self.old.correct():
                server.restart()
            self._pass(0.1)

    async def _update(self, mirror: Mirror) -> None:
        chance = self.chance
        admin = Key(self, ADMIN, self.old)
        self._stage = "during a pass"
        self._work_left = chance.choice((0, 2, 5))
        self._updates_left = chance.choice((0, 15, 40))
        for mount in self._writers:
            mount.run(partial(self._keep_working, mount))
        if chance.random() < 0.5:
            self.clock.after(chance.uniform(0, 30) * self.delay_s, self._die_in_an_update)
        await trio.sleep(chance.uniform(0, 15) * self.delay_s)
        if self._lease is not None:
            self._lease.contend()
            self.seen["queues at the start"] += not self._lease.is_flushed()
        mtime = 0 if self._lease is None else self._lease.counts["mtime"]
        work = self.ledgers.begin(self.ledgers.objects)
        timeout_s = chance.choice((0.0, 60.0))
        is_consistent = await mirror.update(admin, timeout_s)
        work.ended = self.clock.now
        self._updates_left = 0
        admin.end()
        self.seen["repairs by the mirror"] += admin.client.counters["repairs"]
        self.seen["moments" if is_consistent else "mirrors of no moment"] += 1
        if timeout_s and not is_consistent:
            raise Violation("liveness: the mirror reaches no moment")
        self.ledgers.mirrored(work, mirror, is_consistent)
        if mtime and unpack_attributes(rows_in(mirror, two_files()[1])[ATTRIBUTES_ROW]).mtime < mtime:
            raise Violation(f"write-back: the mirror lacks the acknowledged mtime {mtime}")

    async def _keep_working(self, mount: ResizeClient) -> None:
        while self._updates_left:
            self._updates_left -= 1
            await self._work(mount)

    def _die_in_an_update(self) -> None:
        mount = ResizeClient(self, ADMIN - 1)
        mount.sends_left = self.chance.randrange(1, 3 * self.old.quorums.n)
        self._mounts.append(mount)
        mount.run(partial(self._work, mount))
