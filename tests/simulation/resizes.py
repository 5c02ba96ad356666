"""In these runs a cluster moves to another set of servers while clients work (docs/internals/maintenance.md).

The plan describes the old set, and the seed chooses the new one.  Work and faults come with the mover's own steps, so
they strike when it matters, and a run stays short.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

import trio

from qunfs.maintenance.mirror.copy_progress import CopyProgress
from qunfs.maintenance.resize.objects import ObjectMover
from qunfs.protocol.model.errors import OutcomeUnknown, Removed
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.model.quorum import mask_of, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from tests.simulation.files import Core
from tests.simulation.oracles import Violation
from tests.simulation.resizes_clients import ResizeClient
from tests.simulation.resizes_files import Lease, Lock, two_files
from tests.simulation.resizes_ledgers import Ledgers, reading
from tests.simulation.resizes_mover import Key, SimulatedTime
from tests.simulation.resizes_servers import COPY, OPEN, SEAL, Gated, ServerSet, TwoFaced
from tests.simulation.world import Plan
from tests.support.ledgers import unpack
from tests.support.reference_model import DEAD
from tests.support.simulated_clock import Clock

NEW_SETS: Final = {
    0: ((1, 1), (1, 1), (1, 1), (0, 1), (0, 0)),
    1: ((0, 0), (0, 0), (0, 0), (0, 0), (0, 1), (1, 1), (1, 2), (2, 2), (2, 2)),
    2: ((1, 1), (1, 1), (0, 0)),
}
"""By b of the old set, these are the b and t that a new one may have."""
SECONDS_MAX: Final = 120.0
EVENTS_MAX: Final = 200_000
LAST_READER: Final = 9


class ResizeWorld:
    """This is one run.  It has what the runner needs of a world."""

    SERVER = Gated
    LIAR = TwoFaced

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        self.plan = plan
        self._trace = trace
        self.seed = f"{plan.levels or (plan.b, plan.t)} {plan.mode} {plan.seed}"
        chance = self.chance = Random(self.seed)
        self.clock = Clock()
        self.time = SimulatedTime(self)
        self.seen: Counter[str] = Counter()
        self.limits = replace(DEFAULT_LIMITS, bury_after_s=0.001)
        self.delay_s = chance.choice((0.0003, 0.001))
        self._populate()
        self.old = ServerSet(
            self, recursive_threshold(plan.levels) if plan.levels else threshold(plan.b, plan.t, plan.n), False
        )
        self.new = self._new_servers()
        self.is_sealing = False
        self._writers = [ResizeClient(self, index) for index in range(1, chance.choice((3, 3, 4)))]
        self._lease = Lease(self) if chance.random() < 0.25 else None
        self._lock = Lock(self) if chance.random() < 0.25 else None
        self._on_files = [part for part in (self._lease, self._lock) if part is not None]
        self._mounts = [*self._writers, *(mount for part in self._on_files for mount in part.mounts)]
        self._notes = CopyProgress(":memory:")
        self._kill = trio.CancelScope()
        self._kills_left = chance.choice((0, 0, 1, 2))
        self._restarts_left = chance.choice((0, 0, 1, 2))
        self._work_left = 0
        self._to_rebuild = list(self.old.rebuilt)
        self._swept: set[tuple[str, int]] = set()
        self._stage = "before the passes"

    def _populate(self) -> None:
        self.genesis = two_files()[0]
        self.journal = self.ledgers = Ledgers(self.chance)

    def _new_servers(self) -> ServerSet:
        return ServerSet(self, threshold(*self.chance.choice(NEW_SETS[min(self.plan.b, 2)])), True)

    def trace(self, line: str) -> None:
        if self._trace is not None:
            self._trace(f"{self.clock.now:10.6f}  {line}")

    def until(self, is_done: Callable[[], bool], who: str) -> None:
        """Let things happen.  Raises Violation if that takes too long."""
        clock = self.clock
        while not is_done():
            if clock.now > SECONDS_MAX or clock.events > EVENTS_MAX or not clock.step():
                raise Violation(f"liveness: {who} cannot finish")

    def _pass(self, seconds: float) -> None:
        end = self.clock.now + seconds
        self.clock.after(seconds + 1e-9, lambda: None)
        self.until(lambda: self.clock.now >= end, "the clock")

    def _is_idle(self) -> bool:
        return not any(mount.up and mount.programs for mount in self._mounts)

    # ---- These are the steps of a run.

    def run(self) -> None:
        """Run to the end.  Raises Violation."""
        for servers in (self.old, self.new):
            faults = f"liars {servers.liars}, out of the key's reach {servers.unreached}, rebuilt {servers.rebuilt}"
            self.trace(f"{servers.quorums.n} {servers.name} servers: {faults}")
        self.until(lambda: all(server.is_whole() for server in self.old.servers), "the start")
        for _ in range(self.chance.choice((1, 2, 4))):
            self._stir()
            self.until(self._is_idle, "the first work")
        self._reap(self.old)
        try:
            self.time.run(self._resize)
            self._check_rows()
        finally:
            self._notes.close()
        self._follow()
        self._judge()

    async def _resize(self) -> None:
        while True:
            with trio.CancelScope() as self._kill:
                await self._command()
                return
            self.trace("the mover is killed")
            self.seen["movers killed"] += 1
            with closing(self._notes) as notes:
                self._notes = CopyProgress(":memory:")
                notes.db.backup(self._notes.db)

    async def _command(self) -> None:
        """Do what one run of ``qunfs resize`` does for objects."""
        keys = [Key(self, COPY, self.new)]
        mover = ObjectMover(self.old.quorums, keys[0], self._notes, self.trace)
        try:
            if self.seen["movers killed"] and not await mover.has_all_arrived():
                raise Violation("witness: the new servers seem to have lost something")
            if not self.is_sealing:
                keys.append(Key(self, COPY, self.old))
                await self._copy_beside_mounts(mover, keys[-1])
                await self._rush()
            keys.append(Key(self, SEAL, self.old))
            await mover.finish(keys[-1])
            self.seen["repairs by the mover"] += keys[-1].client.counters["repairs"]
        finally:
            for key in keys:
                key.end()

    async def _copy_beside_mounts(self, mover: ObjectMover, old: Key) -> None:
        for _ in range(self.chance.choice((1, 1, 2))):
            self._stage = "during a pass"
            self._work_left = self.chance.choice((0, 1, 3))
            await mover.one_pass(old, self.chance.choice((0.0, 0.02)))
            self._stage = "between passes"
            self._stir()
            await trio.sleep(self.chance.choice((5, 30)) * self.delay_s)
            await trio.sleep(self._start_reaping(self.old) + self._start_reaping(self.new))

    async def _rush(self) -> None:
        """Much is under way when the seal comes, and one client may die in the middle of an update."""
        chance = self.chance
        self.is_sealing = True
        self._stage = "during a pass"
        self._work_left = 1
        if chance.random() < 0.4:
            self._writers[0].sends_left = chance.randrange(1, 3 * self.old.quorums.n)
        for _ in range(chance.choice((2, 3))):
            self._stir()
            await trio.sleep(chance.uniform(0, 6) * self.delay_s)
        if self._lease is not None and chance.random() < 0.6:
            self._lease.contend()
            await trio.sleep(chance.uniform(5, 20) * self.delay_s)
        for part in self._on_files:
            part.note_seal()
        self.seen["servers never sealed"] += len(self.old.unreached)

    def _follow(self) -> None:
        """Open the new servers, perhaps after a pause that outlasts all leases.  Each mount notices in its own time."""
        chance = self.chance
        self._stage = "after the move"
        self._pass(chance.choice((0.0, 0.0 if self._lease is None else 3.0, 3.0)))
        Key(self, OPEN, self.new)
        self._pass(10 * self.delay_s)
        self._reap(self.new)
        for mount in self._mounts:
            self.clock.after(chance.random() * chance.choice((0.005, 0.2, 1.0)), mount.follow)
        self._stir()
        self.until(lambda: all(mount.servers is self.new or not mount.up for mount in self._mounts), "the move")
        self._stir()
        self.until(lambda: self._is_idle() and (self._lease is None or self._lease.is_flushed()), "the mounts")

    def _judge(self) -> None:
        reader = ResizeClient(self, LAST_READER)
        self._mounts.append(reader)
        if self.new is not self.old:
            reader.follow()
        reader.run(self._read_all)
        for part in self._on_files:
            part.judge()
        self.until(self._is_idle, "the last readers")
        self.ledgers.judge()
        for mount in self._mounts:
            self.seen.update(mount.client.counters)
            for finding in mount.client.findings() if mount.servers is self.new else ():
                if finding.proof and not {finding.server, *finding.others} & set(self.new.liars):
                    raise Violation(f"evidence: {mount.address} takes the correct server {finding.server} for a liar")

    async def _read_all(self) -> None:
        """The first read settles what a dead client has left half done."""
        for _ in range(2):
            work = self.ledgers.begin(self.ledgers.objects)
            (answer,) = await Core().query(reading(self.ledgers.objects, self.ledgers.kind))
            self.ledgers.fetched(work, unpack(answer.value))
            work.ended = self.clock.now

    def _check_rows(self) -> None:
        """Require that a repairable set of new servers has exactly the rows of each version that the notes name."""
        for key, version in self._notes.db.execute("SELECT id, version FROM copied").fetchall():
            obj = int.from_bytes(key)
            for server in self.old.correct():
                heads = [] if server.has_reaped(obj) else server.store.history(obj).records
                for record in [record for record in heads if record.src.pack() == version]:
                    if server.store.has_version(obj, record.src):
                        self._require_copy(obj, list(server.store.open(obj, record.src).scan()))

    def _require_copy(self, obj: int, rows: list[tuple[bytes, bytes]]) -> None:
        same = [
            server.index
            for server in self.new.servers
            if not server.has_reaped(obj)
            and list(server.store.open(obj, server.store.history(obj).head.src).scan()) == rows
        ]
        if not self.new.quorums.contains_repairable(mask_of(same)):
            raise Violation(f"rows: only the new servers {same} have those of {obj:x}")
        self.seen["copies of several pages"] += obj == self.ledgers.padded

    # ---- Work and faults come here.

    def mover_steps(self) -> None:
        """The mover is about to send something."""
        chance = self.chance
        if self._work_left and chance.random() < 0.15:
            self._work_left -= 1
            self._stir()
            self._start_reaping(self.old)
        if self._kills_left and chance.random() < 0.03:
            self._kills_left -= 1
            self.clock.after(3 * self.delay_s * chance.random(), self._kill_mover)
        if self._restarts_left and chance.random() < 0.04:
            self._restarts_left -= 1
            chance.choice(chance.choice((self.old, self.old, self.new)).correct()).restart()
        if self._to_rebuild and chance.random() < 0.05:
            self.old.servers[self._to_rebuild.pop()].restart(loses_disk=True)

    def _kill_mover(self) -> None:
        if self.time.is_running:
            self._kill.cancel()
            self.time.is_wanted = True

    def _stir(self) -> None:
        mount = self.chance.choice(self._writers)
        for _ in range(self.chance.choice((1, 1, 2))):
            mount.run(partial(self._work, mount))
        for part in self._on_files:
            part.stir()

    async def _work(self, mount: ResizeClient) -> None:
        work, call = self.ledgers.draw()
        self.trace(f"{mount.address} begins {work}")
        try:
            answer = unpack(await Core().update(call) if work.is_update else (await Core().query(call))[0].value)
        except Removed:
            answer = DEAD
        except OutcomeUnknown:
            self.seen["lost answers"] += 1
            self.ledgers.lost(work)
            return
        self.trace(f"{mount.address} is told of {work.name.decode()}: {answer}")
        work.ended = self.clock.now
        (self.ledgers.updated if work.is_update else self.ledgers.fetched)(work, answer)

    def _reap(self, servers: ServerSet) -> None:
        self._pass(self._start_reaping(servers))

    def _start_reaping(self, servers: ServerSet) -> float:
        """Mostly have a set reap the ledgers that have died since it last did.  Return how long that takes."""
        dead = {(servers.name, obj) for obj in self.ledgers.objects if _is_final(servers, obj)}
        if dead <= self._swept or self.chance.random() < 0.3:
            return 0.0
        self._swept |= dead
        sweeps = self.chance.choice((2, 3))
        stage = self._stage
        for sweep in range(sweeps):
            self.clock.after(0.005 + 15 * sweep * self.delay_s, servers.sweep)

        def count() -> None:
            is_reaped = any(server.has_reaped(obj) for _, obj in dead for server in servers.correct())
            self.seen["burials at the new servers" if servers.is_new else f"burials {stage}"] += is_reaped

        seconds = 0.005 + 15 * sweeps * self.delay_s
        self.clock.after(seconds, count)
        return seconds


def _is_final(servers: ServerSet, obj: int) -> bool:
    stores = [server.store for server in servers.correct() if not server.has_reaped(obj)]
    return any(store.open(obj, store.history(obj).head.src).get(FINAL_KEY) is not None for store in stores)
