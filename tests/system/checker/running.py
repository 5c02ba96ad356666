"""One run: a round for each fault, in which two programs on each of three mounts work on a new set of files."""

import contextlib
import math
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from random import Random

from qunfs.cluster.config_updates import set_quota
from qunfs.host import mounts, processes
from qunfs.protocol.replica.read_leases import QUIET_S
from tests.support.block_liars import lying
from tests.support.programs import TIMEOUT_S, stopped
from tests.support.replicated_cluster import ReplicatedCluster, kill, running, start, status
from tests.support.unusual_callers import CALLERS, build
from tests.system.checker.history import Call, calls_in
from tests.system.checker.model import judge, judge_progress, require
from tests.system.checker.worker import CHOICES, DEAD

SOURCES = Path(__file__).parents[3]
MOUNTS = 3
WORKERS = 2
FAULTS = {
    "restart": DEAD,
    "abandon": DEAD,
    "stall": ("EIO",),
    "quota": ("EDQUOT", "EIO"),
    "program": ("killed",),
    "server": (),
}
"""Each is a method of Round, and explains these errors on its mount."""
LOSING = ("restart", "abandon", "stall", "quota")
"""These may cost a mount that writes back what it has queued."""
FLUSHES = "flushes for readers"
LEASE_COUNTERS = HITS, RECALLS = "read lease hits", "read lease recalls"
STRETCH = len(CHOICES) // 2
"""Calls of each program before a fault and during it.  Twice as many follow, and so one of each kind."""


@dataclass(frozen=True)
class Plan:
    seed: int
    rounds: int = len(FAULTS)
    faults: Sequence[str] = tuple(FAULTS)
    options: str = ""
    writers: int = MOUNTS
    """The programs on the other mounts only read, so that a single writer keeps its lease."""
    callers: Sequence[str] = tuple(CALLERS)
    """These make half of the calls.  A run leaves out those that do not work on its machine."""
    liar: str = ""
    """The way in which one block server lies throughout.  The fault ``server`` would then be one too many."""

    def __str__(self) -> str:
        faults = f" --faults {' '.join(self.faults)}" if tuple(self.faults) != tuple(FAULTS) else ""
        options = f" -o {self.options}" if self.options else ""
        writers = f" --writers {self.writers}" if self.writers != MOUNTS else ""
        more = faults + options + writers + (f" --liar {self.liar}" if self.liar else "")
        return f"python -m tests.system.checker --seed {self.seed} --rounds {self.rounds}{more}"

    def options_of(self, mount: int) -> str:
        return ",".join(filter(None, [self.options, "writeback" if mount == 0 and self.seed % 2 else ""]))

    def schedule(self) -> list[tuple[str, int]]:
        """Faults and their mounts.  All kinds come before any comes again, and half of them befall the first mount."""
        dice = Random(self.seed)
        kinds = len(self.faults)
        turns = (dice.sample(self.faults, kinds) for _ in range(math.ceil(self.rounds / kinds)))
        return [(fault, dice.choice([0, 0, 1, 2]) % self.writers) for turn in turns for fault in turn][: self.rounds]


@dataclass
class Program:
    mount: int
    history: Path
    process: subprocess.Popen

    def calls(self) -> list[Call]:
        return calls_in(self.history)

    def ended(self) -> int:
        return self.history.read_text().count('"ended"')

    def is_changing_a_counter(self) -> bool:
        return '"leaves"' in self.history.read_text().rstrip().rpartition("\n")[2]


class Round:
    def __init__(
        self, machines: ReplicatedCluster, plan: Plan, number: int, histories: Path, stack: contextlib.ExitStack
    ):
        self._machines = machines
        self._plan = plan
        self._number = number
        self._stack = stack
        self.fault, self._victim = plan.schedule()[number]
        self._histories = histories / f"round-{number}"
        self._dice = Random(f"{plan.seed} {number}")
        self._histories.mkdir()
        self._all: list[Program] = []
        self._working: list[Program] = []
        self._names = count()
        self.counters = Counter[str]()
        """Figures that show whether the round has reached the state that it is meant to test."""

    def __str__(self) -> str:
        options = self._plan.options_of(self._victim)
        return f"round {self._number}: {self.fault}, mount {self._victim} {options}".strip()

    def play(self) -> None:
        self._finish([self._start("furnish", self._dice.randrange(self._plan.writers))])
        time.sleep(QUIET_S)  # The first calls then meet read leases.
        tasks = ["work" if mount < self._plan.writers else "read" for mount in range(MOUNTS)]
        self._working = [self._start(task, mount) for mount, task in enumerate(tasks) for _ in range(WORKERS)]
        self._advance(self._working, STRETCH)
        with getattr(self, f"_{self.fault}")():
            self._advance([one for one in self._working if one.mount != self._victim], STRETCH)
        self._advance(self._working, 2 * STRETCH)
        self._finish(self._working)
        self.judge([self.audit(mount) for mount in range(MOUNTS)])

    def audit(self, mount: int) -> Program:
        return self._start("audit", mount)

    def judge(self, audits: Sequence[Program]) -> None:
        self._finish(audits)
        judge(self.calls())
        judge_progress(self.calls(), {self._victim: FAULTS[self.fault]})

    def calls(self) -> list[Call]:
        return [call for program in self._all for call in program.calls()]

    # --- programs -----------------------------------------------------------------------------------------------------

    def _top(self, mount: int) -> Path:
        return self._machines.system.directory / f"m{mount}"

    def _start(self, task: str, mount: int) -> Program:
        (history := self._histories / f"{task[0]}{next(self._names)}").touch()
        words = (task, self._top(mount) / str(self._number), mount, f"{self._plan.seed}.{self._number}", history)
        may_lose = mount == self._victim and self.fault in LOSING and "writeback" in self._plan.options_of(mount)
        options = ",".join([*self._plan.callers, "syncs" if may_lose else ""])
        return self._spawn("tests.system.checker.worker", (*words, options), mount, history)

    def _spawn(self, module: str, words: Sequence[object], mount: int, history: Path) -> Program:
        command = [sys.executable, "-m", module, *map(str, words)]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, cwd=SOURCES)
        self._stack.callback(process.communicate)  # once the mounts are gone
        self._all.append(Program(mount, history, process))
        return self._all[-1]

    def _until(self, holds: Callable[[], object], what: str, pause_s: float = 0.1) -> None:
        end = time.monotonic() + TIMEOUT_S
        while not holds():
            for program in self._all:
                require(program.process.poll() in (None, 0, -signal.SIGKILL), f"{program.history.name} has failed")
            if time.monotonic() > end:
                stuck = [f"{call} of {call.target}" for call in self.calls() if call.ended == math.inf]
                require(False, f"no progress while waiting for {what}; not ended: {stuck}")
            time.sleep(pause_s)

    def _advance(self, programs: Sequence[Program], calls: int) -> None:
        goals = [(program, program.ended() + calls) for program in programs]
        self._until(lambda: all(program.ended() >= goal for program, goal in goals), f"{calls} more calls of each")

    def _finish(self, programs: Sequence[Program]) -> None:
        for program in programs:
            program.process.stdin.close()
            program.process.stdin = None
        self._until(lambda: all(one.process.poll() is not None for one in programs), "programs to end", 0.02)
        require(all(one.process.returncode in (0, -signal.SIGKILL) for one in programs), "a program has failed")

    def _victims(self) -> list[Program]:
        return [program for program in self._working if program.mount == self._victim]

    def _aim(self) -> None:
        """Faults hurt most in the middle of a locked change."""
        self._until(lambda: any(one.is_changing_a_counter() for one in self._victims()), "a locked change", 0.005)
        time.sleep(self._dice.choice([0, 0.005, 0.02, 0.05]))

    def _retire(self) -> None:
        victims = self._victims()
        self._finish(victims)
        self._working = [program for program in self._working if program not in victims]

    def _hire(self) -> None:
        self._working += [self._start("work", self._victim) for _ in range(WORKERS)]

    # --- faults: the programs of the other mounts go on within each block ---------------------------------------------

    @contextlib.contextmanager
    def _abandon(self) -> Iterator[None]:
        """A mount is killed, and comes back when the others have taken its locks."""
        (pid,) = mounts.daemons_of(top := self._top(self._victim))
        self._aim()
        processes.send_signal(pid, signal.SIGKILL)
        self._retire()
        require(not processes.wait_gone([pid], TIMEOUT_S), "a killed mount stays")
        mounts.detach(top, lazy=True)
        yield
        self._machines.mount(self._victim, self._plan.options_of(self._victim))
        self._hire()

    @contextlib.contextmanager
    def _restart(self) -> Iterator[None]:
        with self._abandon():
            pass
        yield

    @contextlib.contextmanager
    def _stall(self) -> Iterator[None]:
        """A mount stands still, and goes on as if it still had its locks."""
        (pid,) = mounts.daemons_of(self._top(self._victim))
        self._aim()
        with stopped(pid):
            yield

    @contextlib.contextmanager
    def _quota(self) -> Iterator[None]:
        directory = self._machines.cluster.directory
        client = self._machines.name(self._victim)
        set_quota(directory, client, self._dice.choice([1 << 18, 1 << 20]))
        self._until(lambda: any(call.error == "EDQUOT" for one in self._victims() for call in one.calls()), "EDQUOT")
        yield
        set_quota(directory, client, None)
        since = time.monotonic()

        def has_space(program: Program) -> bool:
            return any(call.kind == "append" and since < call.began and not call.error for call in program.calls())

        self._until(lambda: all(map(has_space, self._victims())), "room")

    @contextlib.contextmanager
    def _program(self) -> Iterator[None]:
        self._aim()
        for program in self._victims():
            program.process.kill()
        self._retire()
        self._hire()
        yield

    @contextlib.contextmanager
    def _server(self) -> Iterator[None]:
        """A replica and its block server are killed."""
        server = self._dice.randrange(self._machines.cluster.n)
        kill(self._machines.cluster, [server])
        yield
        start(self._machines, [server])


def run(
    plan: Plan, directory: Path, say: Callable[[str], object], scripted: Mapping[str, type[Round]] | None = None
) -> Counter[str]:
    """Play the plan, and return how calls have ended and the rounds' counters.  Raises Violation.

    ``directory`` gets the logs.  ``scripted`` has the class of each kind of round that is not in FAULTS.
    """
    classes = {**dict.fromkeys(FAULTS, Round), **(scripted or {})}
    lacking = build(directory)
    for name, reason in lacking.items():
        say(f"no calls by {name}, which {reason}")
    plan = replace(plan, callers=[name for name in plan.callers if name not in lacking])
    with (
        contextlib.ExitStack() as stack,
        running(1) as machines,
        lying(machines.cluster, 1, plan.liar) if plan.liar else contextlib.nullcontext(),
    ):
        try:
            for mount in range(MOUNTS):
                machines.mount(mount, plan.options_of(mount))
            rounds = [
                classes[fault](machines, plan, number, directory, stack)
                for number, (fault, _) in enumerate(plan.schedule())
            ]
            for each in rounds:
                say(str(each))
                each.play()
            records = mounts.records(machines.cluster)
            suspects = status(machines.cluster)["suspects"] if plan.liar else []
            machines.mount(MOUNTS, plan.options)  # which has nothing in its caches
            for each, audit in [(each, each.audit(MOUNTS)) for each in rounds]:  # at once: some wait for dead mounts
                say(f"{each}: read by a new mount")
                each.judge([audit])
        finally:
            shutil.copytree(processes.log_directory(machines.cluster), directory / "logs")
    endings = Counter(f"{call.kind} {call.error or 'OK'}" for each in rounds for call in each.calls())
    endings.update(f"OK by {call.caller}" for each in rounds for call in each.calls() if call.caller and not call.error)
    for name in (FLUSHES, *LEASE_COUNTERS):
        endings[name] = int(sum(one.statistics.get(name, 0) for one in records))
    endings.update(f"evidence: {one['evidence']}" for one in suspects)
    for each in rounds:
        endings.update(each.counters)
    return endings
