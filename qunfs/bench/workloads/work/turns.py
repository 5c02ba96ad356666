"""The steps on each kind of mount, on a passthrough and on the directory beneath, in turns.

Results are read only at the end of a turn and after a remount.  So checking warms no cache for a step, and it sees what
the replicas have instead of what a mount remembers.
"""

import contextlib
import os
import resource
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean, geometric_mean
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.bench.harness.document import (
    FOREIGN_MAX,
    PERCENTILE_FIELDS,
    WITHOUT_SERVERS,
    Figures,
    medians_of_parts,
    per,
    record,
    significant,
)
from qunfs.bench.harness.mounting import (
    NOT_COUNTED,
    NoServers,
    mounted_with,
    passed_through,
    passthrough_directories,
    traffic,
)
from qunfs.bench.harness.processor import cpu_s, rss_bytes
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.rounds import in_rounds, set_ratio
from qunfs.bench.harness.runs import Servers, Tell, Window, combined, look, undisturbed
from qunfs.bench.system import System
from qunfs.bench.workloads.work.steps import Job, Step

_WHAT: Final = {"operation": "all steps", "clients": 1, "processes": 1}
_UNKNOWN: Final = {**NOT_COUNTED, "latency_us": dict.fromkeys(PERCENTILE_FIELDS), "projected_ops_per_s": None}


@dataclass(frozen=True, slots=True)
class Place:
    """Where work is done."""

    configuration: Figures
    root: Path
    servers: Servers
    mounted: Callable[[], contextlib.AbstractContextManager[Sequence[int]]]
    """Mounts it afresh for a block, which is given the processes that serve it."""


def mounts_of(system: System, servers: Servers, variants: Mapping[str, str]) -> list[Place]:
    """A system that is not mounted, with each variant's options."""
    return [
        Place(
            configuration(system, "work", variant=variant, **_WHAT),
            system.mountpoint,
            servers,
            partial(mounted_with, system, options),
        )
        for variant, options in variants.items()
    ]


def yardsticks(scratch: Path, timeout_s: float) -> list[Place]:
    """A passthrough and the directory beneath it."""
    below, top = passthrough_directories(scratch)

    @contextlib.contextmanager
    def passthrough() -> Iterator[Sequence[int]]:
        with passed_through(below, top, timeout_s) as pid:
            yield [pid]

    made = {"workload": "work", **_WHAT, **WITHOUT_SERVERS}
    return [
        Place({**made, "variant": "passthrough"}, top, NoServers(), passthrough),
        Place({**made, "variant": "directory"}, below, NoServers(), lambda: contextlib.nullcontext(())),
    ]


def name_of(one: Mapping[str, object]) -> str:
    """Where a record was measured."""
    return str(one["variant"]) if one["b"] is None else f"b={one['b']} {one['durability']}: {one['variant']}"


def in_turns(job: Job, places: Sequence[Place], repeat: int, attempts: int, step: Tell, tell: Tell) -> list[Figures]:
    """A record for each place, with a part for each step.  Raises LocalError when a step fails or does wrong."""

    def turn(place: Place, _round: int) -> list[Figures]:
        run = undisturbed(partial(_all_steps, job, place, tell), attempts, tell)
        return [record(place.configuration, [run], entries=job.entries, seed=job.seed)]

    def set_ratios(records: Sequence[Figures]) -> None:
        set_shares([place.configuration for place in places], [one["runs"][0] for one in records])

    turns = [(name_of(place.configuration), partial(turn, place)) for place in places]
    records = in_rounds(repeat, turns, step, set_ratios)
    return [{**one, "parts": medians_of_parts([run["parts"] for run in one["runs"]])} for one in records]


def _all_steps(job: Job, place: Place, tell: Tell) -> Figures:
    top, what = place.root / "work", name_of(place.configuration)
    parts = []

    def run_steps(serving: Sequence[int], *, cold: bool) -> None:
        for step in job.steps:
            if step.cold == cold:
                tell(f"{what}: {step.name}")
                part = _measure(job, step, top, place.servers, serving)
                if step.name in job.measured:
                    parts.append(part)

    with place.mounted() as serving:
        top.mkdir()
        run_steps(serving, cold=False)
    with place.mounted() as serving:
        run_steps(serving, cold=True)
        tell(f"{what}: checking and clearing up")
        job.check_results(top)
        job.run(f"rm -rf {top.name}", place.root)
    return _whole(parts, place.servers)


def _measure(job: Job, step: Step, top: Path, servers: Servers, serving: Sequence[int]) -> Figures:
    """One step; each entry of the tree counts as an operation."""
    os.sync()  # or what was written before goes to the disk meanwhile
    job.run(step.before, top)  # not synced: freeing blocks on the disk would be most of rm's time, everywhere
    sync_directory(top)
    before = look(servers.pids(), servers.ask(), serving)
    programs_s, mount_s = _children_cpu_s(), sum(map(cpu_s, serving))
    began = time.monotonic()
    output = job.run(step.command, top)
    if not isinstance(servers, NoServers):  # elsewhere it would wait for the disk, which a mount of ours does not
        sync_directory(top)
    seconds = time.monotonic() - began
    programs_s, mount_s = _children_cpu_s() - programs_s, sum(map(cpu_s, serving)) - mount_s
    after = look(servers.pids(), servers.ask(), serving)
    job.check_output(step, output)

    memory_mb, counters = max(map(rss_bytes, serving), default=0) / 1e6, traffic(before, after, servers.q)
    window = Window(servers.n, servers.q, before)
    figures = window.figures(after, [0] * job.entries, None, mount_s, memory_mb, counters, programs_s)
    timed = {"seconds": significant(seconds), "ops_per_s": per(job.entries, seconds)}
    return {"operation": step.name, "cold": step.cold, **figures, **timed}


def _children_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _whole(parts: Sequence[Figures], servers: Servers) -> Figures:
    """A turn.  Its rate is the geometric mean of the steps', so a ratio of two is that of the steps' ratios."""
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


def set_shares(configurations: Sequence[Figures], runs: Sequence[Figures]) -> None:
    """Within a round: each mount beside the yardsticks, and beside its like on replicas with async durability."""
    turns = list(zip(configurations, runs, strict=True))
    for ours, run in turns:
        for theirs, other in turns:
            if ours["b"] is not None and theirs["b"] is None:
                name = f"share_of_{theirs['variant']}"
            elif ours["durability"] == "sync" and theirs == {**ours, "durability": "async"}:
                name = "share_of_async"
            else:
                continue
            for one, yardstick in zip((run, *run["parts"]), (other, *other["parts"]), strict=True):
                set_ratio(name, one, yardstick)
