"""Random admin actions on two volumes and a plain directory, in a real cluster with b=1.

Every file starts with a unique mark.  After each step, a confined client may read only the marks that it wrote or was
given with ``--to``, its calls must return, and its rights must be those that the admin set.  A restore must be
complete or have changed nothing.
"""

import errno
import fcntl
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager
from itertools import chain, count
from pathlib import PurePath
from random import Random
from typing import NamedTuple

import pytest
import trio

from qunfs import Credentials, cluster, connect
from qunfs.base.exception_groups import leaves
from qunfs.base.system_errors import is_expected
from qunfs.host import mounts
from qunfs.nfs.types import createmode3, sattr3
from tests.support.clusters import mounted, started
from tests.support.commands import here, told
from tests.support.programs import TIMEOUT_S, needs_fuse

pytestmark = [pytest.mark.full, needs_fuse, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

ADMIN = "client-1"
SUPERUSER = Credentials(0, 0)
CONFINED = ("ann", "bob")
PARTIES = (*CONFINED, "plain")
CLIENTS = {
    "ann": ("ann", "--uids 0-1999 --gids 0-1999"),
    "guest": ("ann", "--rights ro --squash root"),
    "bob": ("bob", ""),
}
"""Map from each confined client to the party whose volume it uses, and its options."""
ACTIONS = [  # The weight, the method, and the choices for each argument.
    (2, "write", PARTIES),
    (1, "empty", CONFINED),
    (5, "fill", CONFINED, ("contents", "mapping", "allowance", "local")),
    (3, "quota", CONFINED, ("1M", "64M", "none")),
    (1, "rename", PARTIES),
    (2, "swap", PARTIES),
    (1, "remove", PARTIES),
    (1, "recreate", PARTIES),
    (3, "snapshot",),
    (6, "restore", PARTIES, ("root", "parent", "top", "subtree", "file"), ("", "--overwrite", "--exact", "--exact")),
    (2, "restore_to", PARTIES, ("top", "subtree", "file"), ("", "--overwrite", "--exact"), PARTIES),
    (1, "gc",),
    (0.5, "dump_and_load",),
]  # fmt: skip
ROOT = PurePath(".")
LOCAL = "local"
"""The name of files that claim to have local contents, which nobody can read or restore."""
MARK = re.compile(rb"<mark \w+ \d+>")
MAPPING = """
import mmap, os, sys
data, fd = sys.stdin.buffer.read(), os.open(sys.argv[1], os.O_RDWR)
try:
    with mmap.mmap(fd, 0) as pages:
        pages[:] = data
        pages.flush()
    os.close(fd)
except OSError as error:
    sys.exit(error.errno)
"""


class Entry(NamedTuple):
    """A directory with its volume, or a file with its contents."""

    obj: int
    volume: int = 0
    data: bytes | None = None


def steps_of(seed, length):
    chance = Random(seed)
    for _ in range(length):
        _, action, *choices = chance.choices(ACTIONS, [weight for weight, *_ in ACTIONS])[0]
        yield action, *map(chance.choice, choices)


def command(*words, codes=(0,)):
    """Run a command in this process, and return its exit code and output."""
    try:
        code, output = here(*words)
    except Exception as raised:
        if not all(map(is_expected, leaves(raised))):
            raise
        code, output = 1, "\n".join(map(str, leaves(raised)))
    assert code in codes, f"{words}: {output}"
    return code, output


@contextmanager
def limited():
    """Ignore the errors that a quota or an allowance may cause."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise


def walk(directory):
    for entry in list(os.scandir(directory)):
        yield entry
        if entry.is_dir():
            yield from walk(entry)


def contents(top):
    """Return the contents of all usable files below a directory, by relative path."""
    paths = [PurePath(one).relative_to(top) for one in walk(top) if one.is_file() and one.name != LOCAL]
    return {path: (top / path).read_bytes() for path in paths}


def marks_in(files):
    return {mark for data in files for mark in MARK.findall(data or b"")}


def volume_at(tree, path):
    """Return the volume in which a path lies, or would lie if it were created."""
    return next(tree[one].volume for one in (path, *path.parents) if one in tree and tree[one].data is None)


def crosses_border(old, live, paths):
    """Return whether a restore in place would put files into another volume, or split a volume that still exists."""
    alive = {entry.volume for entry in live.values()} - {0}
    pairs = {(volume_at(old, path), volume_at(live, path)) for path in paths}
    return any(was != now and alive & {was, now} for was, now in pairs)


class Site:
    """A cluster with its mounts, the actions on it, and a model of what each client may do and read."""

    def __init__(self, base, seed, is_cached):
        self.base = base
        self.is_cached = is_cached
        self.whole = base / ADMIN
        self.numbers = count()
        self.chance = Random(seed)
        self.servers = ExitStack()
        self.mounts = {}
        self.quotas = {"ann": "none", "guest": "1G", "bob": "1M"}
        self.rights = {}
        self.tops = {}
        self.snapshots = []
        self.readable = {party: set() for party in PARTIES}
        self.c = cluster.create(base / "c", b=1, clients=1, contents="replicated").directory

    def start(self):
        self.servers.enter_context(started(made := cluster.load(self.c), range(made.n)))
        self.mount(ADMIN, 0)
        for party, name in zip(PARTIES, "abc", strict=True):
            self.create(party, PurePath("t", name))
        self.snapshot()

    def close(self, *exception):
        stack = self.servers.pop_all()
        for _, mount in self.mounts.values():
            stack.push(mount)
        stack.__exit__(*exception)

    def mount(self, name, volume):
        """Mount a client again if its volume has changed, or only unmount it if ``volume`` is None."""
        if name in self.mounts and self.mounts[name][0] != volume:
            self.mounts.pop(name)[1].close()
        if name not in self.mounts and volume is not None:
            options = () if self.is_cached and name != ADMIN else ("-o", "attr_timeout=0,entry_timeout=0")
            stack = ExitStack()
            stack.enter_context(mounted(self.c, self.base / name, "--client", name, *options))
            self.mounts[name] = volume, stack

    @contextmanager
    def deadline(self):
        """Fail if the block hangs.  Only killing a mount is sure to end a call that waits for it."""

        def kill_mounts():
            hung.set()
            for record in mounts.records(cluster.load(self.c)):
                os.kill(record.pid, signal.SIGKILL)

        hung = threading.Event()
        timer = threading.Timer(TIMEOUT_S, kill_mounts)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            if hung.is_set():
                pytest.fail("a call hangs")

    # ---- looking

    def clients(self):
        return {one["name"]: one for one in told("client", "list", self.c)["clients"] if one["name"] != ADMIN}

    def rights_of(self, row):
        return "volume" in row, *(row[key] for key in ("rights", "squash", "uids", "gids", "quota_bytes"))

    def directories(self):
        return {one.inode(): PurePath(one).relative_to(self.whole) for one in walk(self.whole) if one.is_dir()}

    def places(self):
        """Return the path of each party's directory, unless it was removed."""
        found = self.directories()
        return {party: found[top] for party, top in self.tops.items() if top in found}

    def tree(self):
        async def directories():
            async with connect(cluster.load(self.c), ADMIN) as client:
                got = {obj: (await client.nfs.getattr(SUPERUSER, obj)).obj_attributes for obj in paths}
                return {path: Entry(obj, got[obj].extension.volume) for obj, path in paths.items()}

        paths = self.directories()
        files = {path: Entry((self.whole / path).stat().st_ino, 0, data) for path, data in contents(self.whole).items()}
        return {ROOT: Entry(0), **trio.run(directories), **files}

    def free_path(self):
        names = chain("abcd", map(str, count()))
        return next(path for name in names if not (self.whole / (path := PurePath("t", name))).exists())

    def marked(self, party, size=20):
        self.readable[party].add(mark := f"<mark {party} {next(self.numbers)}>".encode())
        return mark + self.chance.randbytes(size)

    # ---- checking

    def check(self):
        clients = self.clients()
        assert {name: self.rights_of(row) for name, row in clients.items()} == self.rights, "rights have changed"
        self.tops |= {party: int(clients[party]["volume"]) for party in CONFINED}
        places = self.places()
        for party in CONFINED:
            self.mount(party, self.tops[party] if party in places else None)
        time.sleep(1.1 * self.is_cached)  # Names are cached for a second.
        for party in sorted(self.mounts.keys() - {ADMIN}):
            foreign = marks_in(contents(self.base / party).values()) - self.readable[party]
            assert not foreign, f"{party} reads another's files"
            self.check_calls(party, places[party])

    def check_calls(self, party, place):
        """Check that a client can read and remove a file, and that other calls fail only because of a limit."""
        path = self.base / party / f"probe-{next(self.numbers)}"
        (self.whole / place / path.name).write_bytes(data := self.marked(party))
        assert path.read_bytes() == data
        with limited():
            path.chmod(0o600)
        with limited(), path.open("ab") as file:
            file.write(self.marked(party))
        with limited(), path.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
        with limited():
            path = path.rename(path.with_suffix(".old"))
        path.unlink()

    def follow(self, output, old):
        """Run the commands that a restore prints for the clients of the volumes in the snapshot's tree ``old``."""
        volumes = {name: int(row["volume"]) for name, row in self.clients().items()}
        for advice, path in re.findall(r"(qunfs client .* --volume /(\S+))", output):
            for name in [name for name, volume in volumes.items() if volume == old[PurePath(path)].obj]:
                for line in advice.split("&&"):
                    command(*[{"DIR": self.c, "NAME": name}.get(word, word) for word in shlex.split(line)[1:]])

    # ---- actions of the clients

    def write(self, party):
        if place := self.places().get(party):
            top = self.base / party if party in CONFINED else self.whole / place
            for path in (top / "f", top / "d" / "f", top / "d" / self.chance.choice(["g", party])):
                with limited():
                    path.parent.mkdir(exist_ok=True)
                    path.write_bytes(self.marked(party))

    def empty(self, party):
        for path in list((self.base / party).iterdir()) if party in self.mounts else ():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def fill(self, party, how):
        async def claim_local_contents():
            async with connect(cluster.load(self.c), party) as client:
                claim = sattr3(size=1, store=b"x" * 16)
                await client.nfs.create(SUPERUSER, client.root, LOCAL.encode(), createmode3.GUARDED, claim)

        if party not in self.mounts:
            return
        path = self.base / party / how
        data = self.marked(party, 3 << 20)
        with limited():
            if how == "contents":
                path.write_bytes(data)
            elif how == "mapping":
                path.write_bytes(b"")
                os.truncate(path, len(data))
                # A page fault holds the GIL, so one that hangs here would stop the deadline's thread too.
                if code := subprocess.run([sys.executable, "-S", "-c", MAPPING, path], input=data).returncode:
                    raise OSError(code, os.strerror(code))
            elif how == "allowance":
                path.touch()
                for _ in range(300):  # A replaced value is refunded by half, so this is twice the least allowance.
                    os.setxattr(path, "user.a", self.chance.randbytes(60_000))
            else:
                trio.run(claim_local_contents)

    # ---- actions of the admin

    def add_clients(self, party, path):
        for name in [name for name, (owner, _) in CLIENTS.items() if owner == party]:
            command("client", "add", self.c, name, "--volume", f"/{path}", *CLIENTS[name][1].split())
            self.quota(name, self.quotas[name])

    def create(self, party, path):
        if party == "plain":
            (self.whole / path).mkdir(parents=True)
        elif party not in self.tops:
            self.add_clients(party, path)
        else:
            for name in [name for name, (owner, _) in CLIENTS.items() if owner == party]:
                command("client", "add", self.c, name, "--volume", f"/{path}")
        self.tops[party] = (self.whole / path).stat().st_ino
        if party in CONFINED:
            self.mount(party, self.tops[party])
        self.write(party)

    def quota(self, name, size):
        command("client", "quota", self.c, name, "--size", size)
        self.quotas[name], self.rights[name] = size, self.rights_of(self.clients()[name])

    def rename(self, party):
        if place := self.places().get(party):
            (self.whole / "t").mkdir(exist_ok=True)
            (self.whole / place).rename(self.whole / self.free_path())

    def swap(self, third):
        """Swap the names of the two other parties' directories."""
        paths = [self.whole / place for party, place in self.places().items() if party != third]
        if len(paths) == 2:
            aside = paths[0].rename(self.whole / "aside")
            paths[1].rename(paths[0])
            aside.rename(paths[1])

    def remove(self, party):
        if place := self.places().get(party):
            shutil.rmtree(self.whole / place)

    def recreate(self, party):
        self.remove(party)
        self.create(party, self.free_path())

    def snapshot(self):
        label = f"s{next(self.numbers)}"
        command("snapshot", "take", self.c, "--label", label, codes=(0, 4))
        self.snapshots.append((label, self.tree(), self.places()))

    def restore(self, party, scope, flag, receiver=None):
        label, old, places = self.chance.choice(self.snapshots[-2:])
        top = places.get(party, PurePath("gone"))
        before = self.tree()
        to = self.places().get(receiver)
        source = {"root": ROOT, "parent": top.parent, "top": top, "subtree": top / "d", "file": top / "d/f"}[scope]
        if source not in old or (receiver and not to):
            return
        wanted = {path: entry for path, entry in old.items() if path.is_relative_to(source)}
        if to:
            to /= f"copy-{next(self.numbers)}" if flag == "--exact" or scope == "file" else ""
            self.readable[receiver] |= marks_in(entry.data for entry in wanted.values())
        words = [label, "/" / source, *flag.split(), *(["--to", "/" / to] if to else [])]
        code, output = command("snapshot", "restore", self.c, *words, "--yes", codes=(0, 1, 4))
        print("restore", *words, f"exits with {code}:\n{output}")
        after = self.tree()
        if code == 1:
            changed = {path for path, _ in before.items() ^ after.items()}
            assert not changed, "a restore that failed has changed files"
            may_refuse = not to and crosses_border(old, before, wanted)
            assert may_refuse, "a restore is refused without need"
            return
        for path, entry in wanted.items():
            target = (to or source) / path.relative_to(source)
            expected = entry if flag else before.get(target, entry)
            is_right = target in after and after[target].data == expected.data
            assert is_right, f"/{target} is not restored"
        if flag != "--overwrite":
            lost = marks_in(one.data for one in before.values()) - marks_in(one.data for one in after.values())
            assert not lost, "a restore has destroyed live files"
        self.follow(output, old)

    restore_to = restore

    def gc(self):
        before = contents(self.whole)
        command("contents", "gc", self.c, "--grace", "0", "--yes")
        is_intact = contents(self.whole) == before
        assert is_intact, "gc has changed files"

    def dump_and_load(self):
        """Move to a new cluster, and add the clients there."""
        for party in PARTIES:
            if party not in self.places():
                self.recreate(party)
        before = contents(self.whole)
        places = self.places()
        old = self.c
        dump = self.base / "dump"
        for name in list(self.mounts):
            self.mount(name, None)
        dump.unlink(missing_ok=True)
        command("dump", old, dump)
        self.c = cluster.create(self.base / f"c{next(self.numbers)}", b=1, clients=1).directory
        command("contents", "enable", self.c, "--key", old / "clients" / ADMIN / "contents.key")
        with self.servers.pop_all():
            self.servers.enter_context(started(made := cluster.load(self.c), range(made.n)))
            command("load", dump, self.c)
            command("contents", "scrub", self.c, "--quick", "--from", old, codes=(0, 4))
        self.mount(ADMIN, 0)
        is_intact = contents(self.whole) == before
        assert is_intact, "the loaded files differ"
        for party in CONFINED:
            self.add_clients(party, places[party])
        self.tops = {party: (self.whole / place).stat().st_ino for party, place in places.items()}
        self.snapshots.clear()
        self.snapshot()


def play(base, seed, length, is_cached=False):
    site = Site(base, seed, is_cached)
    played = []
    try:
        with ExitStack() as stack:
            stack.push(site.close)
            for action, *arguments in [("start",), *steps_of(seed, length)]:
                played.append(" ".join([action, *arguments]))
                with site.deadline():
                    getattr(site, action)(*arguments)
                    site.check()
    except BaseException as error:
        error.add_note("\n  ".join([f"seed {seed} failed in the last of these steps:", *played]))
        raise


@pytest.mark.parametrize("seed", [2977, 2635, 1733])
def test_a_short_life(tmp_path, seed):
    """The seeds restore swapped volumes, restore over a file that lost bytes, and lower a used-up allowance.

    If ``ACTIONS`` changes, choose seeds that do so again.
    """
    play(tmp_path, seed, 6)


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(6), 3870])
def test_a_long_life(tmp_path, seed):
    """Odd seeds use the default caches and delegations, and therefore pause after each step."""
    play(tmp_path, seed, 30, is_cached=seed % 2 == 1)
