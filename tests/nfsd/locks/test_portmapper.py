"""``--portmapper``, judged by Debian's rpcinfo and rpcbind."""

import os
import signal
import socket
from dataclasses import replace

import pytest

from qunfs.nfsd.record_marking import marked
from qunfs.nfsd.xdr import uints
from tests.support.guest_image import UNPACKED, find
from tests.support.namespaces import with_own_mounts
from tests.support.nfs_caller import DENIED
from tests.support.nfs_host import machine_apart
from tests.support.nlm_client import GRANTED, NLM, NOLOCKS, NSM, PORTMAP, TIMEOUT_S, Client
from tests.support.programs import eventually

pytestmark = pytest.mark.long


SERVED = {f"{what} 2049" for what in ("100003 3 tcp", "100227 3 tcp", "100005 3 tcp", "100021 4 tcp", "100024 1 tcp")}
SERVED |= {"100021 4 udp 2049", "100024 1 udp 2049"}
SECOND = ("--client", "client-2", "--listen", "127.0.0.1:2050")


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with machine_apart(tmp_path_factory.mktemp("portmapper")) as made:
        yield made


def debians(program: str) -> list[str]:
    """The command for a program that is only unpacked: it gets an /etc of its own."""
    if not all(map(find, (program, "/etc/netconfig"))):
        pytest.skip(f"there is no {program}: run scripts/setup --for-tests")
    script = f"""
        mount -n -t tmpfs etc /etc
        echo "$0" >/etc/netconfig
        echo _rpc:x:0:0::/:/bin/false >/etc/passwd
        printf 'sunrpc 111/%s portmapper rpcbind\\n' tcp udp >/etc/services
        printf 'tcp 6\\nudp 17\\n' >/etc/protocols
        mkdir -p /run/rpcbind
        LD_LIBRARY_PATH='{UNPACKED}/usr/lib/x86_64-linux-gnu:{UNPACKED}/lib/x86_64-linux-gnu' exec "$@"
    """
    return [*with_own_mounts(script), find("/etc/netconfig").read_text(), str(find(program))]


def rpcinfo(machine, *words: str) -> str:
    done = machine.run(*debians("rpcinfo"), *words)
    assert done.returncode == 0, done
    return done.stdout


def registered(machine) -> set[str]:
    rows = [line.split()[:4] for line in rpcinfo(machine, "-p", "127.0.0.1").splitlines()[1:]]
    return {" ".join(row) for row in rows if row[0] != "100000"}


def test_it_is_the_portmapper(machine):
    with machine.nfs("--portmapper", "serve", "--listen", "0.0.0.0") as server:  # noqa: S104 - there is only loopback
        assert server.mount_command().endswith(",nolock 127.0.0.1:/ /mnt")
        server.says("AUTH_SYS trusts")
        server.says("nothing is exported to other machines")
        for client in (Client(111), Client(111, udp=True)):
            assert machine.ask(client.call, PORTMAP, 3, uints(*NLM, 6, 0)).uint() == 2049
            assert machine.ask(client.call, PORTMAP, 3, uints(100003, 3, 17, 0)).uint() == 0
            for change in (1, 2):
                assert not machine.ask(client.call, PORTMAP, change, uints(*NLM, 6, 9)).boolean()
            machine.ask(client.call, PORTMAP, 5, accepted=3)  # there is no CALLIT
        assert registered(machine) == SERVED
        for transport in ("tcp", "udp"):
            assert "version 4 ready" in rpcinfo(machine, "-T", transport, "127.0.0.1", "100021")


def test_other_users_get_no_locks(machine):
    def reply(kind, program):
        with socket.socket(type=kind) as sock:
            os.fchown(sock.fileno(), 1234, -1)
            sock.settimeout(TIMEOUT_S)
            sock.connect(("127.0.0.1", 2049))
            call = uints(1, 0, 2, *program, 1, 0, 0, 0, 0)
            sock.send(marked(call) if kind == socket.SOCK_STREAM else call)
            return sock.recv(100)

    async def replies():
        return [reply(kind, one) for one in (NLM, NSM) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]

    with machine.nfs("--portmapper", "serve") as server:
        server.mount_command()
        assert {one[-16:] for one in machine.ask(replies)} == {DENIED}


def test_over_ipv6_clients_find_it_and_it_finds_them(machine, tmp_path):
    if "::1" not in machine.run("busybox", "ip", "address").stdout:
        pytest.skip("this kernel has no IPv6")
    options = ("--portmapper", "serve", "--listen", "[::]", "--contents", tmp_path)
    options += ("--export", "/ localhost(rw,no_root_squash,insecure)")
    with machine.nfs(*options) as server:
        server.mount_command()
        assert "version 4 ready" in rpcinfo(machine, "-T", "tcp6", "::1", "100021")
        assert registered(machine) == SERVED
        ann = Client(2049, address="::1", server="::1")
        ann = replace(ann, file=machine.ask(ann.create, b"file"), udp=True)
        assert machine.ask(ann.lock) == GRANTED
        machine.ask(replace(ann, svid=2).lock, block=True)
        machine.ask(ann.unlock)
        server.says("::1 cannot be told that a lock is free: PROC_UNAVAIL")  # that machine's lockd is the server


def test_only_a_client_with_a_statd_gets_locks(machine, tmp_path):
    options = ("--portmapper", "serve", "--contents", tmp_path, "--export", "/ localhost(rw,no_root_squash,insecure)")
    with machine.nfs(*options) as server:
        server.mount_command()
        ann = Client(2049, machine.ask(Client(2049).create, b"statd"))
        assert machine.ask(ann.lock) == NOLOCKS
        assert machine.ask(replace(ann, address="127.0.0.1").lock) == GRANTED  # the server answers for that address


def test_it_registers_and_displaces_nobody(machine):
    assert "start rpcbind, or use --portmapper serve" in machine.refusal("--portmapper", "register")
    with machine.running(*debians("rpcbind"), "-f"):
        eventually(lambda: machine.run(*debians("rpcinfo"), "-p", "127.0.0.1").returncode == 0)
        assert "use --portmapper register" in machine.refusal("--portmapper", "serve")
        with machine.nfs("--portmapper", "register") as killed:
            killed.mount_command()
            assert registered(machine) == SERVED
            killed.end(signal.SIGKILL)
        for program in ("100003", "100227", "100005"):  # what is left looks like the lockd and statd of an NFS client
            rpcinfo(machine, "-d", program, "3")
        left = registered(machine)
        assert "lockd?) on port 2049" in machine.refusal("--portmapper", "register", *SECOND)
        assert registered(machine) == left
        with machine.nfs("--portmapper", "register") as successor:
            successor.mount_command()
            assert registered(machine) == SERVED
            assert successor.end() == 0
        assert registered(machine) == set()


def test_port_111_needs_a_privilege(machine):
    without = ("setpriv", "--bounding-set=-net_bind_service", "--inh-caps=-net_bind_service")
    assert "needs root or CAP_NET_BIND_SERVICE" in machine.refusal("--portmapper", "serve", under=without)
