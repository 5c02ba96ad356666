"""Run the programs of the clients' machine, as a test directs.

Usage: ``python -m tests.system.operations.resize_users SOCKET HISTORIES``
"""

import fcntl
import os
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from multiprocessing.managers import BaseManager
from pathlib import Path
from types import SimpleNamespace

from tests.compat.rolling import load
from tests.compat.rolling.releases import THIS
from tests.support.programs import done
from tests.support.rfc1813 import FILE_SYNC, GUARDED
from tests.support.unusual_callers import build
from tests.system.checker.running import MOUNTS, STRETCH, WORKERS, Plan, Program, Round
from tests.system.operations import paced

DIRECTORY = Path("/srv/c")
TOP = Path("/mnt")
CLIENTS = ("m0", "m1", "m2", "m3", "m4", "nfs")
"""The first three are the checker's.  The next two mount only at the end, so their caches are empty."""
PLAN = Plan(seed=1, rounds=3, faults=("server",))
"""With an odd seed the first mount writes back.  This kind of fault excuses no error."""
PRECIOUS = {"empty": b"", "small": load.bytes_of(5), "deep/er/large": load.bytes_of(5) * 80}
"""Only the snapshot has these files."""


class Manager(BaseManager):
    """A test reaches :class:`Users` through this."""

    def __init__(self, socket):
        super().__init__(str(socket), authkey=b"")


class OpenRound(Round):
    """This is a round of the checker whose fault comes from outside, between its beginning and its end."""

    def begin(self):
        self._finish([self._start("furnish", self._number % MOUNTS)])
        self._working = [self._start_paced(mount) for mount in range(MOUNTS) for _ in range(WORKERS)]

    def _start_paced(self, mount):
        (history := self._histories / f"w{next(self._names)}").touch()
        words = ("work", self._top(mount) / str(self._number), mount, f"{PLAN.seed}.{self._number}", history)
        process = subprocess.Popen([sys.executable, "-m", paced.__name__, *map(str, words)], stdin=subprocess.PIPE)
        self._all.append(Program(mount, history, process))
        return self._all[-1]

    def goes_on(self):
        self._advance(self._working, 2)

    def end(self):
        """Let each program make calls of all kinds, and judge all that they have seen."""
        self._until(lambda: all(one.ended() >= 2 * STRETCH for one in self._working), "a call of each kind")
        self._finish(self._working)
        self.judge([self.audit(mount) for mount in range(MOUNTS)])


def mount(name, options=""):
    (TOP / name).mkdir()
    done("mount", DIRECTORY, TOP / name, "--client", name, *(["-o", options] if options else []))
    return TOP / name


def inodes_in(folder):
    return {str(path.relative_to(folder)): path.lstat().st_ino for path in folder.rglob("*")}


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def write_tree(folder):
    for name, data in PRECIOUS.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


class Users:
    """Three mounts and an NFS server stay, with their locks, open files and handles.  Methods raise what is wrong."""

    def __init__(self, histories):
        self._histories = histories
        self._stack = ExitStack()
        self._rounds = []
        self._written = b""
        lacking = build(histories)
        self._plan = replace(PLAN, callers=[name for name in PLAN.callers if name not in lacking])

    def begin(self):
        """Mount, take the snapshot, and start the programs that work throughout."""
        back, one, other = (mount(CLIENTS[number], PLAN.options_of(number)) for number in range(MOUNTS))
        self._nfs = load.NfsServer(DIRECTORY, "nfs")
        self._nfs.start(THIS)
        for name in ("precious", "still"):
            write_tree(one / name)
        (one / "still/link").symlink_to("small")
        (one / "still/second").hardlink_to(one / "still/small")
        done("snapshot", "take", DIRECTORY, "--client", "m2", "--label", "before")
        for name in PRECIOUS:
            (one / "precious" / name).unlink()
        self._inodes = inodes_in(other / "still")

        self._open = [path.open("w+b", buffering=0) for path in (one / "held", back / "held-back", other / "nameless")]
        (other / "nameless").unlink()
        for file in self._open[:2]:
            fcntl.flock(file, fcntl.LOCK_EX)
            os.fsync(file.fileno())
        self._root = self._nfs.call("mnt", b"/").handle
        self._handle = self._nfs.call("create", self._root, b"by-handle", (GUARDED, {"mode": 0o644})).handle
        self._workers = {
            "back": load.Worker(load.files_in(back / "of-back")),
            "nfs": load.Worker(self._nfs.files_in("of-nfs")),
            "lock": load.Worker(load.kept_out_of(other / "held")),
            "lock-back": load.Worker(load.kept_out_of(one / "held-back")),
        }

    def begin_round(self):
        machines = SimpleNamespace(system=SimpleNamespace(directory=TOP))
        self._rounds.append(OpenRound(machines, self._plan, len(self._rounds), self._histories, self._stack))
        self._rounds[-1].begin()
        self.go_on()

    def go_on(self):
        """Wait until every program has made progress, and use what has been open since the beginning."""
        self._rounds[-1].goes_on()
        for worker in self._workers.values():
            worker.goes_on()
        at = len(self._written)
        more = load.bytes_of(len(self._written))[:5000]
        self._written += more
        for file in self._open:
            file.write(more)
            os.fsync(file.fileno())
            assert os.pread(file.fileno(), 1 << 20, 0) == self._written, f"{file.name} has other bytes"
        self._nfs.call("write", self._handle, at, len(more), FILE_SYNC, more)
        assert self._nfs.call("read", self._handle, at, len(more)).data == more, "the handle gives other bytes"
        assert self._nfs.call("lookup", self._root, b"by-handle").handle == self._handle, "the handle has changed"

    def end_round(self):
        """Judge the round, and return the longest wait of each other program."""
        self._rounds[-1].end()
        waits = {name: round(worker.longest_s, 1) for name, worker in self._workers.items()}
        for worker in self._workers.values():
            worker.longest_s = 0.0
        return waits

    def end(self):
        """End all programs, and have new mounts find all that they have left, and the snapshot."""
        for worker in self._workers.values():
            if (error := worker.end()) is not None:
                raise error
        for file in self._open:
            file.close()
        self._nfs.stop()
        for name in CLIENTS[:MOUNTS]:
            done("umount", TOP / name)

        fresh = mount("m3")
        snapshot = mount("m4", "snapshot=before")
        for each in self._rounds:
            each.judge([each.audit(MOUNTS)])
        for name in ("back", "nfs"):
            load.check_files(fresh / f"of-{name}", self._workers[name].rounds)
        for name in ("held", "held-back", "by-handle"):
            assert (fresh / name).read_bytes() == self._written, f"{name} has other bytes"
        assert inodes_in(fresh / "still") == self._inodes, "inode numbers have changed"
        assert files_in(fresh / "still") == PRECIOUS | dict.fromkeys(("link", "second"), PRECIOUS["small"])
        assert files_in(fresh / "precious") == {}, "removed files are back"
        assert files_in(snapshot / "precious") == PRECIOUS, "the snapshot has other files"
        for path in (fresh, snapshot):
            done("umount", path)
        return sum(len(each.calls()) for each in self._rounds)


if __name__ == "__main__":
    load.PAUSE_S = paced.REST_S
    users = Users(Path(sys.argv[2]))
    Manager.register("users", lambda: users)
    Manager(sys.argv[1]).get_server().serve_forever()
else:
    Manager.register("users")
