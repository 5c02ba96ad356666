"""Who is served at all, and what the others are told (docs/guides/nfs.md, "Who may do what")."""

import errno
import os
import re
import socket
import struct
from ipaddress import ip_address
from pathlib import Path

import pytest

from qunfs.nfsd import local_users
from qunfs.nfsd.admission import Admission
from qunfs.nfsd.connections import ConnectionLimits
from qunfs.nfsd.exports import Exports, default_exports
from qunfs.nfsd.rpc import Peer
from qunfs.nfsd.server import listen
from qunfs.protocol.model.operation import Credentials
from tests.nfsd.in_process import WITH_HANDLES, furnish, nfs, site, top
from tests.support.nfs_caller import DENIED, ok
from tests.support.nfs_tcp import LARGEST, listening, record
from tests.support.rfc1813 import GUARDED, UNSTABLE

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]

OWN = 1000
OTHER = 1001
DEFAULT = Exports(default_exports(Credentials(OWN, 100, (101,))))
JUDGE = Admission(DEFAULT.admits, DEFAULT.users).judge

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="only root can give a socket to another user")


async def test_a_stranger_is_told_so_on_every_call(site, nfs, top, caplog):
    arguments = await furnish(nfs, top) | {"dump": (), "umntall": ()}
    arguments["write"] = (top, 0, LARGEST, UNSTABLE, bytes(LARGEST))
    async with listening(site.start("/ 127.0.0.1(rw,insecure)")) as connect:
        link = await connect("127.0.0.2")
        assert (await link.call("mnt", b"/")).status == "ACCES"
        for name in (*WITH_HANDLES, "dump", "umntall"):
            await link.ask(name, *arguments[name])
            assert (await link.reply())[4:] == DENIED, name
    assert "127.0.0.2 is refused: nothing is exported to it" in caplog.text


async def test_strangers_take_neither_connections_nor_memory_from_clients(site):
    nfs = site.start("/ 127.0.0.1", bounds=ConnectionLimits(connections=2))
    async with listening(nfs) as connect:
        clients = [await connect(), await connect()]
        strangers = []
        for number in range(2, 6):
            strangers.append(await connect(f"127.0.0.{number}"))
            assert await strangers[-1].is_served()
        await strangers[-1].stream.send_all(record(bytes(LARGEST))[:10_000])
        assert [await link.is_served() for link in clients + strangers[:3]] == [True, True, False, False, True]
        assert nfs.server.connections._budget.held == 0


@needs_root
@pytest.mark.parametrize(
    ("owner", "claimed", "made"),
    [(0, (0, 0), (0, 0)), (0, (5, 6), (5, 6)), (OWN, (0, 0), (OWN, 100)), (OWN, (OTHER, 101), (OWN, 101))],
)
async def test_by_default_root_is_believed_and_the_own_user_is_nobody_else(site, top, owner, claimed, made):
    async with listening(site.start(exports=DEFAULT).but(uid=claimed[0], gid=claimed[1])) as connect:
        link = await connect(owner=owner)
        file = ok(await link.call("create", top, b"f", (GUARDED, {"mode": 0o4755}))).handle
        attributes = ok(await link.call("getattr", file)).attr
        assert (attributes.uid, attributes.gid) == made


@needs_root
async def test_the_own_user_is_not_the_anonymous_one_either(site, top):
    async with listening(site.start(exports=DEFAULT).but(uid=None)) as connect:
        link = await connect(owner=OWN)
        file = ok(await link.call("create", top, b"f", (GUARDED, {}))).handle
        assert ok(await link.call("getattr", file)).attr.uid == OWN


@needs_root
async def test_by_default_no_other_user_and_no_other_group_gets_in(site, nfs, top, caplog):
    file = await nfs.file(top, mode=0o040, gid=7)
    server = site.start(exports=DEFAULT)
    async with listening(server.but(groups=(7,))) as connect:
        assert (await (await connect(owner=OWN)).call("read", file, 0, 1)).status == "ACCES"
        assert (await (await connect(owner=OTHER)).call("mnt", b"/")).status == "ACCES"
    assert f"it is user {OTHER}" in caplog.text
    assert (await server.getattr(file)).status == "ACCES"  # where nobody has asked who calls


@needs_root
@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
@pytest.mark.parametrize(("owner", "is_open", "uid"), [(OWN, True, OWN), (OTHER, True, None), (0, False, None)])
def test_the_owner_of_an_open_socket_is_known(host, owner, is_open, uid):
    if ":" in host and not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    with listen(host, 0) as server, socket.socket(server.family) as client:
        os.fchown(client.fileno(), owner, -1)
        client.connect((host, server.getsockname()[1]))
        sock, sender = server.accept()
        if not is_open:
            client.close()
        with sock:
            peer, refusal = JUDGE(sock, sender)
        assert (peer.uid, bool(refusal)) == (uid, uid is None)


@needs_root
def test_a_datagram_does_not_pass_for_that_of_the_socket_whose_address_it_has():
    udp = socket.SOCK_DGRAM
    ip_pktinfo = 8
    with listen("127.0.0.1", 0, udp) as server, listen("127.0.0.1", 0, udp) as roots:
        with listen("127.0.0.2", roots.getsockname()[1], udp) as other:
            os.fchown(other.fileno(), OTHER, -1)
            source = (socket.IPPROTO_IP, ip_pktinfo, struct.pack("4x4s4x", socket.inet_aton("127.0.0.1")))
            other.sendmsg([b"x"], [source], 0, server.getsockname())
        _, sender = server.recvfrom(1)
        assert sender == roots.getsockname()
        assert "unknown user" in JUDGE(server, sender)[1]


def test_a_listener_is_no_caller():
    with listen("127.0.0.1", 0) as listener:
        peer = Peer(ip_address("127.0.0.1"), listener.getsockname()[1])
        assert local_users.user_at(peer, peer._replace(port=2049)) is None


@needs_root
async def test_the_own_user_does_not_get_a_reply_that_was_for_root(site, nfs, top):
    closed = await nfs.folder(top, mode=0o700)
    async with listening(site.start(exports=DEFAULT).but(xid=7)) as connect:
        links = [await connect(owner=owner) for owner in (0, OWN)]
        assert [(await link.call("setattr", closed, {"mode": 0o500})).status for link in links] == ["OK", "PERM"]


def test_a_port_that_has_changed_hands_proves_nothing():
    own = ("127.0.0.1", 0)  # A port that connect chooses may be shared, and then cannot be bound again.
    with listen(*own) as server, socket.create_connection(server.getsockname(), source_address=own) as client:
        sock, sender = server.accept()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
        again = socket.create_connection(server.getsockname(), source_address=sender)
        with sock, again, pytest.raises(OSError, match="not connected"):
            JUDGE(sock, sender)


@pytest.mark.parametrize(("first_open", "port", "uid"), [(1024, 700, 0), (0, 700, None), (1024, 1024, None)])
def test_without_the_kernels_word_only_a_reserved_port_counts(monkeypatch, caplog, first_open, port, uid):
    def forbidden(*_):
        raise OSError(errno.EAFNOSUPPORT, "not supported")

    monkeypatch.setattr(local_users, "_ask", forbidden)
    monkeypatch.setattr(local_users, "_first_open_port", lambda: first_open)
    with listen("127.0.0.1", 0) as server, socket.create_connection(server.getsockname()) as connected:
        assert JUDGE(connected, ("127.0.0.1", port))[0].uid == uid
    with listen("127.0.0.1", 0, socket.SOCK_DGRAM) as server:
        assert JUDGE(server, ("127.0.0.1", port))[0].uid == uid
    assert ("AF_NETLINK" in caplog.text) == (uid is None)


@pytest.mark.quick
def test_every_documented_mount_is_without_set_id_programs_and_devices():
    repository = Path(__file__).parents[2]
    text = "".join(page.read_text() for page in (repository / "README.md", *repository.glob("docs/**/*.md")))
    options = re.findall(r"vers=3,\S+", text)
    assert options
    assert [one for one in options if "nosuid,nodev" not in one] == []
