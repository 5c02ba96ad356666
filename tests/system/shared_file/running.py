"""One run: rounds in which the programs of two mounts work on a new file, while the servers keep stalling."""

import errno
import os
import pickle
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import count, cycle
from pathlib import Path
from random import Random

from qunfs.host.processes import replica_pid
from qunfs.native import ROOT
from qunfs.server.blocks.supervisor import block_pid
from tests.support.clusters import temporary_replicas
from tests.support.programs import TIMEOUT_S, stopped
from tests.support.replicated_cluster import ReplicatedCluster, opened
from tests.system.shared_file import programs
from tests.system.shared_file.model import LOG_AT, Mismatch, Report, judge, require_equal
from tests.system.shared_file.programs import SCENES, Part, persist

PROCESSES, THREADS = 4, 3
"""Half of the processes use each mount."""
SOFT = "soft,timeo=2"
_LONG_STALL_S = 0.45
"""Long enough to fail the calls that wait on a soft mount."""


@dataclass(frozen=True)
class Plan:
    seed: int
    minutes: float = 0
    """Rounds are begun for this long.  Each scene is played at least once."""
    contents: str = "replicated"
    options: str = ""
    scenes: Sequence[str] = tuple(SCENES)
    steps: int = 40
    """The calls of each program in a round, apart from opens and closes."""

    def __str__(self) -> str:
        options = f" -o {self.options}" if self.options else ""
        more = f"--contents {self.contents}{options} --steps {self.steps} --scenes {' '.join(self.scenes)}"
        return f"python -m tests.system.shared_file --seed {self.seed} --minutes {self.minutes} {more}"


class _Run:
    def __init__(self, plan: Plan, machines: ReplicatedCluster, stack: ExitStack) -> None:
        self._plan = plan
        self._machines = machines
        self._stack = stack
        self._is_replicated = plan.contents == "replicated"
        self._server = (block_pid if self._is_replicated else replica_pid)(machines.cluster, 0)
        self._tops: dict[int, Path] = {}

    def _top(self, client: int) -> Path:
        """Return a client's mount.  Those from 2 on are soft."""
        if client not in self._tops:
            options = ",".join(filter(None, [self._plan.options, SOFT * (client >= 2)]))
            self._tops[client] = self._machines.mount(client, options)
        return self._tops[client]

    def play(self, number: int, scene: str) -> Counter[str]:
        seed = f"{self._plan.seed} {number}"
        may_fail = scene == "failing"
        dice = Random(seed)
        errors = [errno.EIO] * may_fail
        paths = [self._top(2 * may_fail + mount) / str(number) / "file" for mount in range(2)]
        users = paths if self._is_replicated else paths[:1]
        copy = self._machines.system.scratch / "copy"
        persist(partial(paths[0].parent.mkdir, exist_ok=True), *errors)
        for path in (copy, paths[0], paths[0].with_name("lock")):
            persist(partial(path.write_bytes, bytes(LOG_AT)), *errors)
        keeps_open = may_fail or dice.random() < 0.6
        parts = []
        for process in range(PROCESSES):
            mount = process % 2 if self._is_replicated else process // (PROCESSES - 1)
            numbers = range(process * THREADS, (process + 1) * THREADS)
            there = paths[1 - mount]
            where = paths[mount], there if there in users else None, copy
            parts.append(Part(seed, scene, self._plan.steps, numbers, mount, *where, paths[mount] in users, keeps_open))
        with _kept(users if may_fail else []):
            reports = self._play_parts(parts, dice, may_fail)
        if failures := [report.failure for report in reports if report.failure]:
            raise Mismatch("\n".join(failures))
        for path in users:
            for flags in (os.O_RDONLY, os.O_RDONLY | os.O_DIRECT):
                data = persist(partial(_read, path, flags), *errors)
                if scene == "locked":
                    require_equal(data, copy.read_bytes(), str(path))
                else:
                    judge(data, reports)
        return sum((report.counts for report in reports), Counter({"rounds": 1, "files checked": 2 * len(users)}))

    def _play_parts(self, parts: list[Part], dice: Random, may_fail: bool) -> list[Report]:
        with ExitStack() as stack:
            outputs = [stack.enter_context(tempfile.TemporaryFile()) for _ in parts]
            started = [self._start(part, output) for part, output in zip(parts, outputs, strict=True)]
            deadline = time.monotonic() + TIMEOUT_S
            while any(process.poll() is None for process in started):
                if time.monotonic() > deadline:
                    raise Mismatch("the programs hang")
                time.sleep(dice.uniform(0.05, 0.25))
                with stopped(self._server):
                    time.sleep(_LONG_STALL_S if may_fail and dice.random() < 0.4 else dice.uniform(0, 0.08))
            assert not any(process.returncode for process in started)
            for output in outputs:
                output.seek(0)
            return [report for output in outputs for report in pickle.load(output)]  # noqa: S301 - from a child

    def _start(self, part: Part, output) -> subprocess.Popen:
        command = [sys.executable, "-m", programs.__name__]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, cwd=ROOT)
        self._stack.callback(process.wait)  # A program that hangs ends only when its mount is gone.
        self._stack.callback(process.kill)
        with process.stdin:
            pickle.dump(part, process.stdin)
        return process


@contextmanager
def _kept(paths: Sequence[Path]) -> Iterator[None]:
    """Keep files open and then sync them, since writes are lost if the commit of a file's last descriptor fails."""
    with ExitStack() as stack:
        fds = [persist(partial(os.open, path, os.O_WRONLY), errno.EIO) for path in paths]
        for fd in fds:
            stack.callback(os.close, fd)
        yield
        for fd in fds:
            persist(partial(os.fsync, fd), errno.EIO)


def _read(path: Path, flags: int) -> bytes:
    with opened(path, flags) as fd:
        return b"".join(iter(partial(os.read, fd, 1 << 20), b""))


def run(plan: Plan, say: Callable[[str], object]) -> Counter[str]:
    """Play the plan, and return counts of what was done and checked.  Raises Mismatch."""
    counts = Counter[str]()
    with ExitStack() as stack, temporary_replicas(0, "async", contents=plan.contents) as system:
        rounds = _Run(plan, ReplicatedCluster(system), stack)
        end = time.monotonic() + 60 * plan.minutes
        for number, scene in zip(count(), cycle(plan.scenes)):
            if number >= len(plan.scenes) and time.monotonic() > end:
                break
            say(f"round {number}: {scene}, after {counts['reads checked']} reads")
            counts += rounds.play(number, scene)
    return counts
