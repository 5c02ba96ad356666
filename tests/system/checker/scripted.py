"""Rounds that follow a script to reach states which random calls seldom do.  The same model judges them."""

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

from qunfs.client.vfs.journal import NAME, JournalFile
from qunfs.cluster.config_updates import set_quota
from qunfs.daemons.client_process import RECORD_SECONDS
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.replica.read_leases import QUIET_S
from qunfs.server.blocks.supervisor import block_pid
from tests.support.programs import TIMEOUT_S, stopped
from tests.system.checker import scripted_worker, slow_link
from tests.system.checker.history import Call
from tests.system.checker.model import VISIBLE_S, judge, judge_progress, require
from tests.system.checker.running import FAULTS, FLUSHES, HITS, MOUNTS, RECALLS, SOURCES, STRETCH, Program, Round
from tests.system.checker.scripted_worker import FOLDER, LOCK_FILE, TABLE
from tests.system.checker.worker import AUDIT, PAGE_BYTES, READS, SIZES

HOLDER = 0
"""This mount writes back in slow rounds, whatever the seed is."""
HOLDER_COUNTERS = ("heartbeats", FLUSHES, "leases recalled", "leases overtaken")
LARGE_FILES = 3
LARGE_BYTES = 2 << 20
ATTEMPTS = 3
PAUSE_S = 4.0
BETWEEN_PAUSES_S = 2.0
SPINNERS = 4
SPINNER_CPU_S = 3.0
TABLE_BYTES = 16 * PAGE_BYTES
SCAN_BYTES = 4 * TABLE_BYTES
"""This is more than any table holds, so a scan also checks the size."""


class ScriptedRound(Round):
    """A round whose programs are told each call.  A *step* is a call's kind, its target and further arguments."""

    excused: Sequence[str] = ()

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._audit_steps: list[tuple] = []
        self._sent = Counter[Path]()
        self._values = count(1)

    def audit(self, mount: int) -> Program:
        self._send(program := self._start_scripted(mount), *self._audit_steps)
        return program

    def judge(self, audits: Sequence[Program]) -> None:
        self._finish(audits)
        judge(self.calls())
        judge_progress(self.calls(), {self._victim: self.excused} if self.excused else {})

    def _folder(self, mount: int) -> Path:
        return self._top(mount) / str(self._number)

    def _start_scripted(self, mount: int) -> Program:
        (history := self._histories / f"s{next(self._names)}").touch()
        words = (self._folder(mount), mount, f"{self._plan.seed}.{self._number}", history)
        return self._spawn(scripted_worker.__name__, words, mount, history)

    def _send(self, program: Program, *steps: tuple) -> None:
        self._sent[program.history] += len(steps)
        program.process.stdin.writelines(json.dumps(step).encode() + b"\n" for step in steps)
        program.process.stdin.flush()

    def _wait(self, *programs: Program) -> None:
        self._until(lambda: all(one.ended() == self._sent[one.history] for one in programs), "scripted calls", 0.01)

    def _try(self, program: Program, step: tuple) -> Call:
        self._send(program, step)
        self._wait(program)
        return program.calls()[-1]

    def _do(self, program: Program, *steps: tuple) -> None:
        """Make calls that must succeed."""
        self._send(program, *steps)
        self._wait(program)
        for call in program.calls()[-len(steps) :]:
            require(call.error is None, f"{call.target}: no fault explains {call}")

    def _start_pair(self) -> tuple[Program, Program]:
        """Make the round's folder, and start a program on the victim and one on another mount."""
        other = self._dice.choice([mount for mount in range(MOUNTS) if mount != self._victim])
        self._folder(other).mkdir()
        return self._start_scripted(self._victim), self._start_scripted(other)

    def _write(self, table: str, start: int, end: int, kind: str = "patch") -> tuple:
        """Return a step that writes a new byte value."""
        return kind, table, next(self._values), start, end


# --- slow parts -------------------------------------------------------------------------------------------------------


class SlowRound(ScriptedRound):
    """Other mounts use what a slow holder has queued beside large files.  Random calls follow.  Nothing is excused.

    The holder is mounted anew, because a mount queues nothing for a long time after a recall or a slow flush.
    """

    def __str__(self) -> str:
        return f"round {self._number}: {self.fault}, mount {HOLDER} writeback"

    def play(self) -> None:
        with contextlib.suppress(LocalError):  # It reports the writes that earlier rounds have made it lose.
            mounts.unmount(self._top(HOLDER), seconds_max=TIMEOUT_S)
        self._mount_holder(",".join(filter(None, [self._plan.options, "writeback"])))
        self._script()
        mounts.unmount(self._top(HOLDER), seconds_max=TIMEOUT_S)
        self._machines.mount(HOLDER, self._plan.options_of(HOLDER))

    def _script(self) -> None:
        self._wait_until_queuing()
        self._finish([self._start("furnish", HOLDER)])
        self._audit_steps += AUDIT
        holder, *rivals = [self._start_scripted(mount) for mount in (HOLDER, 1, 1, 2, 2)]
        copiers = [self._start_scripted(HOLDER) for _ in range(LARGE_FILES)]
        for program in (holder, *rivals, *copiers):  # Entering the folder must not cause a flush later.
            self._do(program, ("sync", FOLDER))
        for attempt in range(1, ATTEMPTS + 1):
            self._wait(*copiers)
            self._wait_until_queuing()
            with self._slowness():
                self._copy_large_files(copiers)
                queued = self._queue_changes(holder, lock_file := self._new_lock_file())
                if queued or attempt == ATTEMPTS:
                    self.counters[f"{self.fault}: commits queued"] += queued
                    self._contend(holder, rivals, lock_file)
                    self._work_at_random()
                    break
        self._finish([*rivals, *copiers])
        self._send(holder, ("sync", FOLDER))  # This fails if a queued change was dropped.
        self._finish([holder])
        self._audit_steps += [("load", f"large.{number}") for number in range(LARGE_FILES)]
        self.judge([self.audit(mount) for mount in range(MOUNTS)])
        self._read_counters()

    def _slowness(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def _mount_holder(self, options: str) -> None:
        self._machines.mount(HOLDER, options)

    def _contents_folder(self) -> Path:
        return self._machines.cluster.contents_directory(self._machines.name(HOLDER))

    def _wait_until_queuing(self) -> None:
        """Make directories until one goes through the journal, which takes a lease that no reader holds up."""
        (scratch := self._top(HOLDER) / f"{self._number}-scratch").mkdir(exist_ok=True)
        journal = self._contents_folder() / NAME

        def is_journalled() -> bool:
            name = f"probe-{time.monotonic_ns()}"
            (scratch / name).mkdir()
            return journal.exists() and name.encode() in journal.read_bytes()

        self._until(is_journalled, "the holder to queue", 0.05)

    def _new_lock_file(self) -> str:
        self._audit_steps.append(("read", name := f"{LOCK_FILE}{next(self._values)}"))
        return name

    def _copy_large_files(self, copiers: Sequence[Program]) -> None:
        for number, copier in enumerate(copiers):
            self._send(copier, ("save", f"large.{number}", LARGE_BYTES))

    def _queue_changes(self, holder: Program, lock_file: str) -> int:
        """Write and close small files, and return how many commits are in the queue afterwards."""
        self._do(holder, ("append", "log"), ("save", "conf", self._dice.choice(SIZES)), ("create", lock_file))
        return sum(entry.blocks is not None for entry in JournalFile(self._contents_folder()).backlog().entries)

    def _contend(self, holder: Program, rivals: Sequence[Program], lock_file: str) -> None:
        """Read and change the queued files at once, and then race for a lock file that nobody has yet."""
        steps = [("load", "conf"), ("read", "log"), ("create", lock_file), ("append", "log")]
        for rival, step in zip(rivals, self._dice.sample(steps, len(steps)), strict=True):
            self._send(rival, step)
        self._wait(*rivals)
        free = self._new_lock_file()
        for program in (holder, *rivals):
            self._send(program, ("create", free))

    def _work_at_random(self) -> None:
        programs = [self._start("work" if mount < self._plan.writers else "read", mount) for mount in range(MOUNTS)]
        self._advance(programs, STRETCH)
        self._finish(programs)

    def _read_counters(self) -> None:
        time.sleep(RECORD_SECONDS)
        self.counters.update({f"{self.fault}: {name}": self._count(HOLDER, name) for name in HOLDER_COUNTERS})

    def _count(self, mount: int, name: str) -> int:
        (pid,) = mounts.daemons_of(self._top(mount))
        (record,) = [one for one in mounts.records(self._machines.cluster) if one.pid == pid]
        return int(record.statistics.get(name, 0))


class SlowLinkRound(SlowRound):
    """The holder reaches all servers through one link with limited bandwidth and a delay."""

    def _mount_holder(self, options: str) -> None:
        cluster = self._machines.cluster
        self._link = slow_link.SlowLink([one for server in cluster.servers for one in server.addresses], self._stack)
        command = [sys.executable, "-m", slow_link.__name__, json.dumps(self._link.ports), "qunfs", "mount"]
        command += [cluster.directory, self._top(HOLDER), "--client", self._machines.name(HOLDER), "-f", "-o", options]
        log = processes.log_directory(cluster) / f"slow-link-{self._number}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(command, cwd=SOURCES, stdout=output, stderr=output)
        self._stack.callback(process.wait)
        self._until(lambda: "ready\n" in log.read_text() or process.poll() is not None, "the mount")
        require(process.poll() is None, f"mounting has failed: {log.read_text()}")

    def _copy_large_files(self, copiers: Sequence[Program]) -> None:
        goal = self._link.up.bytes + LARGE_BYTES
        super()._copy_large_files(copiers)
        self._until(lambda: self._link.up.bytes >= goal, "large files to fill the link")


class LeasedRound(SlowLinkRound):
    """A mount changes what two others read under leases.  One is behind the slow link, and the other is stopped."""

    def _script(self) -> None:
        self._finish([self._start("furnish", 2)])
        self._audit_steps += AUDIT
        far, near, writer = programs = [self._start_scripted(mount) for mount in range(MOUNTS)]
        self._do(writer, ("sync", FOLDER))
        time.sleep(QUIET_S)
        self._read_until_counted(HITS, far, near)
        recalls = {one.mount: self._count(one.mount, RECALLS) for one in (far, near)}
        changes = [("append", "log"), ("save", "conf", 30), ("swap", "shape")]
        self._send(far, *READS * 3)
        self._do(near, *READS)
        with stopped(*mounts.daemons_of(self._top(near.mount))):
            self._do(writer, *self._dice.sample(changes, len(changes)))
            self._send(near, *READS)  # The mount wakes up to both a read and the recalls.
            self._do(far, *READS)
        self._read_until_counted(RECALLS, far, near, since=recalls)
        self._finish(programs)
        self.judge([self.audit(mount) for mount in range(MOUNTS)])

    def _read_until_counted(self, name: str, *readers: Program, since: dict[int, int] | None = None) -> None:
        """Read until a counter of each reader's mount has grown."""
        before = since or {one.mount: self._count(one.mount, name) for one in readers}

        def has_grown() -> bool:
            for reader in readers:
                self._do(reader, *READS * 2)
            return all(self._count(mount, name) > before[mount] for mount in before)

        self._until(has_grown, name)
        self.counters[f"{self.fault}: {name}"] += sum(self._count(mount, name) - before[mount] for mount in before)


class SlowBlocksRound(SlowRound):
    """All block servers pause again and again."""

    @contextlib.contextmanager
    def _slowness(self) -> Iterator[None]:
        has_begun = threading.Event()
        is_over = threading.Event()

        def pause_repeatedly() -> None:
            while not is_over.is_set():
                with self._machines.without_block_servers():
                    has_begun.set()
                    is_over.wait(PAUSE_S)
                is_over.wait(BETWEEN_PAUSES_S)

        (thread := threading.Thread(target=pause_repeatedly)).start()
        try:
            require(has_begun.wait(TIMEOUT_S), "the block servers could not be paused")
            yield
        finally:
            is_over.set()
            thread.join()


class BusyRound(SlowRound):
    """The holder and the block servers share one processor with busy loops, whose processor time is limited."""

    @contextlib.contextmanager
    def _slowness(self) -> Iterator[None]:
        cluster = self._machines.cluster
        processors = os.sched_getaffinity(0)
        shared = {max(processors)}
        loop = f"import time\nwhile time.process_time() < {SPINNER_CPU_S}: pass"
        with contextlib.ExitStack() as stack:
            for pid in (*mounts.daemons_of(self._top(HOLDER)), *(block_pid(cluster, one) for one in range(cluster.n))):
                stack.callback(_set_affinity, pid, processors)
                _set_affinity(pid, shared)
            for _ in range(SPINNERS):  # Linux may share a processor by session, and each server has its own.
                spinner = stack.enter_context(subprocess.Popen([sys.executable, "-c", loop], start_new_session=True))
                stack.callback(spinner.kill)
                _set_affinity(spinner.pid, shared)
            yield


def _set_affinity(pid: int, processors: set[int]) -> None:
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread.name), processors)


# --- the page cache ---------------------------------------------------------------------------------------------------


class RefusedRound(ScriptedRound):
    """A quota refuses buffered writes to tables that another mount has just extended."""

    excused = FAULTS["quota"]
    kind = "patch"
    flags = os.O_RDWR
    shapes = ("pages", "part", "across", "beyond")

    def play(self) -> None:
        victim, other = self._start_pair()
        spans = {f"{TABLE}{shape}": self._span(shape) for shape in self.shapes}
        self._audit_steps += [("scan", table, SCAN_BYTES) for table in spans]
        for table in spans:
            self._do(self._dice.choice([victim, other]), self._write(table, 0, TABLE_BYTES), ("sync", FOLDER))
        self._set_quota(victim, PAGE_BYTES)
        for table, span in spans.items():
            self._refuse(victim, other, table, span)
        self._set_quota(victim, None)
        for table, (start, _) in spans.items():  # A mapping stores its whole page, with any refused bytes left in it.
            at = start % TABLE_BYTES
            self._do(victim, ("open", table, os.O_RDWR), self._write(table, at, at + 1, "map"), ("close", table))
            self._do(victim, self._write(table, TABLE_BYTES - 1, TABLE_BYTES))
        self._finish([victim, other])
        self.judge([self.audit(mount) for mount in range(MOUNTS)])

    def _span(self, shape: str) -> tuple[int, int]:
        page = PAGE_BYTES * self._dice.randrange(8)
        inside = self._dice.randrange(1, PAGE_BYTES // 2)
        return {
            "pages": (page, page + PAGE_BYTES * self._dice.randint(1, 4)),
            "part": (page + inside, page + inside + 100),
            "across": (page + inside, page + inside + 3 * PAGE_BYTES),
            "beyond": (2 * TABLE_BYTES, 3 * TABLE_BYTES),
        }[shape]

    def _set_quota(self, victim: Program, size: int | None) -> None:
        set_quota(self._machines.cluster.directory, self._machines.name(self._victim), size)

        def has_taken_effect() -> bool:
            call = self._try(victim, ("spend", FOLDER))
            return call.refused if size else call.error is None

        self._until(has_taken_effect, f"a quota of {size}", 0.3)

    def _refuse(self, victim: Program, other: Program, table: str, span: tuple[int, int]) -> None:
        """Fail a write twice.  The other mount's change may drop cached pages, so it comes only before the second."""
        reads = [("rescan", table, TABLE_BYTES), ("rescan", table, SCAN_BYTES), ("scan", table, SCAN_BYTES)]
        self._do(victim, ("open", table, self.flags), reads[0])
        for is_extended in (False, True):
            if is_extended:
                self._do(other, self._write(table, TABLE_BYTES, 2 * TABLE_BYTES), ("sync", FOLDER))
            self._send(victim, self._write(table, *span, self.kind), *reads)
            self._wait(victim)
            write = victim.calls()[-1 - len(reads)]
            require(write.refused, f"{table}: the quota has not refused {write}")
            self.counters[f"{self.fault}: writes refused"] += 1
            self._do(other, reads[-1])
        self._try(victim, ("close", table))


class RefusedDirectRound(RefusedRound):
    """A quota refuses writes with O_DIRECT."""

    flags = os.O_RDWR | os.O_DIRECT
    shapes = ("pages", "beyond")


class RefusedMappedRound(RefusedRound):
    """A quota refuses the pages of shared mappings."""

    kind = "map"
    shapes = ("pages", "part", "across")


class OpenReaderRound(ScriptedRound):
    """Another mount overwrites tables that a reader keeps open: a polled one, an idle one, and one that it wrote."""

    def play(self) -> None:
        reader, writer = self._start_pair()
        polled, idle, own = tables = [f"{TABLE}{name}" for name in ("polled", "idle", "own")]
        self._audit_steps += [("scan", table, SCAN_BYTES) for table in tables]
        for table in (polled, idle):
            self._do(writer, self._write(table, 0, 2 * TABLE_BYTES))
            self._do(reader, ("open", table, os.O_RDONLY))
        self._do(reader, ("open", own, os.O_RDWR | os.O_CREAT), self._write(own, 0, 2 * TABLE_BYTES))
        # A read that reached the end of the file would make the kernel ask for attributes.
        rescans = [("rescan", table, TABLE_BYTES) for table in tables]
        self._do(reader, *rescans)
        for _ in range(2):
            for table in tables:
                self._do(writer, self._write(table, *sorted(self._dice.sample(range(TABLE_BYTES), 2))))
            due = time.monotonic() + VISIBLE_S
            while time.monotonic() <= due:
                self._do(reader, rescans[0])
                time.sleep(0.2)
            self._do(reader, *rescans)
        self._finish([reader, writer])
        self.judge([self.audit(mount) for mount in range(MOUNTS)])


SCRIPTED = {
    "slow-link": SlowLinkRound,
    "leased": LeasedRound,
    "slow-blocks": SlowBlocksRound,
    "busy": BusyRound,
    "refused-buffered": RefusedRound,
    "refused-direct": RefusedDirectRound,
    "refused-mapped": RefusedMappedRound,
    "open-reader": OpenReaderRound,
}
