"""Time the steps alternately on qunfs mounts, a FUSE passthrough, its backing directory and other file systems.

The resulting files are verified only after the last step and a remount.  Verification therefore warms no cache for a
timed step, and it reads the replicas' state instead of the mount's cache.
"""

import contextlib
import os
import resource
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean, geometric_mean
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.harness.cpu_usage import cpu_s, rss_bytes
from qunfs.bench.harness.mounting import NOT_COUNTED, traffic
from qunfs.bench.harness.result_format import (
    FOREIGN_MAX,
    PERCENTILE_FIELDS,
    Figures,
    medians_of_parts,
    per,
    record,
    significant,
)
from qunfs.bench.harness.rounds import in_rounds
from qunfs.bench.harness.runs import (
    FaultScope,
    MeasurementInterval,
    OnProgress,
    Servers,
    combined,
    sample_resources,
    undisturbed,
)
from qunfs.bench.harness.targets import (
    BenchmarkTarget,
    adjust_disturbance,
    name_of,
    processes_behind,
    set_shares,
)
from qunfs.bench.workloads.work.steps import CommandWorkload, Step

_WHAT: Final = {"workload": "work", "operation": "all steps"}
_UNKNOWN: Final = {**NOT_COUNTED, "latency_us": dict.fromkeys(PERCENTILE_FIELDS), "projected_ops_per_s": None}


def in_turns(
    job: CommandWorkload,
    targets: Sequence[BenchmarkTarget],
    repeat: int,
    attempts: int,
    step: OnProgress,
    on_progress: OnProgress,
) -> list[Figures]:
    """Time the job's commands on each file system, and return a result record for each, with a part per command.

    Raises LocalError if a command fails or its result is wrong.
    """

    def once(target: BenchmarkTarget, strike: FaultScope) -> Figures:
        run = _all_steps(job, target, processes_behind(targets), on_progress, strike)
        return record(target.configuration | _WHAT, [run], entries=job.entries, seed=job.seed, **job.postmark)

    trials = [partial(target.trial, partial(once, target)) for target in targets]
    return take_turns(targets, trials, repeat, attempts, step, on_progress)


def take_turns(
    targets: Sequence[BenchmarkTarget],
    trials: Sequence[Callable[[], Figures]],
    repeat: int,
    attempts: int,
    step: OnProgress,
    on_progress: OnProgress,
) -> list[Figures]:
    """Measure each file system once per round, and return result records with medians and speed ratios between them."""

    def turn(trial: Callable[[], Figures], _round: int) -> list[Figures]:
        return [undisturbed(trial, attempts, on_progress)]

    def set_ratios(records: Sequence[Figures]) -> None:
        set_shares([target.configuration for target in targets], [result["runs"][0] for result in records])

    turns = [
        (name_of(target.configuration), partial(turn, trial)) for target, trial in zip(targets, trials, strict=True)
    ]
    records = in_rounds(repeat, turns, step, set_ratios)
    return [{**result, "parts": medians_of_parts([run["parts"] for run in result["runs"]])} for result in records]


def _all_steps(
    job: CommandWorkload, target: BenchmarkTarget, others: Sequence[int], on_progress: OnProgress, strike: FaultScope
) -> Figures:
    """Run all commands once on one file system, remounting before each cold-cache one.  Then verify and clean up."""
    top = target.root / "work"
    what = name_of(target.configuration)
    parts = []

    warm = [step for step in job.steps if not step.cold]
    cold = [[step] for step in job.steps if step.cold]
    mounts = [warm, *cold]  # The steps to run on each new mount.
    if job.leaves_results and not cold:
        mounts.append([])  # The results must be checked on a mount that has not written them.
    for steps in mounts:
        with target.mounted() as serving:
            if steps is warm:
                top.mkdir()
            for step in steps:
                on_progress(f"{what}: {step.name}")
                if step.name in job.measured:
                    # Several steps write the same tree.
                    with checked_run(target.root, stores_all=step.name == "postmark"):
                        parts.append(measure(job, step, top, target, serving, others, strike))
                else:
                    job.run(step.before, top)
                    job.check_output(step, job.run(step.command, top))
            if steps is mounts[-1]:
                on_progress(f"{what}: checking and cleaning up")
                job.check_results(top)
                remove_tree(top)
    return whole(parts, target.servers)


def measure(
    job: CommandWorkload,
    step: Step,
    top: Path,
    target: BenchmarkTarget,
    serving: Sequence[int],
    others: Sequence[int],
    strike: FaultScope = contextlib.nullcontext,
    *,
    operations: int | None = None,
) -> Figures:
    """Run, time and check one command.  By default, each file or directory of the test tree counts as one operation.

    ``serving`` are the pids of the mount's processes, and ``others`` the pids of the benchmark's other processes.
    """
    servers = target.servers
    is_local_baseline = target.configuration["b"] is None and "rival" not in target.configuration
    os.sync()  # Flush earlier writes, so that their disk I/O does not fall into this step.
    # Do not flush the files that the untimed preparation writes: freeing their disk blocks would dominate the time of
    # rm on any file system.
    job.run(step.before, top)
    if job.writes:
        # Sync only the directory's entries, because other file systems would not sync the files under it either.
        sync_directory(top, names_only=True)
    before = sample_resources(servers.pids(), servers.ask(), [*serving, *others])
    programs_s = _children_cpu_s()
    mount_s = sum(map(cpu_s, serving))
    with strike():
        began = time.monotonic()
        output = job.run(step.command, top)
        # Skip the sync on the FUSE passthrough and the plain directory.  It would wait for the local disk, which a
        # qunfs mount does not.
        if job.writes and not is_local_baseline:
            sync_directory(top, names_only=True)
        seconds = time.monotonic() - began
    programs_s = _children_cpu_s() - programs_s
    mount_s = sum(map(cpu_s, serving)) - mount_s
    after = sample_resources(servers.pids(), servers.ask(), [*serving, *others])
    job.check_output(step, output)

    memory_mb = max(map(rss_bytes, serving), default=0) / 1e6
    counters = traffic(before, after, servers.q)
    window = MeasurementInterval(servers.n, servers.q, before)
    operations = operations or job.entries
    # The zeros only supply the number of operations.  A command has no latencies of single operations.
    figures = window.figures(after, [0] * operations, None, mount_s, memory_mb, counters, programs_s)
    timed = {"seconds": significant(seconds), "ops_per_s": per(operations, seconds)}
    return adjust_disturbance(target, {"operation": step.name, "cold": step.cold, **figures, **timed})


def _children_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def whole(parts: Sequence[Figures], servers: Servers) -> Figures:
    """Combine the steps' results into the result of one run.

    Its rate is the geometric mean of the steps' rates, so the ratio between two runs is the geometric mean of the
    per-step ratios.  Cold steps are left out, unless there are no others.
    """
    counted = [part for part in parts if not part["cold"]] or parts
    lengths = [part["seconds"] for part in parts]
    others = {
        name: significant(fmean([part[name] for part in parts], lengths)) for name in ("foreign_cpu", "stolen_cpu")
    }
    return {
        **combined(counted, [0], servers.n, servers.q),
        **_UNKNOWN,
        **others,
        "disturbed": others["foreign_cpu"] > FOREIGN_MAX,
        "ops_per_s": significant(geometric_mean(part["ops_per_s"] for part in counted)),
        "parts": [{**part, **_UNKNOWN} for part in parts],
    }
