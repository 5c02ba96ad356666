"""An NFS server, put together: its programs on one port."""

import errno
import ipaddress
import os
import socket
from typing import Final

import trio

from qunfs.nfs.service import MetadataService
from qunfs.nfsd.access import Access
from qunfs.nfsd.connections import DEFAULT_BOUNDS, Bounds, Connections
from qunfs.nfsd.file_data import FileData
from qunfs.nfsd.mount_program import Mounts
from qunfs.nfsd.nfs_program import nfs_program
from qunfs.nfsd.rpc import Dispatcher
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

NFS_PORT: Final = 2049
FINAL_REPORT_S: Final = 5.0
"""How long unstable writes may take to be reported at the end; clients send them again anyway."""

_REMEDIES: Final = {
    errno.EADDRINUSE: "stop what listens there (see: ss -ltnp), or choose another port",
    errno.EACCES: "ports below 1024 need root",
}


class NfsServer:
    """Serves the namespace of a service and the contents of ``data``; ``own`` is the user who runs it."""

    def __init__(
        self,
        service: MetadataService,
        access: Access,
        data: FileData,
        own: Credentials,
        bounds: Bounds = DEFAULT_BOUNDS,
    ) -> None:
        self._data = data
        self.mounts: Final = Mounts(service, access, own)
        self.dispatcher: Final = Dispatcher([nfs_program(service, access, data), self.mounts.program])
        self.connections: Final = Connections(self.dispatcher, access.exports.admits, bounds)

    async def serve(self, listener: socket.socket) -> None:
        """Until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._data.report_idle)
                await self.connections.serve(listener)
        finally:
            with trio.move_on_after(FINAL_REPORT_S, shield=True):
                await self._data.close()


def parse_listen(text: str) -> tuple[str, int]:
    """``ADDRESS[:PORT]``, with an IPv6 address in brackets.  Raises LocalError."""
    host, _, port = text.rpartition(":") if ":" in text and not text.endswith("]") else (text, "", str(NFS_PORT))
    try:
        if host.startswith("[") and host.endswith("]"):
            host = str(ipaddress.IPv6Address(host[1:-1]))
        else:
            host = str(ipaddress.IPv4Address("127.0.0.1" if host.lower() == "localhost" else host))
        if 0 <= int(port) < 1 << 16:
            return host, int(port)
    except ValueError:
        pass
    raise LocalError(f"--listen {text}: give an address and a port, such as 127.0.0.1:2049 or [::1]:2049")


def listen(host: str, port: int) -> socket.socket:
    """A listening socket.  Raises LocalError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server(
            (host, port),
            family=family,
            backlog=socket.SOMAXCONN,
            dualstack_ipv6=host == "::" and socket.has_dualstack_ipv6(),
        )
    except OSError as error:
        remedy = _REMEDIES.get(error.errno or 0, "give --listen an address of this machine")
        raise LocalError(
            f"cannot listen on port {port} of {host}: {os.strerror(error.errno or 0)}; {remedy}"
        ) from error
