"""Assemble the NFS server, which serves the NFS, NFSACL, MOUNT and lock programs on one port."""

import contextlib
import errno
import socket
from collections.abc import Sequence
from typing import Final

import trio

from qunfs.net.host_port import AddressError, parse_address, parse_ip
from qunfs.nfs.service import MetadataService
from qunfs.nfsd.access import ExportChecker
from qunfs.nfsd.connections import DEFAULT_BOUNDS, ConnectionLimits, Connections
from qunfs.nfsd.datagrams import report_destinations, serve_datagrams
from qunfs.nfsd.file_data import FileData
from qunfs.nfsd.locks.manager import LockManager
from qunfs.nfsd.locks.programs import LockPrograms
from qunfs.nfsd.mount_program import MountProgram
from qunfs.nfsd.new_addresses import AddressWatcher
from qunfs.nfsd.nfs_program import nfs_programs
from qunfs.nfsd.portmap import PORTMAP_PORT, PortmapEntry, Portmapper, entries_of
from qunfs.nfsd.portmap_registration import keep_registered
from qunfs.nfsd.rpc import Dispatcher, Program
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

NFS_PORT: Final = 2049
FINAL_REPORT_S: Final = 5.0
"""Timeout for committing unstable writes at shutdown.  Clients resend uncommitted writes anyway."""

_REMEDIES: Final = {
    errno.EADDRINUSE: "stop what listens there (see: ss -ltunp), or choose another port",
    errno.EACCES: "ports below 1024 need root",
}
_PORTMAP_REMEDIES: Final = {
    errno.EADDRINUSE: "if that is rpcbind (see: ss -ltunp), use --portmapper register",
    errno.EACCES: "--portmapper serve needs root or CAP_NET_BIND_SERVICE; or start rpcbind and use register",
}
_PORTMAP_BYTES: Final = 1024 * 1024


class NfsServer:
    """An NFS server for the namespace in ``service`` and the file contents in ``data``.

    ``own`` is the identity of the user who runs the server.
    """

    def __init__(
        self,
        service: MetadataService,
        access: ExportChecker,
        data: FileData,
        own: Credentials,
        bounds: ConnectionLimits = DEFAULT_BOUNDS,
        locks: LockManager | None = None,
        lock_programs: Sequence[Program] = (),
    ) -> None:
        self._data = data
        self._locks = locks
        self._admits = access.exports.admits
        self._users = access.exports.users
        self._portmap_bounds = ConnectionLimits(connections=bounds.few, buffered_bytes=_PORTMAP_BYTES)
        self.mounts: Final = MountProgram(service, access, own)
        self._lock_programs = LockPrograms(service, access, locks).programs if locks else list(lock_programs)
        self._programs = [*nfs_programs(service, access, data, locks), self.mounts.program, *self._lock_programs]
        self.dispatcher: Final = Dispatcher(self._programs)
        self.connections: Final = Connections(self.dispatcher, self._admits, bounds, self._users)
        access.exports.on_update.append(self.connections.review)

    async def serve(self, listener: socket.socket) -> None:
        """Serve clients until cancelled, then try to commit the remaining unstable writes."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._data.report_idle)
                addresses = AddressWatcher()
                await nursery.start(addresses.watch)
                if self._locks:
                    nursery.start_soon(self._locks.run, self._admits, addresses.old_at)
                await self.connections.serve(listener, addresses.old_at)
        finally:
            with trio.move_on_after(FINAL_REPORT_S, shield=True):
                await self._data.close()

    async def advertise(self, host: str, port: int, as_portmapper: bool, *, task_status: trio.TaskStatus[None]) -> None:
        """Publish the programs through a portmapper and serve lock calls over UDP, until cancelled.

        With ``as_portmapper``, run the built-in portmapper instead of registering with rpcbind.  Raises LocalError.
        """
        entries = entries_of(self._programs, b"tcp", host, port) + entries_of(self._lock_programs, b"udp", host, port)
        if self._locks:
            self._locks.is_advertised = True
        with listen(host, port, socket.SOCK_DGRAM) as datagrams:
            async with trio.open_nursery() as nursery:
                if as_portmapper:
                    await nursery.start(self._run_portmapper, host, entries)
                else:
                    await nursery.start(keep_registered, entries)
                task_status.started()
                await serve_datagrams(datagrams, Dispatcher(self._lock_programs), self._admits, self._users)

    async def _run_portmapper(
        self, host: str, entries: list[PortmapEntry], *, task_status: trio.TaskStatus[None]
    ) -> None:
        """Run the built-in portmapper on TCP and UDP.

        It is open to all users, because it reveals only ports, and even root queries it over UDP from an arbitrary
        port.
        """
        over_tcp = Dispatcher(Portmapper(entries, host, b"tcp").programs)
        over_udp = Dispatcher(Portmapper(entries, host, b"udp").programs)
        with listen(host, PORTMAP_PORT) as listener, listen(host, PORTMAP_PORT, socket.SOCK_DGRAM) as datagrams:
            task_status.started()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve_datagrams, datagrams, over_udp, self._admits)
                await Connections(over_tcp, self._admits, self._portmap_bounds).serve(listener)


def parse_listen(text: str) -> tuple[str, int]:
    """Parse ``ADDRESS[:PORT]``, with an IPv6 address in brackets.  Raises LocalError."""
    try:
        host, port = parse_address(text, default_port=NFS_PORT)
        return parse_ip("127.0.0.1" if host == "localhost" else host), port
    except AddressError as error:
        advice = "give an address and a port, such as 127.0.0.1:2049 or [::1]:2049"
        raise AddressError(f"--listen: {error}; {advice}") from None


def listen(host: str, port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    """Return a listening TCP socket or a bound UDP socket.  Raises LocalError."""
    try:
        with contextlib.ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind))
            if host == "::":
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, False)
            # TCP only: with UDP, SO_REUSEADDR would let two servers share the port.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            if kind == socket.SOCK_DGRAM:
                report_destinations(sock)
            sock.bind((host, port))
            if kind == socket.SOCK_STREAM:
                sock.listen(socket.SOMAXCONN)
            on_failure.pop_all()
            return sock
    except OSError as error:
        remedies = _PORTMAP_REMEDIES if port == PORTMAP_PORT else _REMEDIES
        remedy = remedies.get(
            error.errno or 0, "give --listen an address of this machine, or 0.0.0.0 if it comes later"
        )
        raise LocalError(f"cannot listen on port {port} of {host}: {error.strerror}; {remedy}") from error
