"""The steps on each kind of mount, on a passthrough, on the directory beneath and on rivals, in turns.

Results are read only at the end of a turn and after a remount.  So checking warms no cache for a step, and it sees what
the replicas have instead of what a mount remembers.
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
from qunfs.bench.harness.document import (
    FOREIGN_MAX,
    PERCENTILE_FIELDS,
    Figures,
    medians_of_parts,
    per,
    record,
    significant,
)
from qunfs.bench.harness.mounting import NOT_COUNTED, traffic
from qunfs.bench.harness.places import Place as Place
from qunfs.bench.harness.places import judged, processes_behind
from qunfs.bench.harness.places import mounts_of as mounts_of
from qunfs.bench.harness.places import name_of as name_of
from qunfs.bench.harness.places import set_shares as set_shares
from qunfs.bench.harness.places import yardsticks as yardsticks
from qunfs.bench.harness.processor import cpu_s, rss_bytes
from qunfs.bench.harness.rounds import in_rounds
from qunfs.bench.harness.runs import Servers, Strike, Tell, Window, combined, look, undisturbed
from qunfs.bench.workloads.work.steps import Job, Step

_WHAT: Final = {"workload": "work", "operation": "all steps"}
_UNKNOWN: Final = {**NOT_COUNTED, "latency_us": dict.fromkeys(PERCENTILE_FIELDS), "projected_ops_per_s": None}


def in_turns(job: Job, places: Sequence[Place], repeat: int, attempts: int, step: Tell, tell: Tell) -> list[Figures]:
    """A record for each place, with a part for each step.  Raises LocalError when a step fails or does wrong."""

    def once(place: Place, strike: Strike) -> Figures:
        run = _all_steps(job, place, processes_behind(places), tell, strike)
        return record(place.configuration | _WHAT, [run], entries=job.entries, seed=job.seed, **job.postmark)

    trials = [partial(place.trial, partial(once, place)) for place in places]
    return take_turns(places, trials, repeat, attempts, step, tell)


def take_turns(
    places: Sequence[Place], trials: Sequence[Callable[[], Figures]], repeat: int, attempts: int, step: Tell, tell: Tell
) -> list[Figures]:
    """Run each place's trial in every round, and return the medians with the ratios between the places."""

    def turn(trial: Callable[[], Figures], _round: int) -> list[Figures]:
        return [undisturbed(trial, attempts, tell)]

    def set_ratios(records: Sequence[Figures]) -> None:
        set_shares([place.configuration for place in places], [one["runs"][0] for one in records])

    turns = [(name_of(place.configuration), partial(turn, trial)) for place, trial in zip(places, trials, strict=True)]
    records = in_rounds(repeat, turns, step, set_ratios)
    return [{**one, "parts": medians_of_parts([run["parts"] for run in one["runs"]])} for one in records]


def _all_steps(job: Job, place: Place, others: Sequence[int], tell: Tell, strike: Strike) -> Figures:
    top, what = place.root / "work", name_of(place.configuration)
    parts = []

    warm, cold = [step for step in job.steps if not step.cold], [[step] for step in job.steps if step.cold]
    mounts = [warm, *cold] if cold or not job.leaves_results else [warm, []]
    for steps in mounts:
        with place.mounted() as serving:
            if steps is warm:
                top.mkdir()
            for step in steps:
                tell(f"{what}: {step.name}")
                if step.name in job.measured:
                    parts.append(measure(job, step, top, place, serving, others, strike))
                else:
                    job.run(step.before, top)
                    job.check_output(step, job.run(step.command, top))
            if steps is mounts[-1]:
                tell(f"{what}: checking and clearing up")
                job.check_results(top)
                job.run(f"rm -rf {top.name}", place.root)
    return whole(parts, place.servers)


def measure(
    job: Job,
    step: Step,
    top: Path,
    place: Place,
    serving: Sequence[int],
    others: Sequence[int],
    strike: Strike = contextlib.nullcontext,
) -> Figures:
    """Run and check one step.  Each entry of the tree counts as an operation.

    ``serving`` are the mount's processes, and ``others`` the rest of those that belong to the benchmark.
    """
    servers, is_yardstick = place.servers, place.configuration["b"] is None and "rival" not in place.configuration
    os.sync()  # or what was written before goes to the disk meanwhile
    job.run(step.before, top)  # not synced: freeing blocks on the disk would be most of rm's time, everywhere
    if job.writes:
        sync_directory(top, names_only=True)  # no rival would sync the files below
    before = look(servers.pids(), servers.ask(), [*serving, *others])
    programs_s, mount_s = _children_cpu_s(), sum(map(cpu_s, serving))
    with strike():
        began = time.monotonic()
        output = job.run(step.command, top)
        if job.writes and not is_yardstick:  # there it would wait for the local disk, which a mount of ours does not
            sync_directory(top, names_only=True)
        seconds = time.monotonic() - began
    programs_s, mount_s = _children_cpu_s() - programs_s, sum(map(cpu_s, serving)) - mount_s
    after = look(servers.pids(), servers.ask(), [*serving, *others])
    job.check_output(step, output)

    memory_mb, counters = max(map(rss_bytes, serving), default=0) / 1e6, traffic(before, after, servers.q)
    window = Window(servers.n, servers.q, before)
    figures = window.figures(after, [0] * job.entries, None, mount_s, memory_mb, counters, programs_s)
    timed = {"seconds": significant(seconds), "ops_per_s": per(job.entries, seconds)}
    return judged(place, {"operation": step.name, "cold": step.cold, **figures, **timed})


def _children_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def whole(parts: Sequence[Figures], servers: Servers) -> Figures:
    """Sum up a turn.  Its rate is the geometric mean of the steps', so a ratio of two is that of the steps' ratios."""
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
