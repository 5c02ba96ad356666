"""Make the same calls on a mount and in a local directory, and print where the results differ.

    python -m tests.system.mounting.io_comparison CLUSTER FOLDER OPTIONS SEED

The cluster must be running.  FOLDER is created, on the file system to compare with.  Each kind of descriptor gets a
file and meets every call.  This needs only the standard library, so that a guest can run it too.
"""

import errno
import fcntl
import mmap
import os
import subprocess
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import product
from pathlib import Path
from random import Random

from tests.support import libc
from tests.system.mounting.io_calls import CALLS, PAGE, WITH_FLAGS

KINDS = [
    "-".join(filter(None, words))
    for words in product(("RDONLY", "WRONLY", "RDWR"), *(("", flag) for flag in ("APPEND", "DIRECT", "DSYNC", "CREAT")))
]
"""The flags of each open.  Without CREAT, the file exists and has data."""
SIZES = (*(1, 100, 300, PAGE, 5000, 3 * PAGE, 70_000) * 9, 1_200_000)
"""The last takes several requests."""
SYNCING = (0, 0, 0, libc.RWF_DSYNC, libc.RWF_SYNC)
PLACING = (0, 0, 0, libc.RWF_APPEND, libc.RWF_NOAPPEND)
NOISE = Random(0).randbytes(2 * SIZES[-1])


def digest(data):
    return f"{len(data)} bytes, CRC {zlib.crc32(data):08x}"


def outcome(act, argument):
    try:
        return act(argument)
    except OSError as error:
        return errno.errorcode[error.errno]


class Pair:
    """A file on the mount and its twin in the local directory, both opened alike.  It stops at its first difference."""

    def __init__(self, run, kind, label=""):
        self.run = run
        self.name = f"{kind} {label}".strip()
        self.log = []
        self.differs = False
        self.flags = sum(getattr(os, f"O_{word}") for word in kind.split("-"))
        self.chance = Random(f"{run.seed} {run.is_replicated} {run.options} {self.name}")
        self.local, self.first, self.second = (top / self.name for top in run.tops)
        if not self.flags & os.O_CREAT:
            data = self.data(9 * PAGE - 7)
            for path in (self.local, self.first):
                path.write_bytes(data)
                os.utime(path, (0, 0))
        self.fds = run.open(self.local, self.flags & run.local_flags), run.open(self.first, self.flags)
        run.pairs.append(self)

    def aligned(self, size):
        return size + -size % PAGE if self.flags & os.O_DIRECT else size

    def data(self, size):
        start = self.chance.randrange(SIZES[-1] - PAGE)
        return NOISE[start : start + self.aligned(size)]

    def somewhere(self, beyond=PAGE):
        return self.aligned(self.chance.randint(0, self.local.stat().st_size + beyond))

    def same(self, what, act, arguments=None):
        """Apply ``act`` to both descriptors, or to both ``arguments``, and compare the results."""
        if self.differs:
            return None
        wanted, found = (outcome(act, one) for one in arguments or self.fds)
        self.differs = found != wanted
        self.log.append(f"{what}: {found}" + f", but should be {wanted}" * self.differs)
        return wanted

    def seek(self, offset):
        self.same("seek", lambda fd: os.lseek(fd, offset, os.SEEK_SET))

    def check_size(self):
        self.same("size", lambda fd: os.fstat(fd).st_size)

    def check_bytes(self, path):
        self.same(f"bytes on {path.parents[1].name}", lambda one: digest(one.read_bytes()), (self.local, path))

    def call(self, name, writes, size, offset, flags=0):
        data = self.data(size)

        def act(fd):
            buffer = mmap.mmap(-1, len(data))
            buffer.write(data)
            count = CALLS[name](fd, writes, buffer, offset, flags)
            return count if writes else digest(buffer[:count])

        result = self.same(f"{name}: {'write' if writes else 'read'} {len(data)} at {offset}, flags {flags:#x}", act)
        if name == "io_uring at the position" and self._bypasses_cache():
            self.seek(offset)
        self.same("position", lambda fd: os.lseek(fd, 0, os.SEEK_CUR))
        return result

    def _bypasses_cache(self):
        """Return whether the I/O is direct, so io_uring may not advance the position, as with O_DIRECT on ext4."""
        is_append_only = self.flags & (os.O_ACCMODE | os.O_APPEND | os.O_DSYNC) == os.O_WRONLY | os.O_APPEND
        return self.flags & os.O_DIRECT or (is_append_only and self.run.is_replicated and self.run.options != "sync")

    def exercise(self, name, placing=(0,)):
        """Write and read through a call.  Look only now and then, since a look refreshes the kernel's caches."""
        chance = self.chance
        for writes in chance.sample((True, False), 2):
            if chance.random() < 0.5:
                self.seek(self.somewhere())
            flags = chance.choice(SYNCING) | chance.choice(placing) if writes else 0
            offset = self.somewhere()
            self.call(name, writes, chance.choice(SIZES), offset, flags)
        if chance.random() < 0.2:
            self.check_size()
        if chance.random() < 0.2:
            self.check_bytes(self.first)


class Run(ExitStack):
    """Two mounts of a cluster, and a local directory."""

    def __init__(self, cluster, folder, options, seed):
        super().__init__()
        self.cluster = Path(cluster)
        self.folder = Path(folder)
        self.options = options
        self.seed = seed
        self.is_replicated = (self.cluster / "clients/client-1/contents.key").exists()
        self.tops = [self.folder / name / f"{options}-{seed}" for name in ("local", "client-1", "client-2")]
        self.tops[0].mkdir(parents=True)
        has_direct_io = outcome(lambda flags: self.open(self.tops[0] / "probe", flags), os.O_CREAT | os.O_DIRECT)
        self.local_flags = ~os.O_DIRECT if has_direct_io == "EINVAL" else ~0  # Old versions of tmpfs lack it.
        self.pairs = []

    def open(self, path, flags):
        fd = os.open(path, flags, 0o644)
        self.callback(outcome, os.close, fd)  # Its mount is dead by then.
        return fd

    @contextmanager
    def mounted(self, client):
        """Run a mount, and kill it at the end."""
        (point := self.folder / client).mkdir(exist_ok=True)
        words = ["mount", "-f", self.cluster, point, "--client", client, "-o", self.options, "--wait", "240"]
        with subprocess.Popen([sys.executable, "-m", "qunfs.cli.main", *words]) as mount:
            try:
                while not point.is_mount():
                    assert mount.poll() is None
                    time.sleep(0.05)
                yield
            finally:
                mount.kill()
                mount.wait()
                subprocess.run(["fusermount3", "-uqz", point], check=False)


@contextmanager
def locked(fds):
    with ThreadPoolExecutor(len(fds)) as threads:  # Taking a lock from another mount is mostly waiting.
        list(threads.map(lambda fd: fcntl.flock(fd, fcntl.LOCK_EX), fds))
    yield
    for fd in fds:
        fcntl.flock(fd, fcntl.LOCK_UN)


def work_alone(pairs):
    for pair in pairs:
        for name in pair.chance.sample(sorted(CALLS), len(CALLS)):
            pair.exercise(name, PLACING)
        pair.check_size()
        pair.check_bytes(pair.first)


def change_elsewhere(pair, change):
    """Change a file through the second mount."""
    size = pair.local.stat().st_size
    data = pair.data(pair.chance.choice(SIZES))
    offset = {"emptied": 0, "extended": size}.get(change, pair.somewhere(beyond=0))

    def act(path):
        with open(path, "wb" if change == "emptied" else "r+b", buffering=0) as file:
            return (
                file.truncate(offset) if change in ("emptied", "shortened") else os.pwrite(file.fileno(), data, offset)
            )

    pair.same(f"{change} elsewhere at {offset}", act, (pair.local, pair.second))


def take_turns(run, pairs):
    """Let both mounts change the files under locks.  Local contents can only be emptied from elsewhere."""
    ours, theirs = ([run.open(top / "lock", os.O_RDWR | os.O_CREAT)] for top in run.tops[1:])
    for pair in pairs:
        pair.same("fsync", os.fsync)
        if run.is_replicated and pair.chance.random() < 0.5:  # The lock file guards the others.
            ours.append(pair.fds[1])
            theirs.append(run.open(pair.second, os.O_RDONLY))
    for change in ("extended", "shortened", "overwritten", "emptied") if run.is_replicated else ("emptied",):
        with locked(theirs):
            for pair in pairs:
                if run.is_replicated:
                    pair.check_bytes(pair.second)
                change_elsewhere(pair, change)
        with locked(ours):
            for pair in pairs:
                first, second = pair.chance.choices(sorted(CALLS), k=2)
                pair.seek(start := pair.aligned(max(0, pair.local.stat().st_size - 2 * PAGE)))
                pair.call(first, False, 4 * PAGE, start)
                # Only fstat or a read through the page cache lowers the kernel's size, and so an append's position.
                has_no_pages = pair.flags & (os.O_WRONLY | os.O_DIRECT) or first == "copy_file_range"
                if change in ("shortened", "emptied") and has_no_pages and pair.flags & os.O_APPEND:
                    pair.check_size()
                pair.exercise(second)
    for pair in pairs:
        pair.check_bytes(pair.first)


def write_synchronously(run):
    """Make one synchronous write to each of many files, and return the pairs whose write has succeeded."""
    writes = []
    written = []
    for kind, name in product(KINDS, CALLS):
        needs_flag = name == "mapping" or not ("DSYNC" in kind or run.options == "sync")
        if "RDONLY" not in kind and "CREAT" not in kind and (name in WITH_FLAGS or not needs_flag):
            pair = Pair(run, kind, name)
            flags = pair.chance.choice((libc.RWF_DSYNC, libc.RWF_SYNC)) if needs_flag else 0
            writes.append((pair, name, flags | (pair.chance.choice((0, libc.RWF_NOAPPEND)) if "APPEND" in kind else 0)))
    Random(run.seed).shuffle(writes)  # The mount's periodic commit may save the earlier ones.
    for pair, name, flags in writes:
        if isinstance(pair.call(name, True, pair.chance.choice(SIZES), 0, flags), int):
            written.append(pair)
    return written


def compare(run):
    with run.mounted("client-2"):
        with run.mounted("client-1"):
            run.tops[1].mkdir()
            work_alone(pairs := [Pair(run, kind) for kind in KINDS])
            take_turns(run, pairs)
            written = write_synchronously(run)
        # Local contents survive a kill even unsynced.  But the replicas learn the new mtime only after the sync.
        for pair in written:
            pair.same("modified", lambda path: path.stat().st_mtime > 0, (pair.local, pair.second))
        with nullcontext() if run.is_replicated else run.mounted("client-1"):
            for pair in written:
                pair.check_bytes(pair.second if run.is_replicated else pair.first)
    return written


def main():
    with Run(*sys.argv[1:]) as run:
        written = compare(run)
    for pair in (different := [pair for pair in run.pairs if pair.differs]):
        print(pair.name, *pair.log[-8:], sep="\n    ")
    print(f"{sum(len(pair.log) for pair in run.pairs)} results and {len(written)} synchronous writes compared")
    return bool(different or not written)


if __name__ == "__main__":
    sys.exit(main())
