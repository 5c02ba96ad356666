"""Measure the maintenance commands on a large cluster while a mount works, and a mount beside a scheduled scrub.

This is ``qunfs bench room --upkeep``.  A *job* is one run of a maintenance command: a snapshot, a scrub, a rebuild, gc
or fsck.  The last two are called *scans* here.

The timers make a job pay for pruning what it writes, and keep scans for removed objects out of the way.  The servers
restart before gc and fsck, to empty their caches.  A fixed computation is timed during each job, to show whether the
machine's speed has changed.
"""

import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import fmean
from typing import Final

import trio

from qunfs.admin.compact import MaintenanceRunner
from qunfs.admin.servers import start_upkeep, stop_upkeep
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.harness.cpu_usage import cpu_s, foreign, peak_rss_mib, sample_cpu, wait_for
from qunfs.bench.harness.replicas import configuration, running_pids
from qunfs.bench.harness.result_format import FOREIGN_MAX, MEASURED, Figures, per, record
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.soak.churn import ChurnWorkload
from qunfs.bench.system import System, command_line, mount, unmount
from qunfs.bench.workloads.scale.tree_loader import fill
from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import open_client
from qunfs.client.driver.registers import open_registers
from qunfs.cluster.times import Times
from qunfs.host import processes
from qunfs.host.processes import children_of
from qunfs.maintenance.upkeep import job_records
from qunfs.maintenance.upkeep.schedule import JobRecord, minute_or
from qunfs.net.blocks import placing
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import require_running

TIMES: Final = Times(rest_after_s=10.0, bury_after_s=2 * 86400.0)
"""Prune old versions soon, and postpone the replicas' scan for missed removals.

By default, both happen minutes after a change or a restart, so their cost would fall only into long jobs.
"""
_SCANS: Final = {"gc": "contents gc", "fsck": "fsck"}
"""The command of each scan, by job name.  Unlike the other jobs, a scan does the same work when it is repeated."""
_CHURNED_FILES: Final = 50
_PAUSE_S: Final = 0.5
"""The mount's pause between two transactions during a job."""
_START_SECONDS_MAX: Final = 120
_PRUNE_SECONDS_MAX: Final = 3600


def require_space(system: System, files: int, size: int) -> None:
    """Raise LocalError unless the disk can hold the tree, with a third more copies of its blocks than needed."""
    cluster = system.cluster
    free = shutil.disk_usage(system.directory).free
    needed = size * placing.copies(cluster.quorums) * 4 // 3 + files * cluster.n * 2500 + cluster.reserve_bytes
    if free < needed:
        raise LocalError(f"this needs {needed / 1e9:.1f} GB of disk, and {free / 1e9:.1f} GB are free; try --in")


class UpkeepBenchmark:
    """The benchmark on one empty cluster with replicated contents.  Methods raise LocalError and OSError."""

    def __init__(self, system: System, files: int, size: int, step: OnProgress) -> None:
        """Load ``files`` files of one block each that hold ``size`` bytes in all, prune, and mount."""
        self._system = system
        self._cluster = system.cluster
        self._step = step
        self._names = fill(system, files, step, size // files)
        trio.run(self._prune)
        config = configuration(system, "room", operation="upkeep", clients=1, processes=1)
        self.result = record(dict.fromkeys(MEASURED) | config, [{}], files=files, bytes=size, jobs=[], checked=False)
        mount(system, client="client-2")
        (system.mountpoint / "churn").mkdir()
        self._churn = ChurnWorkload(system.mountpoint / "churn")
        for _ in range(_CHURNED_FILES):
            self._churn.grow()

    def run_jobs(self) -> Iterator[Figures]:
        """Run the jobs.  Add each one's figures to ``result``, and yield them."""
        snapshot = self._job("snapshot", "snapshot take")
        yield snapshot
        # A scrub takes a few times as long as a snapshot, so this spreads the restarts over it at any size.
        yield self._job("scrub", "contents scrub", restart_every_s=snapshot["seconds"] / 4)
        lost = self._cluster.n // 2
        processes.stop(self._cluster, [lost])
        remove_tree(self._cluster.data_directory(lost))
        remove_tree(self._cluster.blocks_directory(lost))
        rebuild = self._job("rebuild", f"rebuild --server {lost} --durability {self._system.durability}")
        if not rebuild["exit_code"]:
            trio.run(self._prune)
        yield rebuild
        yield from map(self._scan, _SCANS)

    def repeat_scan(self) -> None:
        """If the last job was a scan, run it twice more.  Keep a failed run's figures, or else the median run's."""
        jobs = self.result["jobs"]
        first = jobs[-1]
        name = first["job"]
        if name not in _SCANS:
            return
        runs = sorted([first, self._scan(name), self._scan(name)], key=lambda run: run["processor_s"])
        del jobs[-2:]  # The two new runs have added themselves.
        spent = [run["processor_s"] for run in runs]
        failed = [run for run in runs if run["exit_code"]]
        kept = failed[0] if failed else runs[1]
        first |= kept | {"runs_processor_s": spent}

    def _scan(self, name: str) -> Figures:
        """Restart the servers to empty their caches, unless the rebuild has failed, and run a scan.

        With warm caches, a small cluster would have an advantage, because most of its objects fit in them.
        """
        if not any(job["exit_code"] for job in self.result["jobs"] if job["job"] == "rebuild"):
            self._restart(range(self._cluster.n))
            self._churn.transaction()  # The mount reconnects before the timing begins.
        return self._job(name, _SCANS[name])

    def _restart(self, servers: Sequence[int]) -> None:
        processes.stop(self._cluster, servers)
        processes.start_and_wait(self._cluster, servers, self._system.arguments)
        require_running(self._cluster, servers)

    def check(self) -> None:
        """Verify the mount's own files through a new mount, which has nothing cached."""
        unmount(self._system)
        mount(self._system, client="client-2")
        self._churn.check()
        self.result["checked"] = True

    async def _prune(self) -> None:
        """Prune old versions and rewrite the databases now, so that this does not count for the next job."""
        self._step("pruning old versions")
        async with open_client(self._cluster, self._system.clients[0], REGISTRY) as core:
            maintenance = MaintenanceRunner(core, _PRUNE_SECONDS_MAX, lambda _: None)
            await maintenance.rest()
            await maintenance.rewrite()
        if maintenance.left:
            raise LocalError("; ".join(f"replica {server} {why}" for server, why in maintenance.left.items()))

    def _job(self, name: str, words: str, restart_every_s: float | None = None) -> Figures:
        with checked_run(self._system.mountpoint):
            return self._run_job(name, words, restart_every_s)

    def _run_job(self, name: str, words: str, restart_every_s: float | None) -> Figures:
        """Run the qunfs command ``words`` while the mount does light work, and return its figures.

        With ``restart_every_s``, restart one server after the other meanwhile, each at most once.
        """
        self._step(f"{len(self._names):,} files: qunfs {words}")
        before = self._servers_cpu_s()
        began = sample_cpu(self._system.mount_pids())
        restarts = 0
        log = self._system.scratch / f"{name}.log"
        after = dict(before)
        ended = threading.Event()
        with log.open("wb") as out:
            command = command_line(self._system, *words.split())
            child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
        pool = ThreadPoolExecutor()
        try:
            usage = pool.submit(_follow, child, ended)
            waits = pool.submit(self._work, ended)
            while restart_every_s and restarts < self._cluster.n and not ended.wait(restart_every_s):
                after |= self._servers_cpu_s()  # The kernel forgets a process's time when it exits.
                self._step(f"restarting server {restarts}")
                self._restart([restarts])
                restarts += 1
            job = {"job": name, **usage.result(), "restarts": restarts}
            job |= {"transactions": len(waits.result()), "longest_transaction_s": max(waits.result())}
        finally:
            pool.shutdown(wait=False)  # After an interruption, the cluster's teardown ends what the threads wait for.
        job["servers_s"] = sum(now - before.get(pid, 0) for pid, now in (after | self._servers_cpu_s()).items())
        job["processor_s"] = job["command_s"] + job["servers_s"]
        job["foreign_cpu"] = foreign(began, sample_cpu(self._system.mount_pids()), job["processor_s"]).share
        job["disturbed"] = job["foreign_cpu"] > FOREIGN_MAX
        job["message"] = processes.tail_of(log) if job["exit_code"] else ""
        job["copies_percent"] = trio.run(self._copies_percent) if name in ("scrub", "gc") else None
        self.result["jobs"].append(job)
        self.result["disturbed"] = self.result["disturbed"] or job["disturbed"]
        return job

    def _work(self, ended: threading.Event) -> list[float]:
        """Do light work on the mount until ``ended`` is set, and return the seconds that each transaction took."""
        waits: list[float] = []
        while not waits or not ended.wait(_PAUSE_S):
            began = time.monotonic()
            self._churn.transaction()
            waits.append(time.monotonic() - began)
        return waits

    def _servers_cpu_s(self) -> dict[int, float]:
        return {pid: cpu_s(pid) for replica in running_pids(self._cluster) for pid in (replica, *children_of(replica))}

    async def _copies_percent(self) -> float:
        """Return the stored copies of the loaded files' blocks, as a percentage of those needed."""
        blocks = BlockClient(self._cluster)
        async with blocks.running(connect_s=_START_SECONDS_MAX):
            copies = sum([sum(await blocks.has(server, self._names)) for server in range(self._cluster.n)])
        return per(100 * copies, len(self._names) * placing.copies(self._cluster.quorums))

    def run_scheduled(self, seconds: float) -> None:
        """Measure the mount's full speed just before and during a scheduled scrub, and add both to ``result``.

        The upkeep process starts the scrub, and records its state in a register.  This method reads that record after
        each second of work, to learn whether the scrub is running.  It measures at most ``seconds`` of the scrub.
        """

        async def scrub_record(new: JobRecord | None = None) -> JobRecord:
            client = self._system.clients[0]
            async with open_registers(self._cluster, client=client) as registers:
                if new is not None:
                    await job_records.write(registers, "scrub", client, new)
                return await job_records.current(registers, "scrub", client)

        self._step("waiting a minute for upkeep to begin a scrub")
        last = trio.run(scrub_record, JobRecord(since=0))
        if why_not := start_upkeep(self._cluster):
            raise LocalError(why_not)
        time.sleep(max(0, minute_or(self._cluster.times.scrub_every_s) - seconds - 2))
        alone = list[float]()
        beside = list[float]()
        while len(beside) < seconds and len(alone) < _START_SECONDS_MAX and not (last.has_run or last.failures):
            began = time.monotonic()
            done = 0
            was_running = bool(last.runner)
            while (elapsed := time.monotonic() - began) < 1:
                self._churn.transaction()
                done += 1
            last = trio.run(scrub_record)
            is_running = bool(last.runner)
            # A second in which the scrub began or ended counts for neither.
            if was_running and is_running:
                beside.append(done / elapsed)
            elif not was_running and not is_running:
                alone.append(done / elapsed)
        stop_upkeep(self._cluster)
        if last.failures or not (alone and beside):
            raise LocalError(f"the scheduled scrub was not measured: {last.trouble or 'try more --files'}")
        speeds = {"alone_per_s": fmean(alone), "beside_per_s": fmean(beside), "share": fmean(beside) / fmean(alone)}
        self.result["scheduled"] = {**speeds, "seconds": len(beside)}


def _follow(child: subprocess.Popen[bytes], ended: threading.Event) -> Figures:
    """Wait for a command, set ``ended``, and return the command's figures.

    Peak memory is polled, because the ``ru_maxrss`` of a child starts at the value of the process that forked it.
    """
    began = time.monotonic()
    peak_mib = 0.0
    loops_s = [_fixed_loop_s()]
    try:
        while not os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            peak_mib = max(peak_mib, peak_rss_mib(child.pid))
            time.sleep(0.05)
            loops_s.append(_fixed_loop_s())
    finally:
        ended.set()
    spent = {"seconds": time.monotonic() - began, "command_s": wait_for(child).processor_s}
    return {"exit_code": child.returncode, **spent, "memory_mib": peak_mib, "fixed_loop_s": fmean(loops_s)}


def _fixed_loop_s() -> float:
    """Time a fixed piece of work, to gauge the processor's speed.  On a shared machine, that can halve for minutes."""
    began = time.thread_time()
    for number in range(4000):
        str(number)
    return time.thread_time() - began
