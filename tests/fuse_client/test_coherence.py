"""Whatever a mount with ``-o writeback`` has acknowledged, every kind of client sees next.

The holder sends nothing by itself, so each answer here shows that the reader has asked for the queue.
"""

import errno
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

import qunfs
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_cluster import Server
from tests.support.nfs_tcp import TIMEOUT_S, Link
from tests.support.programs import eventually, said, stopped
from tests.support.syscalls import refused
from tests.support.write_back_cluster import READ_ONLY, fsync, names, running_site

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def site():
    with running_site(clients=6, contents="replicated") as made:
        yield made


@pytest.fixture(scope="module")
def holder(site):
    return site.mount("writeback", lingers=True)


@pytest.fixture(scope="module")
def default(site):
    return site.mount()


@pytest.fixture(scope="module")
def rival(site):
    return site.mount("writeback")


@pytest.fixture(scope="module")
def read_only(site):
    return site.mount(client=READ_ONLY)


@pytest.fixture(params=["default", "rival", "read_only"])
def reader(request):
    return request.getfixturevalue(request.param)


def queued(holder, change):
    """Make a change that stays in the holder's queue."""
    eventually(holder.gathers)
    change()
    assert holder.unsent()


def test_write_close_and_tell(holder, reader):
    here = holder.delegated()
    there = reader.view(here)
    leases = holder.counter("leases")
    queued(holder, lambda: (here / "f").write_text("first"))
    assert (there / "f").read_text() == "first"
    queued(holder, lambda: ((here / "tmp").write_text("second"), (here / "tmp").rename(here / "f")))
    assert (there / "f").read_text() == "second"
    queued(holder, lambda: (here / "d").mkdir())
    assert names(there) == ["d", "f"]
    queued(holder, lambda: (here / "d").rename(here / "e"))
    with refused(errno.ENOENT):
        os.open(there / "d", os.O_RDONLY)
    queued(holder, (here / "f").unlink)
    with refused(errno.ENOENT):
        (there / "f").read_text()
    assert leases in (0, holder.counter("leases"))


def test_a_lock_file_keeps_two_mounts_apart(holder, rival):
    here = holder.delegated()
    (here / "count").write_text("0")

    def count(directory):
        for _ in range(10):
            eventually(lambda: take(directory / "lock"))
            (directory / "count").write_text(str(int((directory / "count").read_text()) + 1))
            (directory / "lock").unlink()

    def take(path):
        try:
            path.touch(exist_ok=False)
        except FileExistsError:
            return False
        return True

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(count, [here, rival.view(here)]))
    assert (here / "count").read_text() == (rival.view(here) / "count").read_text() == "20"


def test_an_api_client_sees_it(site, holder):
    here = holder.delegated()
    queued(holder, lambda: (here / "f").write_text("12345"))
    directory = here.stat().st_ino

    async def look():
        async with qunfs.connect(site.cluster, "client-5") as client:
            return await client.nfs.lookup(qunfs.Credentials(os.getuid(), os.getgid()), directory, b"f")

    assert trio.run(look).obj_attributes.size == 5


def test_an_nfs_server_sees_it(site, holder, tmp_path):
    here = holder.delegated()
    export = ("--export", "/ 127.0.0.1(rw,insecure,no_root_squash)")
    server = Server(site.cluster.directory, "client-6", tmp_path / "log", *export)

    async def read(port):
        with trio.fail_after(TIMEOUT_S), trio.socket.socket() as sock:
            await sock.connect(("127.0.0.1", port))
            link = Link(sock, Caller(None))
            handle = ok(await link.call("mnt", b"/")).handle
            for name in here.relative_to(holder.path).parts:
                handle = ok(await link.call("lookup", handle, name.encode())).handle
            for text in ("first", "the second"):
                queued(holder, lambda text=text: (here / "f").write_text(text))
                file = ok(await link.call("lookup", handle, b"f")).handle
                assert ok(await link.call("getattr", file)).attr.size == len(text)
                assert ok(await link.call("read", file, 0, 99)).data == text.encode()

    try:
        trio.run(read, server.port())
    finally:
        server.kill()


def test_a_reader_goes_on_without_a_stopped_holder(holder, reader):
    here = holder.delegated()
    (here / "sent").mkdir()
    fsync(here)
    queued(holder, (here / "unsent").mkdir)
    with stopped(holder.process.pid):
        assert names(reader.view(here)) == ["sent"]
    fsync(here)
    assert names(reader.view(here)) == ["sent", "unsent"]


@pytest.mark.parametrize("command", ["status --check", "compact", "contents gc", "contents scrub", "locks", "inspect"])
def test_commands_leave_the_queue_alone(site, holder, command):
    here = holder.delegated()
    queued(holder, (here / "unsent").mkdir)
    path = [f"/{here.relative_to(holder.path)}"] if command == "inspect" else []
    said(*command.split(), site.cluster.directory, *path)
    assert holder.unsent()
