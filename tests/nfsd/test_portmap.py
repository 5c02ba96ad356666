"""The built-in portmapper's lookups."""

from ipaddress import ip_address

import pytest

from qunfs.nfsd.portmap import PortmapEntry, Portmapper, entries_of
from qunfs.nfsd.rpc import Peer, Program, RpcCall
from qunfs.nfsd.xdr import Reader, opaque


@pytest.mark.parametrize("netid", [b"tcp", b"tcp6", b"udp", b""])
@pytest.mark.parametrize(("transport", "port"), [(b"tcp", 1), (b"udp", 2)])
@pytest.mark.parametrize("host", ["::1", "127.0.0.1"])
async def test_getaddr_goes_by_the_transport_of_the_call(host, transport, port, netid):
    programs = [Program(100005, 3, {})]
    entries = [*entries_of(programs, b"tcp", "::", 1), *entries_of(programs, b"udp", "::", 2)]
    peer = Peer(ip_address(host), 700, local=ip_address(host))
    call = RpcCall(peer, 1, 3, b"", None, Reader(PortmapEntry(100005, 3, netid).encoded()))
    assert await Portmapper(entries, "::", transport)._getaddr(call) == opaque(f"{host}.0.{port}".encode())
