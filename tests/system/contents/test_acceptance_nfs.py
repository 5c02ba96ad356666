"""Two NFS servers and a mount, each with a folder of its own, on one cluster."""

import contextlib
import os
import shutil

import pytest
import trio

from qunfs.cluster.config_updates import set_quota
from qunfs.nfsd.record_marking import RecordDecoder, marked
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_cluster import Server
from tests.support.replicated_cluster import TIMEOUT_S, opened, run, running
from tests.support.rfc1813 import FILE_SYNC

pytestmark = pytest.mark.full


PIECE = 300_000


class Remote(Caller):
    async def send(self, message):
        decoder = RecordDecoder()
        with trio.fail_after(TIMEOUT_S):
            async with await trio.open_tcp_stream("127.0.0.1", self.server.port()) as stream:
                await stream.send_all(marked(message))
                while (reply := decoder.take_untrusted()) is None:
                    decoder.feed(await stream.receive_some())
        return reply


@pytest.fixture(scope="module")
def machines():
    with running(0, amend=lambda made: set_quota(made.directory, made.clients[3].name, PIECE)) as made:
        yield made


@contextlib.contextmanager
def serving(machines, client):
    log = machines.system.scratch / f"{client}.log"
    export = "/ 127.0.0.1(rw,insecure,no_root_squash)"
    server = Server(machines.cluster.directory, machines.name(client), log, "--export", export)
    try:
        yield Remote(server)
    finally:
        server.kill()
    assert "Traceback" not in log.read_text()


@pytest.fixture(scope="module")
def three(machines):
    with serving(machines, 1) as one, serving(machines, 2) as two:
        yield one, two, machines.mount(0)


@pytest.mark.skipif(not shutil.which("nfs-cp"), reason="needs libnfs-utils: run scripts/setup --for-tests")
def test_each_reads_what_another_has_copied(three, tmp_path):
    *servers, top = three
    ports = [each.server.port() for each in servers]
    one, two = (f"nfs://127.0.0.1/d/large?nfsport={port}&mountport={port}" for port in ports)
    (top / "d").mkdir()
    (tmp_path / "large").write_bytes(data := os.urandom(18_000_000))
    run("nfs-cp", tmp_path / "large", one)
    assert [run("nfs-cat", two) == data, (top / "d/large").read_bytes() == data] == [True, True]
    (top / "d/large").write_bytes(b"small")
    assert run("nfs-cat", one) == run("nfs-cat", two) == b"small"


async def test_writers_on_both_servers_interleave(three):
    one, two, top = three
    file = await one.file(await one.top(), b"striped")
    pieces = [os.urandom(PIECE) for _ in range(12)]

    async def write(number):
        server = (one, two)[number % 2]
        written = ok(await server.put(file, pieces[number], number * PIECE))
        if ok(await server.commit(file, 0, 0)).verifier != written.verifier:
            assert ok(await server.put(file, pieces[number], number * PIECE)).how == FILE_SYNC

    async with trio.open_nursery() as nursery:
        for number in range(len(pieces)):
            nursery.start_soon(write, number)
    assert (top / "striped").read_bytes() == b"".join(pieces)
    ok(await two.setattr(file, {"size": 5}))
    assert await one.contents(file) == pieces[0][:5]
    ok(await one.put(file, b"late"))
    (top / "striped").unlink()
    assert (await one.commit(file, 0, 0)).status == "STALE"


async def test_a_client_can_tell_that_a_mount_has_committed_before_it(three):
    one, _, top = three
    file = await one.file(await one.top(), b"merged", b"..")
    with opened(top / "merged") as fd:
        os.write(fd, b"1")
        written = ok(await one.put(file, b"2", 1))
    committed = ok(await one.commit(file, 0, 0))
    if committed.verifier != written.verifier:  # unless the server was first, by itself
        ok(await one.put(file, b"2", 1))
    assert await one.contents(file) == b"12"
    wcc = committed.wcc
    cached = written.wcc.after
    assert wcc.after.mtime != cached.mtime
    assert wcc.before is None or wcc.before.mtime != cached.mtime


async def test_a_log_that_grows_by_lines_fits_a_small_quota(machines, three):
    """A new block for each line would take 30 times the quota."""
    one, _, top = three
    (top / "log").write_bytes(log := os.urandom(200_000))
    with serving(machines, 3) as poor:
        file = ok(await poor.lookup(await poor.top(), b"log")).handle
        for number in range(45):
            ok(await poor.put(file, line := b"%99d\n" % number, len(log), how=FILE_SYNC))
            log += line
    with (top / "log").open("ab") as appended:
        appended.write(b"last")
    assert (top / "log").read_bytes() == await one.contents(file) == log + b"last"


async def test_a_user_who_may_only_write_cannot_read(three):
    one, two, _ = three
    file = await one.file(await one.top(), b"drop", b"secret", mode=0o602, uid=1000)
    ok(await two.user(1001).put(file, b"S", how=FILE_SYNC))
    assert (await two.user(1001).read(file, 0, 9)).status == "ACCES"
    assert await one.user(1000).contents(file) == b"Secret"


async def test_refused_writes_are_told_and_stable_ones_outlive_their_server(machines, three):
    with serving(machines, 3) as poor:
        file = await poor.file(await poor.top(), b"quota", b"stable")
        assert (await poor.put(file, os.urandom(500_000))).status == "DQUOT"
        assert (await poor.put(file, os.urandom(500_000), how=FILE_SYNC)).status == "DQUOT"
    assert await three[0].contents(file) == b"stable"
