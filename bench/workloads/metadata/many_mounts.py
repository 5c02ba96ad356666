"""Measure many mounts that create files in one directory or take one lock, with one client process on each."""

import contextlib
import os
import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain, product
from pathlib import Path
from typing import NamedTuple

from qunfs.bench.harness.clients import ClientProcessGroup, client_processes
from qunfs.bench.harness.cpu_usage import cpu_s
from qunfs.bench.harness.mounting import NOT_COUNTED, mounted_with, traffic
from qunfs.bench.harness.result_format import Figures, per, record, significant
from qunfs.bench.harness.rounds import blamed_on, in_rounds
from qunfs.bench.harness.runs import OnProgress, Servers, Timing, loops, sample_resources, undisturbed
from qunfs.bench.harness.targets import BenchmarkTarget, adjust_disturbance, mounts_of, processes_behind, set_shares
from qunfs.bench.system import System, command_line
from qunfs.bench.workloads.metadata import many_mounts_client
from qunfs.bench.workloads.work.reading import ReaderMount
from qunfs.protocol.model.errors import LocalError


class Mounts(NamedTuple):
    """A file system under test, the path of its scratch directory on each mount, and the mounts' PIDs."""

    target: BenchmarkTarget
    tops: Sequence[Path]
    pids: Sequence[int]


def qunfs_mounts(system: System, servers: Servers, variants: Mapping[str, str]) -> Iterator[list[ReaderMount]]:
    """Yield the mount commands for each set of mount options.  The cluster's clients are divided among the sets."""
    root = system.mountpoint / "shared"
    with mounted_with(system, ""):
        root.mkdir()
    mount = f'{shlex.join(command_line(system, "mount"))} "$MOUNTPOINT"'
    for index, target in enumerate(mounts_of(system, servers, variants)):
        options = variants[target.configuration["variant"]]
        names = system.clients[index :: len(variants)]
        commands = [f"{mount} {shlex.join(['--client', name, '-o', options])}" for name in names]
        yield [ReaderMount(replace(target, root=root), command) for command in commands]


def in_turns(
    systems: Sequence[Sequence[ReaderMount]], counts: Sequence[int], timing: Timing, scratch: Path, step: OnProgress
) -> list[Figures]:
    """Return a result record for each operation, number of mounts and file system.  Raises LocalError."""
    with contextlib.ExitStack() as stack:
        mounted = []
        for commands in systems:
            what = f"mounting {commands[0].target.configuration['variant']}"
            step(what)
            with blamed_on(what):
                tops, pids = zip(*[stack.enter_context(reader.mounted(scratch)) for reader in commands], strict=True)
            mounted.append(Mounts(commands[0].target, tops, list(chain(*pids))))
        tasks = [{"mount": index} for index in range(max(counts))]
        clients = stack.enter_context(client_processes(many_mounts_client.__name__, tasks, scratch))
        others = processes_behind(
            [replace(mounts.target, pids=[*mounts.target.pids, *mounts.pids]) for mounts in mounted]
        )

        def turn(mounts: Mounts, operation: str, count: int, _round: int) -> list[Figures]:
            once = partial(_run, mounts, operation, clients.first(count), timing, others)
            load = {"workload": "mounts", "operation": operation, "clients": count, "processes": count}
            return [record(mounts.target.configuration | load, [undisturbed(once, timing.attempts, step)])]

        def set_ratios(records: Sequence[Figures]) -> None:
            set_shares([mounts.target.configuration for mounts in mounted], [result["runs"][0] for result in records])

        records: list[Figures] = []
        for operation, count in (*product(("create", "lock"), counts), ("lock-pause", max(counts))):
            names = [f"{mounts.target.configuration['variant']}, {operation} by {count}" for mounts in mounted]
            turns = [partial(turn, mounts, operation, count) for mounts in mounted]
            records += in_rounds(timing.repeat, list(zip(names, turns, strict=True)), step, set_ratios)
        return records


def _run(mounts: Mounts, operation: str, clients: ClientProcessGroup, timing: Timing, others: Sequence[int]) -> Figures:
    """Run the clients once, in a new directory or on a new file.  Costs per operation include the warm-up."""
    name = secrets.token_hex(8)
    servers = mounts.target.servers
    shared = mounts.tops[0] / name
    (shared.mkdir if operation == "create" else shared.touch)()
    clients.ask({"operation": operation, "paths": [str(top / name) for top in mounts.tops]})
    before = sample_resources(servers.pids(), servers.ask())
    before_s = sum(map(cpu_s, mounts.pids))
    figures, ended = loops(servers, clients, timing, others=others)
    totals = traffic(before, sample_resources(servers.pids(), servers.ask()), servers.q)
    totals["client_cpu_us"] = (sum(map(cpu_s, mounts.pids)) - before_s) * 1e6
    if operation == "create":
        listed = len(os.listdir(shared))
        if listed != ended.done:
            raise LocalError(f"a directory lists {listed} names after {ended.done} creates")
    figures |= {f"{cost}_per_op": per(total, ended.done) for cost, total in totals.items()} | NOT_COUNTED
    figures["longest_wait_ms"] = significant(max(chain(ended.latencies_ns, *ended.overdue_ns), default=0) / 1e6)
    figures["fewest_operations"] = min(map(len, ended.each_ns))
    return adjust_disturbance(mounts.target, figures)
