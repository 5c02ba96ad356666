"""The maintenance commands on a large cluster while a mount works, and a mount beside a scheduled scrub."""

import shutil
import threading
import time
from dataclasses import dataclass
from statistics import fmean
from typing import ClassVar, Final

import trio

from qunfs.admin.compact import MaintenanceRunner
from qunfs.admin.servers import start_upkeep, stop_upkeep
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.probed_tree import ProbedTree, probed_tree
from qunfs.bench.jobs.tree_loader import fill
from qunfs.bench.jobs.whole_cluster import WholeClusterJob, restart
from qunfs.bench.measure import usage
from qunfs.bench.measure.meter import Meter, Timed, per
from qunfs.bench.rows import Case
from qunfs.bench.system import System, processes_of
from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import open_client
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster
from qunfs.cluster.times import Times
from qunfs.host import processes
from qunfs.maintenance.upkeep import job_records
from qunfs.maintenance.upkeep.schedule import JobRecord, minute_or
from qunfs.net.blocks import placing
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError

_PAUSE_S: Final = 0.5
"""The probe's pause between two transactions during a command."""
_START_SECONDS_MAX: Final = 120
_PRUNE_SECONDS_MAX: Final = 3600


@dataclass
class Upkeep(WholeClusterJob):
    """Run a snapshot, a scrub with a rolling restart, the rebuild of a lost disk, gc and fsck, beside a mount.

    A command that fails does not end the run.  Its part has the ``exit_code`` and the ``message``.
    """

    contents: ClassVar[str] = "replicated"
    files: int = 1000
    size: int = 30_000_000
    """The bytes of all files, each of which has one block."""
    scheduled_s: float = 0.0
    """If not 0, measure only the mount's speed, for at most so long, during a scheduled scrub."""

    @property
    def case(self) -> Case:
        return Case(workload="room", operation="upkeep", settings=frozendict(files=self.files, bytes=self.size))

    @property
    def times(self) -> Times:
        """Prune old versions soon, and postpone the replicas' scan for missed removals.

        By default, both happen minutes after a change or a restart, so their cost would fall only into long commands.
        """
        return Times(rest_after_s=10.0, bury_after_s=2 * 86400.0)

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        cluster = system.cluster
        free = shutil.disk_usage(system.directory).free
        # Allow for a third more copies than needed.
        blocks = self.size * placing.copies(cluster.quorums) * 4 // 3
        needed = blocks + self.files * cluster.n * 2500 + cluster.reserve_bytes
        if free < needed:
            raise LocalError(f"this needs {needed / 1e9:.1f} GB of disk, and {free / 1e9:.1f} GB are free; try --in")
        names = fill(system, self.files, meter.progress, self.size // self.files)
        trio.run(_prune, system, meter)
        with probed_tree(target, meter, self.files) as tree:
            if self.scheduled_s:
                _scheduled(system, meter, tree, self.scheduled_s)
            else:
                _commands(target, meter, tree, names)


def _commands(target: Target, meter: Meter, tree: ProbedTree, names: list[bytes]) -> None:
    system = target.system
    cluster = system.cluster

    def run(part: str, words: str, restart_every_s: float = 0) -> Timed:
        before = usage.Processes(target.server_pids())
        restarted: list[usage.Processes] = []

        def restart_each(ended: threading.Event) -> None:
            while restart_every_s and (server := len(restarted)) < cluster.n and not ended.wait(restart_every_s):
                # The kernel forgets a process's time when it exits.
                restarted.append(usage.Processes([target.server_pids()[server]]))
                restart(system, [server])

        timed = tree.command(part, words, _PAUSE_S, codes=None, meanwhile=restart_each).timed
        servers_s = sum(one.since(before) for one in (*restarted, usage.Processes(target.server_pids())))
        timed.extra |= {"servers_s": servers_s, "processor_s": servers_s + timed.client_cpu_s}
        timed.extra["restarts"] = len(restarted)
        timed.extra["copies_percent"] = trio.run(_copies_percent, cluster, names) if part in ("scrub", "gc") else None
        return timed

    snapshot = run("snapshot", "snapshot take")
    # A scrub takes a few times as long as a snapshot, so this spreads the restarts over it at any size.
    run("scrub", "contents scrub", restart_every_s=snapshot.seconds / 4)

    lost = cluster.n // 2
    target.servers.dead.add(lost)
    processes.stop(cluster, [lost])
    remove_tree(cluster.data_directory(lost))
    remove_tree(cluster.blocks_directory(lost))
    is_rebuilt = not run("rebuild", f"rebuild --server {lost} --durability {system.durability}").extra["exit_code"]
    if is_rebuilt:
        target.servers.dead.remove(lost)
        meter.silent.discard(lost)
        trio.run(_prune, system, meter)

    for part, words in (("gc", "contents gc"), ("fsck", "fsck")):
        if is_rebuilt:  # Warm caches would favour a small cluster, because most of its objects fit in them.
            restart(system, range(cluster.n))
            tree.transaction()  # The mount reconnects before the timing begins.
        run(part, words)


async def _prune(system: System, meter: Meter) -> None:
    """Prune old versions and rewrite the databases now, so that this does not count for the next command."""
    meter.progress("pruning old versions")
    async with open_client(system.cluster, system.clients[0], REGISTRY) as core:
        maintenance = MaintenanceRunner(core, _PRUNE_SECONDS_MAX, lambda _: None)
        await maintenance.rest()
        await maintenance.rewrite()
    if maintenance.left:
        raise LocalError("; ".join(f"replica {server} {why}" for server, why in maintenance.left.items()))


async def _copies_percent(cluster: Cluster, names: list[bytes]) -> float:
    """Return the stored copies of some blocks, as a percentage of those needed."""
    blocks = BlockClient(cluster)
    async with blocks.running(connect_s=_START_SECONDS_MAX):
        copies = sum([sum(await blocks.has(server, names)) for server in range(cluster.n)])
    return per(100 * copies, len(names) * placing.copies(cluster.quorums))


def _scheduled(system: System, meter: Meter, tree: ProbedTree, seconds: float) -> None:
    """Measure the mount's full speed just before and during a scheduled scrub.

    The upkeep process starts the scrub, and records its state in a register, which is read after each second of work.
    """

    async def scrub_record(new: JobRecord | None = None) -> JobRecord:
        client = system.clients[0]
        async with open_registers(system.cluster, client=client) as registers:
            if new is not None:
                await job_records.write(registers, "scrub", client, new)
            return await job_records.current(registers, "scrub", client)

    meter.progress("waiting a minute for upkeep to begin a scrub")
    last = trio.run(scrub_record, JobRecord(since=0))
    if why_not := start_upkeep(system.cluster):
        raise LocalError(why_not)
    meter.own_pids.update(processes_of(system.directory))
    time.sleep(max(0, minute_or(system.cluster.times.scrub_every_s) - seconds - 2))
    alone = list[float]()
    beside = list[float]()
    with meter.timed("scheduled") as timed:
        while len(beside) < seconds and len(alone) < _START_SECONDS_MAX and not (last.has_run or last.failures):
            was_running = bool(last.runner)
            speed = tree.speed(1)
            last = trio.run(scrub_record)
            if was_running == bool(last.runner):  # A second in which the scrub began or ended counts for neither.
                (beside if was_running else alone).append(speed)
    stop_upkeep(system.cluster)
    if last.failures or not (alone and beside):
        raise LocalError(f"the scheduled scrub was not measured: {last.trouble or 'try more --files'}")
    timed.operations = round(sum(alone + beside))
    timed.seconds = len(alone + beside)
    meter.whole().extra |= {
        "scheduled.alone_per_s": fmean(alone),
        "scheduled.beside_per_s": fmean(beside),
        "scheduled.seconds": len(beside),
    }
