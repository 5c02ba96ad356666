"""Real mounts and an NFS server that read under leases, as their counters show, while another mount changes things."""

import errno
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.cluster.config_updates import add_client
from qunfs.host import mounts
from qunfs.protocol.replica.read_leases import QUIET_S
from tests.support.acls import ACCESS, encode
from tests.support.clusters import started
from tests.support.fuse_mounts import REPOSITORY, is_mounted
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_cluster import Server
from tests.support.nfs_tcp import Link
from tests.support.paths import RENAME_EXCHANGE, rename2
from tests.support.programs import TIMEOUT_S, eventually, skip_without_fuse, stopped
from tests.support.syscalls import as_user, refused
from tests.system.checker import slow_link

pytestmark = pytest.mark.long

HITS = "read lease hits"
RECALLS = "read lease recalls"
CHANGES = [
    lambda top: (top / "a/f").write_text("new"),
    lambda top: (top / "a/g").write_text("made"),
    lambda top: os.truncate(top / "a/f", 1),
    lambda top: (top / "other").rename(top / "a/f"),
    lambda top: (top / "a/f").unlink(),
    lambda top: (top / "a/f").rename(top / "a/g"),
    lambda top: ((top / "a").rename(top / "b"), (top / "a").mkdir()),
]


class Site:
    """A cluster.  Each reader is another client, so that it has its own budget for delaying updates."""

    def __init__(self, made):
        self.cluster = made
        self.unused = [client.name for client in made.clients]

    @contextmanager
    def mount(self, options="rw", program=("qunfs.cli.main",), client=None):
        client = client or self.unused.pop(0)
        path = self.cluster.directory.with_name(client)
        path.mkdir()
        words = ["mount", self.cluster.directory, path, "--client", client, "-f", "-o", options]
        with subprocess.Popen([sys.executable, "-m", *program, *words], cwd=REPOSITORY) as process:
            try:
                eventually(lambda: is_mounted(path))
                yield path, process.pid
            finally:
                process.terminate()

    @contextmanager
    def slow_mount(self):
        with ExitStack() as stack:
            link = slow_link.SlowLink([one for server in self.cluster.servers for one in server.addresses], stack)
            yield stack.enter_context(self.mount(program=(slow_link.__name__, json.dumps(link.ports), "qunfs")))

    def counter(self, pid, name):
        return sum(record.statistics.get(name, 0) for record in mounts.records(self.cluster) if record.pid == pid)

    def until_leased(self, pid, read):
        """Repeat a read until the published counters show hits, and no round trip, since the last ones."""
        time.sleep(QUIET_S)

        def is_leased():
            for _ in range(2):  # The second report covers nothing but these reads.
                hits, trips = self.counter(pid, HITS), self.counter(pid, "round_trips")
                eventually(lambda hits=hits: (read(), self.counter(pid, HITS) > hits)[1])
            return self.counter(pid, "round_trips") == trips

        eventually(is_leased)


@pytest.fixture(scope="module")
def site():
    skip_without_fuse()
    with tempfile.TemporaryDirectory() as base:
        Path(base).chmod(0o755)
        cluster.create(Path(base, "c"), b=1, clients=15, contents="replicated")
        made = add_client(Path(base, "c"), "limited", uids=(0, 1999))
        with started(made, range(made.n)):
            yield Site(made)


@pytest.fixture(scope="module")
def writer(site):
    with site.mount("nodeleg,allow_other") as (path, _):
        yield path


def filled(writer):
    top = Path(tempfile.mkdtemp(dir=writer))
    top.chmod(0o755)
    (top / "a").mkdir()
    (top / "a/f").write_text("old")
    (top / "other").write_text("other")
    return top.name


def view(top):
    texts = {}
    for name in ("f", "g"):
        with suppress(FileNotFoundError):
            texts[name] = (top / "a" / name).read_text()
    return texts, sorted(os.listdir(top / "a"))


def check_changes(site, writer, mounting, changes):
    names = [filled(writer) for _ in changes]
    with mounting as (reader, pid):
        site.until_leased(pid, lambda: [view(reader / name) for name in names])
        for name, change in zip(names, changes, strict=True):
            before = view(reader / name)
            change(writer / name)
            assert before != view(reader / name) == view(writer / name)
        eventually(lambda: site.counter(pid, RECALLS))


@pytest.mark.parametrize("options", ["rw", "ro", "writeback"])
def test_a_reader_sees_each_change_at_once(site, writer, options):
    check_changes(site, writer, site.mount(options), CHANGES)


def test_so_does_one_on_a_slow_link(site, writer):
    check_changes(site, writer, site.slow_mount(), CHANGES)


def test_a_reader_sees_its_own_changes(site, writer):
    names = [filled(writer) for _ in CHANGES]
    with site.mount("writeback") as (reader, pid):
        site.until_leased(pid, lambda: [view(reader / name) for name in names])
        for name, change in zip(names, CHANGES, strict=True):
            before = view(reader / name)
            change(reader / name)
            assert before != view(reader / name) == view(writer / name)


def test_a_stopped_reader_neither_blocks_changes_nor_misses_them(site, writer):
    names = [filled(writer) for _ in CHANGES]
    with site.mount() as (reader, pid), ThreadPoolExecutor(len(names)) as pool:
        site.until_leased(pid, lambda: [view(reader / name) for name in names])
        views = []
        with stopped(pid):
            for name, change in zip(names, CHANGES, strict=True):
                change(writer / name)
                views.append(pool.submit(view, reader / name))
        assert [each.result(TIMEOUT_S) for each in views] == [view(writer / name) for name in names]


def test_nodeleg_takes_no_lease(site, writer):
    name = filled(writer)
    with site.mount("nodeleg") as (reader, pid):
        time.sleep(QUIET_S)
        eventually(lambda: view(reader / name) and site.counter(pid, "round_trips") > 100)
        assert not site.counter(pid, HITS)


def test_leases_give_nobody_more_rights(site, writer):
    names = [filled(writer) for _ in range(3)]
    files = [site.cluster.directory.with_name("limited") / name / "a/f" for name in names]

    def is_refused(path):
        with refused(errno.EACCES):
            path.read_text()

    with site.mount(client="limited") as (_, pid):
        site.until_leased(pid, lambda: as_user(1000, lambda: [file.read_text() for file in files]))
        as_user(2000, partial(is_refused, files[0]))
        (writer / names[1] / "a").chmod(0o744)
        as_user(1000, partial(is_refused, files[1]))
        os.setxattr(writer / names[2] / "a/f", ACCESS, encode("u::rw u:1000: g::r m::r o::r"))
        as_user(1000, partial(is_refused, files[2]))


async def read_over_nfs(port, top, name):
    with trio.fail_after(TIMEOUT_S), trio.socket.socket() as sock:
        await sock.connect(("127.0.0.1", port))
        link = Link(sock, Caller(None))
        found = await link.call("lookup", ok(await link.call("mnt", f"/{top}/a".encode())).handle, name)
        if found.status == "NOENT":
            return None
        ok(await link.call("getattr", ok(found).handle))
        return ok(await link.call("read", found.handle, 0, 99)).data


def test_an_nfs_server_sees_each_change_at_once(site, writer, tmp_path):
    name = filled(writer)
    export = "/ 127.0.0.1(rw,insecure,no_root_squash)"
    server = Server(site.cluster.directory, site.unused.pop(0), tmp_path / "log", "--export", export)
    try:
        read = partial(trio.run, read_over_nfs, server.port(), name)
        site.until_leased(server.process.pid, lambda: (read(b"f"), read(b"g")))
        (writer / name / "a/f").write_text("new")
        assert (read(b"f"), read(b"g")) == (b"new", None)
        (writer / name / "a/f").rename(writer / name / "a/g")
        assert (read(b"f"), read(b"g")) == (None, b"new")
        eventually(lambda: site.counter(server.process.pid, RECALLS))
    finally:
        server.kill()


def test_a_leased_parent_does_not_keep_a_directory_s_old_mode(site, writer):
    name = filled(writer)
    (writer / name / "a").chmod(0o700)
    with site.mount("allow_other") as (reader, pid):
        site.until_leased(pid, lambda: view(reader / name))
        (writer / name / "a").chmod(0o755)
        assert (
            subprocess.check_output(["cat", reader / name / "other", reader / name / "a/f"], user=1001) == b"otherold"
        )


def test_paths_through_a_busy_directory_take_no_query_and_obey_a_chmod_at_once(site, writer):
    """Only the kernel checks the way to ``a/..``.  The attributes do not expire, so only a recall can tell it."""
    name = filled(writer)
    busy = writer / name / "a"
    os.chown(busy, 1000, 1000)
    (writer / name / "link").symlink_to("other")
    numbers = count()

    def after_a_create(read):
        (busy / str(next(numbers))).touch()
        read()

    def check_path():
        read = partial(os.readlink, reader / name / "a/../link")
        site.until_leased(pid, partial(after_a_create, read))
        busy.chmod(0o600)
        with refused(errno.EACCES):
            read()
        busy.chmod(0o700)
        read()

    def check_listing():
        descriptor = os.open(reader / name / "a", os.O_RDONLY)
        read = partial(os.stat, "f", dir_fd=descriptor)
        with os.scandir(descriptor) as listing:
            next(listing)
            site.until_leased(pid, partial(after_a_create, read))
            busy.chmod(0o600)
            with refused(errno.EACCES):
                read()

    with site.mount("allow_other,attr_timeout=3600") as (reader, pid):
        as_user(1000, check_path)
        as_user(1000, check_listing)


@pytest.mark.full
def test_no_open_that_begins_after_an_exchange_gets_the_old_file(site, writer):
    """The reader's replies are delayed, and it is paused during some exchanges, with opens in progress."""
    name = filled(writer)
    top = writer / name
    (top / "b").mkdir()
    (top / "b/f").write_text("new")
    done = threading.Event()

    def keep_reading():
        while not done.is_set():
            assert read() in ("old", "new")

    with site.slow_mount() as (reader, pid), ThreadPoolExecutor(4) as pool:
        read = (reader / name / "a/f").read_text
        site.until_leased(pid, read)
        readers = [pool.submit(keep_reading) for _ in range(2)]
        try:
            for number, expected in enumerate(["new", "old"] * 6):
                paused = [pid] if number % 3 == 0 else []
                with stopped(*paused):
                    rename2(top / "a", top / "b", RENAME_EXCHANGE)
                    later = [pool.submit(read) for _ in range(2)]
                assert [each.result(TIMEOUT_S) for each in later] == [expected] * 2
        finally:
            done.set()
        for each in readers:
            each.result(TIMEOUT_S)


def test_a_chmod_soon_closes_the_way_to_a_delegated_file(site, writer):
    """The kernel caches the file's name and the mount has its copy, so only the directory's mode refuses the open."""
    name = filled(writer)
    other = filled(writer)
    (writer / name / "a").chmod(0o777)
    with site.mount("allow_other") as (reader, pid):
        own = reader / name / "a/own"

        def is_refused():
            with refused(errno.EACCES):
                os.open(own, os.O_RDONLY)

        site.until_leased(pid, lambda: view(reader / name))
        for number in range(32):  # These earn the mount a delegation lease.
            (reader / other / str(number)).mkdir()
        own.touch()
        as_user(1000, own.read_text)
        (writer / name / "a").chmod(0o700)
        time.sleep(0.05)
        as_user(1000, is_refused)
