"""Makes ``clusters-COMMIT.tar.xz``: two clusters as the program of a commit leaves them, and what it showed of them.

    python -m tests.compat.released.make_clusters COMMIT       # as root, with FUSE

It uses inner names, so run it when that commit is released.  Earlier archives came from earlier versions of this file.

For ``local`` and ``replicated`` contents each, the archive has a folder with

    cluster/      the cluster's directory; the first client's journal has the last changes below ./unsent
    dump          taken before ./unsent was filled
    contents/     the first client's contents folder at that time, if contents are local
    seen.json     ``tree`` at that time, ``handles`` and ``registers``; ``unsent`` as the mount acknowledged it

The local mount was killed with a chain in flight, which the replicas then ran, and half of those were killed too.  The
other mount ended when its replicas had been killed.  In both clusters a mount of the second client was killed while it
held locks, and with replicated contents had unsaved writes to ./abandoned/written.  That client's folder lists an NFS
client, which an NFS server would try to call: run none on it.

From 9489ef97 on, the replicated cluster was filled on one server and then resized to four. It has a snapshot from
before the resize and one from after it. In seen.json, ``snapshots`` is their listing, and ``snapshot_trees`` has
their files.

From 734cec41 on, the client ann is confined to ./volume, where ./volume/plans has an ACL and a default ACL.  Server 5
of the local cluster came from a card, and ``spare`` has the keys of another card, ``spare.card``, that is not used yet.

From d9d83a0e on, the local cluster has a proof against the server ``liar``, in ./run and in the first client's
register.  In the replicated one, gc has charged ann for a block that another client wrote, as ``clients`` shows, and
the registers have the progress of an interrupted scrub.

From 6f848d41 on, ``interrupted`` is a third cluster, which has loaded the replicated one's dump without its blocks.
Its servers last ran with ``OPTIONS``.  Server 1 was stopped during the repair of one object, and the data of server 3
was a mount point.

From d604641e on, ``copied`` is a fourth cluster.  Its contents folder was restored from a backup that is older than the
last write to ./outdated, and a mount has noted that.  The backup has the last write to ./current.
In the archive of d604641e that note is ``outdated.json``.

From d1668c99 on, the names of content files have versions instead.  The folder of ``copied`` has a run clock, and
``copied/seen.json`` has its reading as ``clock`` and the folder's record in the registers as ``folder``.

The archive of 51d6617 has no chain in flight, nothing of a second client, and no small writes to large files.
"""

import contextlib
import fcntl
import json
import os
import random
import shutil
import signal
import stat
import subprocess
import sys
import sysconfig
import tempfile
import time
import venv
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from qunfs import cluster
from qunfs.host import processes
from qunfs.server.checksums import CHECKSUM_BYTES, with_checksums
from tests.compat.released.looking import behind, tree
from tests.support.flipped_bits import falsify, replace_rows, stored_rows
from tests.support.nfs_command import nfs_server
from tests.support.programs import eventually, stopped
from tests.support.rfc1813 import FILE_SYNC, GUARDED

HERE = Path(__file__).parent
BLOCK = 256 << 10
REGISTERS = {"local": ["u_dissemination", "u_masking"], "replicated": ["u_dissemination"]}
OPTIONS = ("--durability", "async", "--listen", "127.0.0.1")
WRITE_REGISTERS = """
import sys, trio
from qunfs import cluster
from qunfs.client.driver.registers import open_registers
from qunfs.registers import variants

async def main(directory, variant, value):
    async with open_registers(cluster.load(directory), getattr(variants, variant)(1)) as registers:
        await registers.write("greeting", b"overwritten")
        await registers.write("greeting", value.encode())

trio.run(main, *sys.argv[1:])
"""
REQUIRE_UNSENT = """
import pathlib, sys
from qunfs.client.vfs.journal import JournalFile

assert len(JournalFile(pathlib.Path(sys.argv[1])).backlog().entries) >= 9, "the mount has sent its updates"
"""
LIST_HOST = """
import ipaddress, pathlib, sys
from qunfs.nfsd.locks import monitor_list
from qunfs.nfsd.locks.owners import Host, Quota

host = Host(ipaddress.ip_address("192.0.2.7"), b"ann\\xff")
monitor_list.MonitorList(pathlib.Path(sys.argv[1]), Quota("hosts", 9, 9)).add(host, monitor_list.BootId())
"""
INTERRUPT_SCRUB = """
import os, sys, trio, types
from qunfs import cluster
from qunfs.client.driver.registers import open_registers
from qunfs.maintenance.upkeep import job_progress

async def main():
    async with open_registers(cluster.load(sys.argv[1])) as registers:
        await job_progress.ScrubPosition(registers).save(bytes.fromhex("80ff0001"), [2])
        await job_progress.save_undecryptable(registers, [bytes.fromhex("0a1b2c3d")])
        survey = types.SimpleNamespace(progress=print)
        async with job_progress.publishing(registers, "scrub", survey):
            survey.progress("blocks read", 3, 8)
            while not await job_progress.running(registers, "scrub"):
                await trio.sleep(0.1)
            os._exit(0)

trio.run(main)
"""
DESCRIBE_FOLDER = """
import dataclasses, json, pathlib, sys, trio
from qunfs import cluster
from qunfs.client.vfs import folder_registers
from qunfs.maintenance.upkeep.local_garbage import FolderClock

async def main(made):
    clock = FolderClock(made.contents_directory("client-1"), lambda: 0)
    await clock.save()
    async with folder_registers.connected(made, "client-1") as registers:
        (store,) = await folder_registers.read_index(registers, "client-1")
        record = await folder_registers.read_record(registers, store)
    seen = {"clock": int(clock.now()), "store": store.hex(), "folder": dataclasses.asdict(record)}
    (made.directory / "seen.json").write_text(json.dumps(seen, indent=1))

trio.run(main, cluster.load(sys.argv[1]))
"""


class Release:
    """The program of a commit, in an environment that has this one's libraries and no other qunfs."""

    def __init__(self, commit, place):
        source = place / "source"
        source.mkdir()
        archive = subprocess.run(["git", "archive", commit], cwd=HERE.parents[2], capture_output=True, check=True)
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=source, check=True)
        venv.create(place / "env", symlinks=True)
        (packages,) = place.glob("env/lib/*/site-packages")
        (packages / "release.pth").write_text(f"{source}\n{sysconfig.get_path('purelib')}\n")
        self.python = place / "env/bin/python"
        self.qunfs = (self.python, "-m", "qunfs.cli.main")
        self.how = {"cwd": "/", "env": os.environ | {"QUNFS_PURE": "1", "PYTHONPATH": ""}}
        where = subprocess.check_output([self.python, "-c", "import qunfs; print(qunfs.__file__)"], **self.how)
        assert where.startswith(bytes(source))

    def __call__(self, *words):
        subprocess.run([*self.qunfs, *words], check=True, **self.how)

    def run(self, program, *words):
        subprocess.run([self.python, "-c", program, *words], check=True, **self.how)

    @contextlib.contextmanager
    def selector(self, directory, point, *options):
        """The process of a mount that sends only when it must, and is killed after the block."""
        lingering = [self.python, "-m", "tests.support.lingering", "qunfs"]
        with subprocess.Popen([*lingering, "mount", directory, point, "-f", *options], **self.how) as mount:
            try:
                eventually(point.is_mount)
                yield mount
            finally:
                mount.kill()
                subprocess.run(["fusermount3", "-uqz", point], check=False)

    @contextlib.contextmanager
    def mounted(self, directory, point, *options):
        self("mount", directory, point, *options)
        try:
            yield
        finally:
            self("umount", point)


def fill(top, kind):
    """Every type of object, and every attribute.  Whoever runs the tests may read all files, and change ./work."""
    modes = {"work": 0o777, "unsent": 0o777, "abandoned": 0o777, "a": 0o2775, "a/b": 0o1777, "a/b/empty": 0o755}
    for name, mode in modes.items():
        (top / name).mkdir()
        (top / name).chmod(mode)
    noise = random.Random(0).randbytes
    block = noise(1021) * 257
    files = {
        "empty": b"",
        "tiny": b"x",
        "a/text": b"some lines\n" * 500,
        "a/b/zeros": bytes(5000),
        "a/gr\u00fc\u00dfe \n\udcff": b"an odd name",
        "a/" + "n" * 255: b"the longest name",
        "work/blocks": 2 * block[:BLOCK] + noise(3000),  # equal blocks are stored once, which keeps the archive small
        "work/log": b"first\n",
        "work/needless": b"to be removed",
        "abandoned/written": b"saved",
        "abandoned/locked": b"",
    }
    for name, data in files.items():
        (top / name).write_bytes(data)
        (top / name).chmod(0o666)
    for offset in (70_000, BLOCK + 9):  # Replicated contents keep such small writes as pieces above the tree.
        with (top / "work/blocks").open("r+b") as file:
            file.seek(offset)
            file.write(noise(3000))
    with (top / "sparse").open("wb") as file:
        for index in (0, 2, 257 if kind == "replicated" else 4):  # behind 256 blocks a tree has a second level
            file.seek(index * BLOCK + 7)
            file.write(noise(100))
        file.truncate(file.tell() + 1000)
    (top / "cut").write_bytes(noise(900))
    os.truncate(top / "cut", 300)
    for number in range(12):
        (top / f"a/b/{number * 5 % 12}").write_text(f"number {number}")
    (top / "a/b/3").unlink()
    (top / "a/b/4").rename(top / "a/b/5")
    (top / "a/b/empty").rename(top / "moved")
    os.link(top / "a/text", top / "link")
    (top / "symlink").symlink_to("a/text")
    (top / "dangling").symlink_to("/no/\udcfe")
    for name, mode, device in [
        ("fifo", stat.S_IFIFO | 0o600, 0),
        ("socket", stat.S_IFSOCK, 0),
        ("character", stat.S_IFCHR | 0o620, os.makedev(1, 3)),
        ("block", stat.S_IFBLK | 0o640, os.makedev(259, 70_000)),
    ]:
        os.mknod(top / name, mode, device)
    for name, owner in {"a": (1000, 100), "a/text": (4_000_000_000, 65534), "symlink": (7, 8)}.items():
        os.lchown(top / name, *owner)
    (top / "a/text").chmod(0o6755)
    for name, key, value in [("a", "user.empty", b""), ("a/text", "user.bytes", noise(300)), ("link", "user.b", b"2")]:
        os.setxattr(top / name, key, value)
    for name, times in {"tiny": (-1_500_000_001, 1), "a": (10**18 + 1, 4 * 10**18 + 2), "symlink": (3, 4)}.items():
        os.utime(top / name, ns=times, follow_symlinks=False)


def held_handles(call):
    """Handles of what a mount and an NFS client have made, with what they lead to."""
    top = call("mnt", b"/").handle
    folder = call("mkdir", top, b"nfs", {"mode": 0o755}).handle
    file = call("create", folder, b"draft", (GUARDED, {"mode": 0o644})).handle
    call("write", file, 0, 8, FILE_SYNC, b"over NFS")
    call("rename", folder, b"draft", folder, b"file")
    return {one.hex(): behind(call, one) for one in (top, folder, file, call("lookup", top, b"link").handle)}


def resize_between_snapshots(release, directory, point):
    """Take a snapshot, resize the cluster and take another. Return the entries for seen.json."""
    trees = {}

    def take(label):
        release("snapshot", "take", directory, "--label", label, "--keep", "30d")
        with release.mounted(directory, point, "-o", f"snapshot={label}"):
            trees[label] = tree(point)

    with release.mounted(directory, point):
        (point / "work/removed").write_bytes(random.Random(1).randbytes(5000))
    take("before-resize")
    with release.mounted(directory, point):
        (point / "work/removed").unlink()  # Only the snapshot's pin keeps its block now.
    release("resize", directory, "-b", "0", "-t", "1")
    take("after-resize")
    listing = subprocess.check_output([*release.qunfs, "snapshot", "list", directory, "--json"], **release.how)
    return {"snapshots": json.loads(listing)["snapshots"], "snapshot_trees": trees}


def replace_by_card(release, directory):
    """Give server 5 the keys of a card, and make a spare card for its address."""
    host, port = cluster.load(directory).servers[5].addresses[0]
    for folder in (directory, directory.with_name("spare")):
        card = subprocess.check_output([*release.qunfs, "card", folder, f"{host}:{port}"], **release.how)
        folder.with_suffix(".card").write_bytes(card)
    release("server", "replace", directory, "5", "--address", directory.with_suffix(".card"))
    release("accept", directory, directory / "cluster.toml", "--yes")


def share(release, directory, point):
    """Add a volume that has a directory with ACLs, and a file that has inherited one."""
    release("client", "add", directory, "ann", "--volume", "/volume")
    with release.mounted(directory, point):
        plans = point / "volume/plans"
        plans.mkdir()
        subprocess.run(["setfacl", "-m", "o::rwx,u:1234:rx,d:u:1234:r", plans], check=True)
        (plans / "next").write_text("draft")


def catch_liar(release, directory, point):
    """Let a mount prove that a server with a changed byte lies, undo the change, and return the server's number."""
    with release.mounted(directory, point):
        (point / "marked").symlink_to("MARKER-0")
        server = (point / "marked").lstat().st_ino % 6
    data = cluster.load(directory).data_directory(server)
    for change in ((b"MARKER-0", b"MARKER-1"), (b"MARKER-1", b"MARKER-0")):
        release("down", directory)
        falsify(data, *change)
        release("up", directory)
        with release.mounted(directory, point):
            assert os.readlink(point / "marked") == "MARKER-0"
    assert any(directory.glob("run/proof-*.json"))
    return server


def charge_volume(release, directory):
    """Run gc, and return the bytes that ``status`` then shows for each client."""
    release("contents", "gc", directory)
    status = json.loads(subprocess.check_output([*release.qunfs, "status", directory, "--json"], **release.how))
    return {one["client"]: one["bytes"] for one in status["contents"]["clients"]}


def await_gathering(here, journal):
    def gathers():
        (here / "probe").mkdir()
        (here / "probe").rmdir()
        return journal.exists()

    eventually(gathers)


def leave_unsent(here):
    """Changes of all kinds that only the journal has.  One of an extended attribute would send all before it."""
    here /= "delegated"
    here.mkdir()
    for name in ("grown", "replaced", "removed", "linked"):
        (here / name).write_text(f"old {name}")
    fd = os.open(here, os.O_RDONLY)
    os.fsync(fd)
    os.close(fd)
    (here / "new").touch()  # Its owner and mode stay queued only as part of its creation.
    os.chown(here / "new", 12, 34)
    (here / "new").chmod(0o604)
    for name in ("grown", "new", "draft"):
        with (here / name).open("a") as file:
            file.write(f"new {name}")
    (here / "draft").rename(here / "replaced")
    (here / "removed").unlink()
    (here / "folder").mkdir()
    os.link(here / "linked", here / "folder/link")
    (here / "symlink").symlink_to("new")
    os.utime(here / "new", ns=(5, 6))


def pids_of(directory, servers):
    label = cluster.load(directory).label
    return [int((directory / f"run/server-{label(server)}.pid").read_text()) for server in servers]


def kill_replicas(directory, servers):
    for pid in pids_of(directory, servers):
        os.killpg(pid, signal.SIGKILL)


def abandon(release, directory, point, kind):
    """Kill a mount that has written to an open file, and holds locks on a file with a name and on one without."""
    here = point / "abandoned"
    with release.selector(directory, point, "--client", "client-2") as mount:
        fds = [os.open(here / name, os.O_RDWR | os.O_CREAT) for name in ("locked", "nameless")]
        for fd in fds:
            fcntl.flock(fd, fcntl.LOCK_EX)
        (here / "nameless").unlink()
        if kind == "replicated":
            fds.append(os.open(here / "written", os.O_WRONLY))
            os.write(fds[2], b"saved")  # The file has the same bytes whether this write survives or not.
        mount.kill()
        mount.wait()
        for fd in fds:
            with contextlib.suppress(OSError):
                os.close(fd)
    release.run(LIST_HOST, directory / "clients/client-2/contents")


def kill_in_flight(release, directory, point, mount, journal):
    """Kill a mount that has sent a chain, and let the replicas run that chain only then."""
    fd, noted = os.open(point / "unsent/delegated", os.O_RDONLY), journal.read_bytes()
    with stopped(*pids_of(directory, range(6))), ThreadPoolExecutor() as threads:
        try:
            threads.submit(os.fsync, fd)
            eventually(lambda: journal.read_bytes() != noted)
            time.sleep(0.2)  # The chain is noted before it is sent.
        finally:
            mount.kill()
            mount.wait()
    os.close(fd)
    dump = subprocess.check_output([*release.qunfs, "dump", directory], **release.how)
    assert b'"name":"new"' in dump, "the chain has not run"


def crash(release, directory, point, kind):
    """End a mount that has unsent updates; what it had acknowledged."""
    journal = directory / "clients/client-1/contents/journal"
    with release.selector(directory, point, "-o", "writeback") as mount:
        await_gathering(point / "unsent", journal)
        leave_unsent(point / "unsent")
        with tempfile.TemporaryDirectory() as plain:  # A read of a replicated file may send what waits.
            Path(plain, "unsent").mkdir()
            leave_unsent(Path(plain, "unsent"))
            seen = tree(point, "./unsent", Path(plain))
        if kind == "local":
            kill_in_flight(release, directory, point, mount, journal)
            kill_replicas(directory, range(3))
        else:
            kill_replicas(directory, range(4))
            mount.terminate()
            mount.wait()
    release.run(REQUIRE_UNSENT, journal.parent)
    return seen


def make(release, kind, place, point):
    directory, seen = place / "cluster", {"registers": {}}
    place.mkdir()
    level = ("-b", "1") if kind == "local" else ("-b", "0")
    release("init", directory, *level, "--clients", "3", "--contents", kind)
    if kind == "local":  # so cluster.toml is one after changes of members
        release("client", "remove", directory, "client-3", "--yes")
        release("server", "replace", directory, "5")
        replace_by_card(release, directory)
    try:
        release("up", directory)
        with release.mounted(directory, point):
            fill(point, kind)
        share(release, directory, point)
        if kind == "local":
            seen["liar"] = catch_liar(release, directory, point)
        with nfs_server(release.qunfs, directory, "client-1", **release.how) as call:
            seen["handles"] = held_handles(call)
        if kind == "replicated":
            seen |= resize_between_snapshots(release, directory, point)
        for variant in REGISTERS[kind]:
            value = seen["registers"][variant] = f"hello, {variant}"
            release.run(WRITE_REGISTERS, directory, variant, value)
        abandon(release, directory, point, kind)
        with release.mounted(directory, point):
            seen["tree"] = tree(point)
        release("dump", directory, place / "dump")
        if kind == "local":
            shutil.copytree(directory / "clients/client-1/contents", place / "contents")
        else:
            release("contents", "scrub", directory)
            seen["clients"] = charge_volume(release, directory)
            release.run(INTERRUPT_SCRUB, directory)
        release("fsck", directory)
        seen["unsent"] = crash(release, directory, point, kind)
    finally:
        release("down", directory)
    tidy(directory, "proof-*.json")
    (place / "seen.json").write_text(json.dumps(seen, indent=1))


def make_interrupted(release, directory, source):
    """Load the dump of the folder ``source`` into a new cluster, and stop that during a repair."""
    release("init", directory, "-b", "0", "-t", "1", "--clients", "1")
    release("contents", "enable", directory, "--key", source / "cluster/clients/client-1/contents.key")
    made = cluster.load(directory)
    (disk := made.data_directory(3)).mkdir(exist_ok=True)
    subprocess.run(["mount", "--bind", disk, disk], check=True)
    try:
        release("up", directory)
        release("load", source / "dump", directory)
        release("compact", directory)
        release("down", directory)
        key, stored = [row for row in stored_rows(made.data_directory(1)) if row[0][:1] == b"q"][-1]
        unreadable = bytes([stored[0] | 6]) + stored[1:-CHECKSUM_BYTES]
        replace_rows(made.data_directory(1), with_checksums([(key, unreadable)]))
        release("up", directory, *OPTIONS)
        processes.stop(made, [3])  # Two peers let a repair begin, but it needs three to end.
        subprocess.run([*release.qunfs, "fsck", directory, "--wait", "3"], check=False, **release.how)  # It reads all.
    finally:
        release("down", directory)
        subprocess.run(["umount", disk], check=True)
    tidy(directory, "options-*.json")


def make_copied(release, directory, point):
    """Replace the contents folder of a new cluster by an outdated backup, and mount it."""
    release("init", directory, "-b", "0", "--clients", "1")
    folder = directory / "clients/client-1/contents"
    backup = directory.with_name("backup")
    try:
        release("up", directory)
        with release.mounted(directory, point):
            (point / "current").write_text("only version")
            (point / "outdated").write_text("older version")
        subprocess.run(["cp", "-a", folder, backup], check=True)
        with release.mounted(directory, point):
            (point / "outdated").write_text("newer version")
        shutil.rmtree(folder)
        backup.rename(folder)
        with release.mounted(directory, point):
            assert (point / "current").read_text() == "only version"
        release.run(DESCRIBE_FOLDER, directory)
    finally:
        release("down", directory)
    tidy(directory, "options-*.json")


def tidy(directory, pattern):
    """Remove the logs, and the files in ./run that do not match a pattern."""
    kept = {path: path.read_bytes() for path in directory.glob(f"run/{pattern}")}
    for name in ("log", "run"):
        shutil.rmtree(directory / name)
    for path, data in kept.items():
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)


def main(commit):
    with tempfile.TemporaryDirectory() as temporary:
        top = Path(temporary)
        release = Release(commit, top)
        for name in ("made", "mount"):
            (top / name).mkdir()
        for kind in REGISTERS:
            make(release, kind, top / "made" / kind, top / "mount")
        make_interrupted(release, top / "made/interrupted", top / "made/replicated")
        make_copied(release, top / "made/copied", top / "mount")
        subprocess.run(["cp", "-a", "--sparse=always", "made", "sparse"], cwd=top, check=True)  # most is reserved room
        target, folders = HERE / f"clusters-{commit}.tar.xz", sorted(os.listdir(top / "sparse"))
        subprocess.run(["tar", "--format=posix", "-cSJf", target, *folders], cwd=top / "sparse", check=True)


if __name__ == "__main__":
    main(sys.argv[1])
