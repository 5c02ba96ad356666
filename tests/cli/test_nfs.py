"""``qunfs nfs`` as a new user uses and misuses it."""

import contextlib
import os
import re
import signal
import socket

import pytest
import trio
from typer.testing import CliRunner

from qunfs.cli.program import program
from qunfs.daemons.nfs_process import mount_command
from qunfs.nfsd.exports import DEFAULT, Exports, parse_line
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_host import NfsHost
from tests.support.nfs_tcp import Link
from tests.support.programs import QUNFS, eventually
from tests.support.rfc1813 import FILE_SYNC, GUARDED

pytestmark = pytest.mark.full


ANY_PORT = ("--listen", "127.0.0.1:0")
EVERYWHERE = "0.0.0.0"  # noqa: S104 - nothing listens there
MIXED = [DEFAULT, "/home 192.0.2.0/24"]


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    made = NfsHost(tmp_path_factory.mktemp("nfs"))
    with made.replica():
        yield made


@pytest.mark.parametrize(
    ("option", "value", "advice"),
    [
        ("--listen", "2049", "such as 127.0.0.1:2049"),
        ("--listen", "::1", "[::1]:2049"),
        ("--listen", "127.0.0.1:65536", "an address and a port"),
        ("--export", "", "exports nothing"),
        ("--export", "/home", "add a client"),
        ("--export", "/ localhost (rw)", "without blanks"),
        ("--export", "/ localhost(no_root_sqash)", "did you mean no_root_squash?"),
        ("--portmapper", "yes", "'register', 'serve'"),
        ("--grace", "0", "--grace"),
        ("--grace", "nan", "--grace"),
    ],
)
def test_wrong_usage_is_explained(tmp_path, option, value, advice):
    words = ["nfs", str(tmp_path), option, value]
    done = CliRunner().invoke(program(words), words)
    assert done.exit_code == 2
    assert advice in " ".join(done.output.split())


@pytest.mark.parametrize(
    ("lines", "host", "has_portmapper", "expected"),
    [
        (MIXED, "127.0.0.1", True, "tcp,PORTS,nolock 127.0.0.1:/"),
        (MIXED, "::1", False, "proto=tcp6,PORTS,nolock '[::1]:/'"),
        (MIXED, "192.0.2.1", False, "tcp,PORTS,nolock 192.0.2.1:/home"),
        (MIXED, "192.0.2.1", True, "tcp,PORTS,lookupcache=positive 192.0.2.1:/home"),
        (MIXED, "::", True, "tcp,PORTS,lookupcache=positive HOST:/home"),
        ([DEFAULT], EVERYWHERE, True, "tcp,PORTS,nolock 127.0.0.1:/"),
        (['"/my files" *'], EVERYWHERE, True, "tcp,PORTS,lookupcache=positive 'HOST:/my files'"),
        (["/far 192.0.2.7", "/near *"], "127.0.0.1", False, "tcp,PORTS,nolock 127.0.0.1:/near"),
    ],
)
def test_the_mount_command_suits_address_exports_and_portmapper(lines, host, has_portmapper, expected):
    command = mount_command(Exports([one for line in lines for one in parse_line(line)]), host, 7, has_portmapper)
    assert command == f"mount -t nfs -o vers=3,{expected.replace('PORTS', 'port=7,mountport=7,nosuid,nodev')} /mnt"


def test_it_serves_shows_in_status_and_keeps_a_second_one_out(machine):
    with machine.nfs(*ANY_PORT) as server:
        form = r"mount -t nfs -o vers=3,tcp,port=(\d+),mountport=\1,nosuid,nodev,nolock 127.0.0.1:/ /mnt"
        port = int(re.fullmatch(form, server.mount_command())[1])
        assert "any user of this machine" not in server.log()
        with socket.create_connection(("127.0.0.1", port)):
            assert "--standby" in machine.refusal(*ANY_PORT)
            assert "choose another port" in machine.refusal("--listen", f"localhost:{port}", "--client", "client-2")
            eventually(lambda: "NFS client 127.0.0.1: 1 connection, 0 calls" in machine.qunfs("status", "-v").stdout)
            with machine.nfs(*ANY_PORT, "--standby") as standby:
                standby.says("standing by")
                assert standby.end(signal.SIGTERM) == 0
            assert server.end(signal.SIGINT) == 0
        assert server.process.stdout.read() == ""
    assert "nfs://" not in machine.qunfs("status").stdout


def test_it_warns_of_exports_that_nobody_can_mount(machine):
    with machine.nfs(*ANY_PORT, "--export", "/missing 192.0.2.0/24(rw)") as server:
        server.mount_command()
        server.says("add --listen")
        server.says("export /missing cannot be mounted")
        server.process.send_signal(signal.SIGHUP)
        server.says("exports reloaded")
        assert server.end() == 0


async def test_sighup_reloads_the_exports_unless_the_file_is_bad(machine, tmp_path):
    def reload(text, logged):
        (tmp_path / "exports").write_text(text)
        server.process.send_signal(signal.SIGHUP)
        server.says(logged)

    (tmp_path / "exports").write_text("/ -async localhost(rw,no_root_squash,insecure,fsid=0)")
    with machine.nfs(*ANY_PORT, "--exports", tmp_path / "exports") as server, trio.socket.socket() as sock:
        await sock.connect(("127.0.0.1", int(re.search(r"port=(\d+)", server.mount_command())[1])))
        assert server.log().count("no effect here: async, fsid=0\n") == 1
        link = Link(sock, Caller(None))
        top = ok(await link.call("mnt", b"/")).handle
        reload("/ localhost(insecure)\n/a *(wr)", f"stay in force: {tmp_path}/exports, line 2")
        ok(await link.call("mkdir", top, b"before"))
        reload("/ localhost(insecure)", "exports reloaded")
        assert (await link.call("mkdir", top, b"after")).status == "ROFS"


def test_it_warns_of_overlaps_and_of_trusting_all_users(machine):
    with machine.nfs(*ANY_PORT, "--export", "/ 127.0.0.0/8(ro) 127.0.0.0/24(rw,insecure)") as server:
        server.says("by exports(5) those of 127.0.0.0/8 would")
        server.says("any user of this machine can act as any other")


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give a socket to another user")
async def test_by_default_other_users_are_refused_and_idle_connections_leave_descriptors(machine):
    command = ("prlimit", "--nofile=128", *QUNFS, "nfs", machine.cluster.directory, "--nodeleg", *ANY_PORT)
    with machine.running(*command) as server, contextlib.ExitStack() as sockets:
        port = int(re.search(r"port=(\d+)", server.mount_command())[1])
        server.says("128 descriptors allow 32 connections")

        async def connect(owner):
            sock = sockets.enter_context(trio.socket.socket())
            os.fchown(sock.fileno(), owner, -1)
            await sock.connect(("127.0.0.1", port))
            return Link(sock, Caller(None))

        assert (await (await connect(1234)).call("mnt", b"/")).status == "ACCES"
        root = await connect(0)
        top = ok(await root.call("mnt", b"/")).handle
        file = ok(await root.call("create", top, b"f", (GUARDED, {}))).handle
        ok(await root.call("write", file, 0, 2, FILE_SYNC, b"hi"))
        for number in range(300):
            assert await (await connect(1234 * (number % 2))).is_served()
            assert await root.is_served()
        assert ok(await root.call("read", file, 0, 2)).data == b"hi"
        assert "cannot accept a connection" not in server.log()


def test_what_is_missing_is_named(tmp_path):
    down = NfsHost(tmp_path)
    assert "qunfs up" in down.refusal(*ANY_PORT, wait_s=1)
    assert "--exports names a file" in down.refusal(*ANY_PORT, "--exports", tmp_path / "none")
    assert "client-1" in down.refusal(*ANY_PORT, "--client", "nobody")
