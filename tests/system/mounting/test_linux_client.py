"""Linux mounts ``qunfs nfs``.  All tests share a guest and a cluster, which fsck checks after the last.

The guest mounts with ``nolock``, through a relay that can lose replies.  Only the lock tests mount the server directly.
"""

import secrets
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from qunfs.client.driver.client import open_client
from qunfs.maintenance.snapshots.tree_diff import follow, parse_path
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from tests.support.acls import ACCESS, DEFAULT, SHARED, setfacl
from tests.support.guest import HOST, Guest, booted
from tests.support.guest_tree import LARGE, TREE, digests, plant, toolchain
from tests.support.nfs_cluster import LIAR, NfsCluster, Server, serving
from tests.system.mounting.guest_relay import Relay

pytestmark = pytest.mark.long


ACL_TOOLS = ["getfacl", "setfacl", "cp", "mv"]
DIGESTS = "find . -type f -exec md5sum {} +"
NAMING = {
    "MKDIR": "mkdir d",
    "CREATE": "dd if=/tree/main.c of=a conv=excl",
    "RENAME": "mv a d/b",
    "LINK": "ln d/b c",
    "SYMLINK": "ln -s c link",
    "MKNOD": "mkfifo fifo",
    "REMOVE": "rm d/b",
    "RMDIR": "rmdir d",
}
"""None of these can be done twice."""


@dataclass
class Client:
    """A guest at work in a directory of its mount."""

    guest: Guest
    relay: Relay
    directory: str

    def run(self, script: str) -> str:
        return self.guest.run(f"cd {self.directory}\n{script}")

    def afresh(self, script: str) -> str:
        """On a new mount, so that all answers are the server's."""
        self.guest.run("umount /mnt")
        self.guest.mount(self.relay.port)
        return self.run(script)


@contextmanager
def mounted(guest: Guest, server: NfsCluster | Server) -> Iterator[Client]:
    with Relay(guest.listen(), server.port) as relay:
        guest.mount(relay.port)
        try:
            yield Client(guest, relay, guest.run("mktemp -d -p /mnt").strip())
        finally:
            guest.run("umount /mnt")


@pytest.fixture(scope="module")
def guest() -> Iterator[Guest]:
    files = {f"/tree/{name}": contents for name, contents in TREE.items()}
    with booted(["git", "rsync", "dd", "setpriv", *ACL_TOOLS, *toolchain()], files={**files, "/large": LARGE}) as made:
        yield made


@pytest.fixture(scope="module")
def rival() -> Iterator[Guest]:
    with booted(["dd"], name="rival") as made:
        yield made


@pytest.fixture(scope="module")
def site(guest: Guest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[NfsCluster]:
    with serving(tmp_path_factory.mktemp("site")) as made:
        yield made


@pytest.fixture
def client(guest: Guest, site: NfsCluster) -> Iterator[Client]:
    with mounted(guest, site) as made:
        yield made


def test_the_guest_reaches_a_server_only_through_a_relay(guest: Guest, site: NfsCluster) -> None:
    assert "Connection refused" in guest.attempt(f"nc {HOST} {site.port()}").output


def test_a_source_tree_is_copied_built_and_compared(client: Client, tmp_path: Path) -> None:
    client.run("cp -r /tree/. .; make")
    subprocess.run(["make", "-C", plant(tmp_path)], check=True)
    assert set(client.afresh(DIGESTS).splitlines()) == digests(tmp_path)
    assert client.run("make --question 2>/dev/null; ./program || echo $?") == "42\n"


def test_git(client: Client) -> None:
    client.run("""
        printf '[user]\nname = A\nemail = a@example.org\n' >~/.gitconfig
        cp -r /tree/. .; git init -b main; git add .; git commit -m first
        git switch -c other; git mv lib library; git rm -r data/1; echo >>main.c; git commit -am second
        git switch main; git gc
    """)
    assert client.afresh("git fsck --strict; git status --porcelain; git log --format=%s other") == "second\nfirst\n"
    client.run("rm -r .git; diff -r /tree .")


def test_the_second_rsync_finds_nothing_to_do(client: Client) -> None:
    rsync = "rsync --archive --hard-links --delete --modify-window=-1 --itemize-changes /varied/ ."
    client.run("""
        cp -r /tree /varied; cd /varied
        ln main.c lib/hard; ln -s main.c soft; mkfifo fifo; chown -R 1000:100 data; chmod 2750 data; chmod 400 main.c
    """)
    assert "main.c" in client.run(rsync)
    assert client.afresh(f"{rsync} --checksum") == ""
    client.run(f"rm -r /varied/data/1; echo >>/varied/Makefile; {rsync}")
    assert client.afresh(f"{rsync} --checksum") == ""


@pytest.mark.parametrize("removal", ["rm f", "echo other >g; mv g f; rm f"], ids=["removed", "replaced"])
def test_an_open_file_outlives_its_name(client: Client, removal: str) -> None:
    hidden, *contents = client.run(f"""
        echo before >f; exec 3>>f 4<f
        {removal}
        echo after >&3; sync; echo 1 >/proc/sys/vm/drop_caches
        ls -A; cat <&4
    """).split()
    assert hidden.startswith(".nfs")
    assert contents == ["before", "after"]
    client.run('while [ -n "$(ls -A 2>&1)" ]; do sleep 0.1; done')  # close does not wait for the removal


def test_a_file_that_another_client_removes_is_stale(client: Client, rival: Guest, site: NfsCluster) -> None:
    client.run("echo data >f; mkfifo /run/go /run/said; exec 3<f; (read go </run/go; cat <&3 >/run/said 2>&1) &")
    with mounted(rival, site):
        assert rival.run(f"cd {client.directory}; cat f; rm f") == "data\n"
    assert "Stale file handle" in client.run("echo 1 >/proc/sys/vm/drop_caches; echo >/run/go; cat /run/said")


def test_a_mount_whose_export_has_gone_gets_errors_and_does_not_hang(client: Client, site: NfsCluster) -> None:
    client.run("echo 1 >f")
    site.restart("--export", "/ 192.0.2.1(rw)")
    try:
        assert "Permission denied" in client.run("! cat f")
        with pytest.raises(AssertionError, match="Permission denied"):
            client.guest.mount(client.relay.port, "/again")
    finally:
        site.restart()
    assert client.afresh("cat f") == "1\n"


def test_acls_are_enforced_and_inherited(client: Client, site: NfsCluster) -> None:
    async def set_acls(*acls: tuple[str, str, bytes]) -> None:
        async with open_client(site.cluster, "client-3", REGISTRY) as core:
            for path, text, name in acls:
                obj = (await follow(core, parse_path(f"{client.directory}/{path}")[1:]))[-1]
                await setfacl(MetadataService(core, site.cluster.n, secrets.randbits), obj, text, name)

    def may(uid: int, gid: int, script: str) -> bool:
        user = f"/usr/bin/setpriv --reuid {uid} --regid {gid} --clear-groups"
        said = client.run(f"{user} sh -ec '{script}' >/dev/null && echo done || true")
        assert said == "done\n" or "Permission denied" in said
        return said == "done\n"

    client.run("chmod 755 .; echo data >f; mkdir d")
    trio.run(set_acls, ("f", SHARED, ACCESS), ("d", SHARED + "x", ACCESS), ("d", SHARED, DEFAULT))
    client.afresh("umask 077; echo data >d/plain; dd if=f of=d/exclusive conv=excl; mkdir d/d; echo data >d/d/f")
    assert client.run("stat -c %a d/plain d/exclusive d/d").split() == ["660", "660", "770"]
    assert may(2000, 2000, "for f in f d/plain d/exclusive d/d/f; do echo more >>$f; cat $f; done; touch d/new")
    assert may(3000, 0, "cat f")
    assert not may(3000, 0, "echo more >>f")
    assert not may(3000, 0, "touch d/other")
    assert not may(3000, 3000, "cat d/exclusive")
    trio.run(set_acls, ("f", SHARED.replace("2000", "2001"), ACCESS))  # The mode stays the same.
    assert not may(2000, 2000, "cat f")
    assert client.afresh("cat f") == "data\nmore\n"


def test_acls_are_set_and_copied_as_on_a_local_file_system(client: Client) -> None:
    work = """
        umask 027; mkdir t t/plain t/short t/gone; touch t/long t/stripped
        setfacl -m u:2000:rx -m d:u:2000:rwx,d:g:50:r t; setfacl -dm o::rwx t/short t/gone; setfacl -k t/gone
        setfacl -m "$(seq 5001 5503 | sed 's/.*/u:&:r/' | tr '\\n' ,)g::-" t/long
        setfacl -m g:50:w t/stripped; setfacl -b t/stripped
        for d in t t/plain t/short; do touch $d/f; mkdir $d/d; mkfifo $d/p; dd if=t/long of=$d/x conv=excl; done
    """
    show = "find t | sort | xargs getfacl -n"
    client.run(f"mkdir -p /local; mount -t tmpfs none /local; cd /local\n{work}")
    expected = client.run(f"cd /local; {show}")
    client.run(f"{work}\nmkdir copied moved /local/back; /usr/bin/cp -a /local/t copied; /usr/bin/mv /local/t moved")
    assert "user:5503:r--" in expected
    assert client.afresh(f"for d in . copied moved; do (cd $d; {show}); done") == 3 * expected
    client.run("/usr/bin/cp -a t /local; /usr/bin/mv t /local/back")
    assert client.run(f"for d in /local /local/back; do (cd $d; {show}); done; umount /local") == 2 * expected


def test_now_is_the_time_of_the_server(client: Client) -> None:
    before = int(time.time())
    for seen in client.run("touch -d 2001-01-01 f; touch f; stat -c '%X %Y %Z' f").split():
        assert before <= int(seen) <= time.time()


@pytest.mark.parametrize("servers", [1, 2])
def test_one_of_two_exclusive_creations_wins(client: Client, rival: Guest, site: NfsCluster, servers: int) -> None:
    race = f"cd {client.directory}; for n in $(seq 12); do dd of=$n conv=excl status=none && echo won || true; done"
    server = site.server if servers == 1 else site.start("client-3")
    with mounted(rival, server) as other, ThreadPoolExecutor() as threads:
        line = client.relay.start_line = other.relay.start_line = threading.Barrier(2)
        said = list(threads.map(lambda racer: racer.run(race).splitlines(), (client, other)))
    if server is not site.server:
        server.stop()
    assert not line.broken
    outcomes = [sorted(one.rpartition(": ")[2] for one in both) for both in zip(*said, strict=True)]
    assert outcomes == [["File exists", "won"]] * 12


@pytest.mark.parametrize("mishap", ["restart", "fail_over"])
def test_the_server_is_killed_in_the_middle_of_a_copy(client: Client, site: NfsCluster, mishap: str) -> None:
    with client.relay.losing("CREATE", getattr(site, mishap), after=5):
        client.run("cp -r /tree .")
    with client.relay.losing("WRITE", getattr(site, mishap), after=2):  # two are acknowledged and not committed
        client.run("cp /large .")
    client.afresh("diff -r /tree tree; cmp /large large")


@pytest.mark.parametrize(
    ("mishap", "lost"), [("stay", NAMING), ("fail_over", ("MKDIR", "RENAME", "REMOVE"))], ids=["same", "another"]
)
def test_a_server_repeats_a_lost_reply(client: Client, site: NfsCluster, mishap: str, lost: tuple[str, ...]) -> None:
    for procedure, command in NAMING.items():
        if procedure in lost:
            with client.relay.losing(procedure, getattr(site, mishap)):
                client.run(command)
        else:
            client.run(command)
    assert client.afresh("cmp link /tree/main.c; stat -c %n:%h *").split() == ["c:1", "fifo:1", "link:1"]


def test_a_replica_is_killed_and_comes_back_lying(client: Client, site: NfsCluster) -> None:
    try:
        with client.relay.losing("CREATE", site.kill_replica, after=5):
            client.run("cp -r /tree killed")
        site.start_liar()
        client.run("cp -r /tree lying")
        site.until_lied_to(lambda turn: client.run(f"cp -r /tree/lib {turn}; ls -l /mnt"))
        client.afresh("diff -r /tree killed; diff -r /tree lying")
    finally:
        site.heal()


def test_one_replica_is_killed_while_another_lies(guest: Guest, tmp_path: Path) -> None:
    """These are two faults, which take nine replicas."""
    with serving(tmp_path, faulty=2) as site, mounted(guest, site) as client:
        site.kill_replica()
        site.start_liar()
        site.restart()  # so that it has no reason yet to avoid the liar
        with client.relay.losing("CREATE", lambda: site.kill_replica(LIAR + 1), after=5):
            client.run("cp -r /tree .")
        site.until_lied_to(lambda turn: client.run(f"cp -r /tree/lib {turn}"))
        client.afresh("diff -r /tree tree")
        site.heal()


def test_a_fuse_mount_reads_all_that_was_written(guest: Guest, site: NfsCluster) -> None:
    with mounted(guest, site) as client:
        written = set(client.run(f"cp -r /tree .; cd /mnt; {DIGESTS}").splitlines())
    with site.fuse_mount() as mount:
        assert digests(mount) == written
        plant(mount / "from fuse")
    with mounted(guest, site):
        guest.run("diff -r /tree '/mnt/from fuse'")
