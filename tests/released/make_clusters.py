"""Makes ``clusters-COMMIT.tar.xz``: two clusters as the program of a commit leaves them, and what it showed of them.

    python -m tests.released.make_clusters 51d6617        # as root, with FUSE

For ``local`` and ``replicated`` contents each, the archive has a folder with

    cluster/      the cluster's directory; the first client's journal has the last changes below ./unsent
    dump          taken before ./unsent was filled
    contents/     the first client's contents folder at that time, if contents are local
    seen.json     ``tree`` at that time, ``handles`` and ``registers``; ``unsent`` as the mount acknowledged it

The local mount was killed, and then half of its replicas.  The other mount ended when its replicas had been killed.
"""

import contextlib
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
import venv
from pathlib import Path

from tests.nfsd.rfc1813 import FILE_SYNC, GUARDED
from tests.released.looking import behind, nfs_server, tree
from tests.support.programs import eventually

HERE = Path(__file__).parent
BLOCK = 256 << 10
REGISTERS = {"local": ["u_dissemination", "u_masking"], "replicated": ["u_dissemination"]}
WRITE_REGISTERS = """
import sys, trio
from qunfs import cluster
from qunfs.driver.registers import open_registers
from qunfs.registers import variants

async def main(directory, variant, value):
    async with open_registers(cluster.load(directory), getattr(variants, variant)(1)) as registers:
        await registers.write("greeting", b"overwritten")
        await registers.write("greeting", value.encode())

trio.run(main, *sys.argv[1:])
"""


class Release:
    """The program of a commit, in an environment that has this one's libraries and no other qunfs."""

    def __init__(self, commit, place):
        source = place / "source"
        source.mkdir()
        archive = subprocess.run(["git", "archive", commit], cwd=HERE.parent.parent, capture_output=True, check=True)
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

    @contextlib.contextmanager
    def mounted(self, directory, point):
        self("mount", directory, point)
        try:
            yield
        finally:
            self("umount", point)


def fill(top, kind):
    """Every type of object, and every attribute.  Whoever runs the tests may read all files, and change ./work."""
    for name, mode in {"work": 0o777, "unsent": 0o777, "a": 0o2775, "a/b": 0o1777, "a/b/empty": 0o755}.items():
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
    }
    for name, data in files.items():
        (top / name).write_bytes(data)
        (top / name).chmod(0o666)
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


def leave_unsent(here, journal):
    """Changes of all kinds that only the journal has."""

    def gathers():
        (here / "probe").mkdir()
        (here / "probe").rmdir()
        return journal.exists()

    eventually(gathers)
    here /= "delegated"
    here.mkdir()
    for name in ("grown", "replaced", "removed", "linked"):
        (here / name).write_text(f"old {name}")
    fd = os.open(here, os.O_RDONLY)
    os.fsync(fd)
    os.close(fd)
    for name in ("grown", "new", "draft"):
        with (here / name).open("a") as file:
            file.write(f"new {name}")
    (here / "draft").rename(here / "replaced")
    (here / "removed").unlink()
    (here / "folder").mkdir()
    os.link(here / "linked", here / "folder/link")
    (here / "symlink").symlink_to("new")
    os.chown(here / "new", 12, 34)
    (here / "new").chmod(0o604)
    os.setxattr(here / "new", "user.late", b"yes")
    os.utime(here / "new", ns=(5, 6))


def kill_replicas(directory, servers):
    for server in servers:
        os.killpg(int((directory / f"run/server-{server}.pid").read_text()), signal.SIGKILL)


def crash(release, directory, point, kind):
    """End a mount that has unsent updates; what it had acknowledged."""
    journal = directory / "clients/client-1/contents/journal"
    lingering = [release.python, "-m", "tests.fuse.lingering", "qunfs"]  # it sends only when it must
    with subprocess.Popen([*lingering, "mount", directory, point, "-f", "-o", "async"], **release.how) as mount:
        try:
            eventually(point.is_mount)
            leave_unsent(point / "unsent", journal)
            seen = tree(point, "./unsent")
            if kind == "local":
                mount.kill()
                mount.wait()
                kill_replicas(directory, range(3))
            else:
                kill_replicas(directory, range(4))
                mount.terminate()
                mount.wait()
        finally:
            mount.kill()
            subprocess.run(["fusermount3", "-uqz", point], check=False)
    assert journal.exists()
    return seen


def make(release, kind, place, point):
    directory, seen = place / "cluster", {"registers": {}}
    place.mkdir()
    release("init", directory, "-b", "1" if kind == "local" else "0", "-t", "1", "--clients", "3", "--contents", kind)
    if kind == "local":  # so cluster.toml is one after changes of members
        release("client", "remove", directory, "client-3")
        release("server", "replace", directory, "5")
    try:
        release("up", directory)
        with release.mounted(directory, point):
            fill(point, kind)
        with nfs_server(release.qunfs, directory, "client-1", **release.how) as call:
            seen["handles"] = held_handles(call)
        for variant in REGISTERS[kind]:
            value = seen["registers"][variant] = f"hello, {variant}"
            subprocess.run(
                [release.python, "-c", WRITE_REGISTERS, directory, variant, value], check=True, **release.how
            )
        with release.mounted(directory, point):
            seen["tree"] = tree(point)
        release("dump", directory, place / "dump")
        if kind == "local":
            shutil.copytree(directory / "clients/client-1/contents", place / "contents")
        else:
            release("contents", "scrub", directory)
        release("fsck", directory)
        seen["unsent"] = crash(release, directory, point, kind)
    finally:
        release("down", directory)
    for name in ("log", "run"):
        shutil.rmtree(directory / name)
    (place / "seen.json").write_text(json.dumps(seen, indent=1))


def main(commit):
    with tempfile.TemporaryDirectory() as temporary:
        top = Path(temporary)
        release = Release(commit, top)
        for name in ("made", "mount"):
            (top / name).mkdir()
        for kind in REGISTERS:
            make(release, kind, top / "made" / kind, top / "mount")
        subprocess.run(["cp", "-a", "--sparse=always", "made", "sparse"], cwd=top, check=True)  # most is reserved room
        target = HERE / f"clusters-{commit}.tar.xz"
        subprocess.run(["tar", "--format=posix", "-cSJf", target, *REGISTERS], cwd=top / "sparse", check=True)


if __name__ == "__main__":
    main(sys.argv[1])
