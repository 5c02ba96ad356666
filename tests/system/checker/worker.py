"""A program on one mount: ``python -m tests.system.checker.worker TASK FOLDER MOUNT SEED HISTORY [OPTIONS]``.

It works until its input ends, or its mount does.  It imports nothing of qunfs.  It *syncs* on a mount that
writes back and is about to be killed, cut off or refused its blocks: only fsync makes a change count then.
OPTIONS, separated by commas, are ``syncs`` and the unusual callers to use, which are built in HISTORY's grandparent.
"""

import contextlib
import ctypes
import errno
import fcntl
import hashlib
import json
import os
import select
import struct
import sys
import time
from itertools import count
from pathlib import Path
from random import Random

from tests.support.unusual_callers import CALLERS, Native
from tests.system.checker.records import parse, record

LOGS = ("log", "rotated")
SLOTS = ("slots.0", "slots.1")
"""Counters in one page of one file, each under a lock of its range."""
COUNTERS = ("ledger", "guarded", *SLOTS)
"""The ledger is also shortened, extended and patched.  The guarded one is replaced, under the lock of another file."""
CHOICES = (
    *[("append", log) for log in LOGS] * 3,
    *[("read", log) for log in LOGS],
    ("empty", "rotated"),
    *[("count", counter) for counter in (*COUNTERS, "ledger")],
    *[("look", counter) for counter in ("ledger", "guarded", SLOTS[0])],
    *[("save", "conf"), ("load", "conf"), ("claim", "jobs"), ("probe", "shape")] * 2,
    ("swap", "shape"),
)
READS = tuple(choice for choice in CHOICES if choice[0] in ("read", "load", "probe"))
AUDIT = (
    *[("read", log) for log in LOGS],
    *[("look", counter) for counter in COUNTERS],
    ("load", "conf"),
    ("tally", "jobs"),
    ("probe", "shape"),
)
SIZES = (1, 30, 30, 900, 4096, 9000, 70_000)
LEDGER_BYTES = (300, 20_000, 20_000, 600_000)
HEAD_BYTES = 32
PAGE_BYTES = 4096
ORIGIN = "origin"
FILE = "file"
DIRECTORY = "directory"
QUIET = "far/quiet"
"""The directory of the shape.  In or just below a busy one, a stale name would be refreshed before its use."""
AT_FDCWD = -100
RENAME_EXCHANGE = 2
FOLLOW_S = 0.7
NATIVE = Native()
DEAD = ("ENOTCONN", "ECONNABORTED")


def head(number, name):
    return f"{number} {name}".encode().ljust(HEAD_BYTES)


def state(data):
    return f"{data[:HEAD_BYTES].decode(errors='replace').strip()} {len(data)} {hashlib.sha256(data).hexdigest()[:12]}"


def read_all(fd):
    data = b""
    while more := os.pread(fd, 1 << 20, len(data)):
        data += more
    return data


def contents(name, caller):
    with opened(name, os.O_RDONLY, caller) as fd:
        return read_all(fd)


@contextlib.contextmanager
def opened(name, flags, caller=NATIVE):
    fd = caller.open(name, flags)
    try:
        yield fd
    finally:
        os.close(fd)


def sync_names():
    with opened(".", os.O_RDONLY) as fd:
        os.fsync(fd)


def exchange(one, other):
    if ctypes.CDLL(None, use_errno=True).renameat2(AT_FDCWD, one.encode(), AT_FDCWD, other.encode(), RENAME_EXCHANGE):
        raise OSError(ctypes.get_errno(), "renameat2")


def lock_description(fd, how, length, start):
    kind = {fcntl.LOCK_SH: fcntl.F_RDLCK, fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}[how]
    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", kind, os.SEEK_SET, start, length, 0))


class Worker:
    def __init__(self, mount, seed, history, syncs, callers=()):
        self._callers = [*callers, *[""] * len(callers)] or [""]
        self._mount = mount
        self._seed = seed
        self._history = history
        self._syncs = syncs
        self._out = os.open(history, os.O_WRONLY | os.O_APPEND)
        self._numbers = count()
        self._kept = {}
        self._jobs = []
        self._swapped = history.with_name("last-swap")
        self._swapped.touch()

    def call(self, kind, target, *arguments):
        """Its error, if any.  Each call has dice of its own, so an error changes no later call."""
        self._name = f"{self._history.name}.{next(self._numbers)}"
        self._dice = Random(f"{self._seed} {self._name}")
        error = None
        caller = Random(f"caller {self._seed} {self._name}").choice(self._callers)
        self._caller = CALLERS.get(caller, Native)(self._history.parents[1])
        self._tell(mount=self._mount, kind=kind, target=target, caller=caller, began=time.monotonic())
        try:
            getattr(self, kind)(target, *arguments)
        except OSError as failure:
            error = errno.errorcode[failure.errno]
            while self._kept:  # which ends their locks
                with contextlib.suppress(OSError):
                    os.close(self._kept.popitem()[1])
        self._tell(ended=time.monotonic(), error=error)
        return error

    def _tell(self, **fields):
        os.write(self._out, json.dumps({"name": self._name, **fields}).encode() + b"\n")

    @contextlib.contextmanager
    def _descriptor(self, name, flags, keeps):
        if not keeps:
            with opened(name, flags, self._caller) as fd:
                yield fd
            return
        if name not in self._kept:
            self._kept[name] = self._caller.open(name, flags)
        yield self._kept[name]

    def _write(self, fd, data):
        try:
            while data:
                data = data[self._caller.write(fd, data) :]
        except OSError as error:
            self._tell(refused=error.errno == errno.EDQUOT)
            raise

    def _linger(self):
        time.sleep(self._dice.choice([0, 0, 0.01, 0.05]))

    # --- logs ---------------------------------------------------------------------------------------------------------

    def append(self, log):
        keeps = self._dice.random() < 0.5
        with self._descriptor(log, os.O_WRONLY | os.O_APPEND, keeps) as fd:
            self._write(fd, record(self._name, self._dice.choice(SIZES)))
            self._linger()
            if keeps:
                os.fsync(fd)
        if self._syncs and not keeps:
            self._linger()
            sync_names()

    def empty(self, log):
        if self._dice.random() < 0.5:
            self._caller.truncate(log, 0)
        else:
            os.close(self._caller.open(log, os.O_WRONLY | os.O_TRUNC))
        if self._syncs:
            sync_names()

    def read(self, name):
        records, rest = parse(contents(name, self._caller))
        self._tell(records=records, rest=rest)

    # --- renames ------------------------------------------------------------------------------------------------------

    load = read

    def save(self, name):
        self._replace(name, record(self._name, self._dice.choice(SIZES)))
        if self._syncs:
            sync_names()

    def _replace(self, name, data):
        """As a shell does it, which never hears what close says."""
        fd = self._caller.open(temporary := f"new-{self._name}", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        try:
            self._write(fd, data)
        finally:
            with contextlib.suppress(OSError):
                os.close(fd)
        self._caller.rename(temporary, name)

    def claim(self, jobs):
        """Post a job.  Then race for the first one of the last listing and of a new one, as all programs do."""
        os.close(self._caller.open(f"{jobs}/{self._name}", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
        earlier = self._jobs[:1]
        self._jobs = sorted(os.listdir(jobs))
        tried = list(dict.fromkeys(earlier + self._jobs[:1]))
        won = []
        self._tell(tried=tried)
        self._linger()
        for job in tried:
            with contextlib.suppress(FileNotFoundError):
                self._caller.rename(f"{jobs}/{job}", f"taken/{job}")
                won.append(job)
        self._jobs = [job for job in self._jobs if job not in tried]
        if self._syncs:
            sync_names()
        self._tell(records=won)

    def tally(self, jobs):
        self._tell(records=os.listdir("taken"), tried=os.listdir(jobs))

    def swap(self, name):
        """Exchange what has the name for a new file, or for a new directory with a file in it."""
        kind = self._dice.choice([FILE, DIRECTORY])
        spare = f"{QUIET}/spare-{self._name}"
        self._tell(found=kind)
        if kind == DIRECTORY:
            os.mkdir(spare)
        with opened(spare if kind == FILE else f"{spare}/inner", os.O_WRONLY | os.O_CREAT | os.O_EXCL) as fd:
            self._write(fd, record(self._name, 30))
        exchange(spare, f"{QUIET}/{name}")
        if self._syncs:
            sync_names()
        self._swapped.write_text(self._name)

    def _follow_a_swap(self, path):
        """Keep a name cached until another program has swapped it, or for a while.  The call begins only then."""
        last = self._swapped.read_text()
        end = time.monotonic() + FOLLOW_S
        while self._swapped.read_text() == last and time.monotonic() < end:
            os.stat(path)
            time.sleep(0.02)
        time.sleep(0.01)  # so that the swap has ended in its history too
        self._tell(began=time.monotonic())

    def probe(self, name):
        """Read the name as a file or as a directory.  If it is the other, the kernel alone says so."""
        kind = self._dice.choice([FILE, DIRECTORY])
        name = f"{QUIET}/{name}"
        if type(self._caller) is not Native:
            self._follow_a_swap(name)
        try:
            with opened(name if kind == FILE else f"{name}/inner", os.O_RDWR, self._caller) as fd:
                records, rest = parse(read_all(fd))
            self._tell(found=kind, records=records, rest=rest or ("" if records else "nothing"))
        except (IsADirectoryError, NotADirectoryError) as error:
            self._tell(found=DIRECTORY if isinstance(error, IsADirectoryError) else FILE)

    # --- counters -----------------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _locked(self, counter, how):
        """The locked descriptor, where the counter begins, and its bytes."""
        name, _, slot = counter.partition(".")
        start = HEAD_BYTES * int(slot or 0)
        keeps = self._dice.random() < 0.7
        take = self._dice.choice([fcntl.lockf, lock_description]) if slot else fcntl.flock
        span = (HEAD_BYTES, start) if slot else ()
        with self._descriptor("guard" if counter == "guarded" else name, os.O_RDWR, keeps) as fd:
            take(fd, how, *span)
            if counter == "guarded":
                data = contents(name, self._caller)
            else:
                data = os.pread(fd, *span) if slot else read_all(fd)
            self._tell(found=state(data))
            yield fd, start, data
            if keeps or self._dice.random() < 0.5:
                take(fd, fcntl.LOCK_UN, *span)

    def look(self, counter):
        with self._locked(counter, fcntl.LOCK_SH):
            pass

    def count(self, counter):
        with self._locked(counter, fcntl.LOCK_EX) as (fd, start, data):
            number = data.partition(b" ")[0]
            new = head(int(number) + 1 if number.isdigit() else 0, self._name)
            states = [new + data[HEAD_BYTES:]]
            self._tell(leaves=[state(states[0])])
            self._linger()
            if counter == "guarded":
                self._replace(counter, new)
            else:
                os.pwrite(fd, new, start)
            if counter == "ledger":
                self._reshape(fd, states)
            self._linger()
        if counter == "guarded" and self._syncs:
            sync_names()

    def _reshape(self, fd, states):
        """No write crosses the end of a page, where the kernel may cut it in two."""
        for _ in range(self._dice.randrange(4)):
            at = self._dice.randrange(HEAD_BYTES, self._dice.choice(LEDGER_BYTES))
            truncates = self._dice.random() < 0.5
            patch = self._dice.randbytes(PAGE_BYTES - at % PAGE_BYTES)
            before = states[-1][:at].ljust(at, b"\0")
            states.append(before if truncates else before + patch + states[-1][at + len(patch) :])
            self._tell(leaves=list(map(state, states)))
            if truncates:
                os.ftruncate(fd, at)
            else:
                os.pwrite(fd, patch, at)


def furnish(folder):
    folder.mkdir()
    os.chdir(folder)
    first = head(0, ORIGIN)
    files = {"ledger": first, "guarded": first, "slots": first * len(SLOTS), "conf": record(ORIGIN, 1)}
    files[f"{QUIET}/shape"] = record(ORIGIN, 1)
    for name in ("jobs", "taken", QUIET):
        os.makedirs(name)
    for name in (*LOGS, "guard", *files):
        Path(name).write_bytes(files.get(name, b""))


def main(task, folder, mount, seed, history, options=""):
    if task == "furnish":
        return furnish(Path(folder))
    os.chdir(folder)
    callers = [name for name in options.split(",") if name in CALLERS]
    worker = Worker(int(mount), seed, Path(history), "syncs" in options, callers)
    dice = Random(seed + Path(history).name)
    if task == "audit":
        for choice in AUDIT:
            worker.call(*choice)
        return None
    choices = READS if task == "read" else CHOICES
    while True:
        for choice in dice.sample(choices, len(choices)):
            if select.select([sys.stdin], [], [], 0)[0] or (error := worker.call(*choice)) in DEAD:
                return None
            if error:
                time.sleep(0.05)


if __name__ == "__main__":
    main(*sys.argv[1:])
