"""The persistent list of hosts that may hold locks, stored in the contents folder.

After a restart, the server notifies these hosts so that they reclaim their locks.

In the file, ``state`` identifies the server's start.  ``hosts`` is kept for older programs, and ``clients`` is read
instead if it is there.  Its entries have ``address``, ``server``, ``boot``, the ``names`` that may reclaim, and the
``lost`` locks.  A lost lock is a row of name, digest of the owner's handle, svid, user, object, start, end, state
number, the export's ``secure``, and the user before squashing.
"""

import ipaddress
import logging
import secrets
import time
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct

from qunfs.base import records
from qunfs.base.paths import read_small, sync_directory
from qunfs.client.locks.ranges import Lock
from qunfs.client.vfs.store_ownership import LOCK_CLIENTS
from qunfs.cluster.keys import replace
from qunfs.nfsd.locks.owners import AddressPair, Host, LockOrigin, Owner, Quota, origin_of, owner_of
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger("qunfs.nfs")

FILE_NAME: Final = LOCK_CLIENTS
FORMAT: Final = 1
_FILE_BYTES_MAX: Final = 512 << 20
_STATES: Final = 1 << 31
_NAME_ENCODING: Final = "latin-1"
"""Encoding of host names in the JSON file.  Latin-1 can represent any bytes."""


class BootId(NamedTuple):
    """A client's NSM state number and its lockd's port, each 0 if unknown.  A reboot usually changes both."""

    state: int = 0
    port: Annotated[int, Meta(ge=0, lt=1 << 16)] = 0


class _LostLock(Struct, array_like=True):
    name: str
    handle: str
    svid: int
    uid: int
    obj: int
    start: int
    end: int
    state: int
    secure: bool
    caller: int | None


class _Client(Struct):
    """The host names and lost locks of one pair of a client's and a server's address."""

    address: str
    server: str | None
    boot: BootId
    names: list[str]
    lost: list[_LostLock]


class _AnyFormat(Struct):
    format: int


class _Saved(_AnyFormat):
    """The contents of the file.  ``hosts`` counts only if ``clients`` is missing."""

    state: int
    hosts: list[tuple[str, str]]
    clients: list[_Client] | None = None


class MonitorList:
    """The monitored hosts and their lost locks, mirrored in a file.

    The file is written without yielding to the event loop, so no other task runs between listing a host and granting
    its lock.  Such writes are rare.
    """

    def __init__(self, folder: Path, quota: Quota) -> None:
        """Load the list from a contents folder.  Raises LocalError."""
        self.path: Final = folder / FILE_NAME
        self._quota = quota
        last, self.hosts, self.boots, self.lost = _read(folder.resolve() / FILE_NAME)
        """``hosts`` may reclaim locks.  ``boots`` has an entry for every client that may think it holds a lock."""
        self._is_saved = True
        self.state = _next_state(last)
        """The server's own NSM state number, which SM_NOTIFY sends to clients."""
        for host in self.hosts:
            quota.count(host.address, 1)

    def add(self, host: Host, boot: BootId) -> None:
        """Add a host, and make sure that the file is up to date.  Raises `QuotaExceeded` and OSError."""
        if host not in self.hosts:
            self._quota.require(host.address)
            self.update(self.hosts | {host}, self.boots | {host.link: boot}, self.lost)
        if not self._is_saved:
            self._write()

    def renew_state(self) -> None:
        """Choose a new state number.  The increment is random, or two servers might send the same numbers."""
        self.state = _next_state(_next_state(self.state) + secrets.randbelow(1 << 14))
        self._is_saved = False
        self.update(self.hosts, self.boots, self.lost)

    def update(self, hosts: frozenset[Host], boots: dict[AddressPair, BootId], lost: list[Lock]) -> None:
        """Replace the list and save it.  A write error is logged, and the next call retries the write."""
        self._is_saved &= (hosts, boots, lost) == (self.hosts, self.boots, self.lost)
        for host in hosts ^ self.hosts:
            self._quota.count(host.address, 1 if host in hosts else -1)
        self.hosts = hosts
        self.boots = boots
        self.lost = lost
        try:
            if not self._is_saved:
                self._write()
        except OSError as error:
            log.warning("%s cannot be written: %s; check that disk", self.path.resolve(), error.strerror)

    def _write(self) -> None:
        clients = {
            link: _Client(str(link.address), None if link.local is None else str(link.local), boot, [], [])
            for link, boot in self.boots.items()
        }
        for host in self.hosts:
            clients[host.link].names.append(host.name.decode(_NAME_ENCODING))
        for lock in self.lost:
            host, svid, handle = owner_of(lock)
            origin = origin_of(lock)
            numbers = (svid, lock.uid, lock.obj, lock.start, lock.end, origin.state, origin.secure, origin.caller)
            clients[host.link].lost.append(_LostLock(host.name.decode(_NAME_ENCODING), handle.hex(), *numbers))
        # "hosts" has no room for lost locks, so omit their hosts, which its readers would let reclaim.
        hosts = self.hosts - {owner_of(lock).host for lock in self.lost}
        rows = sorted({(str(host.address), host.name.decode(_NAME_ENCODING)) for host in hosts})
        saved = _Saved(FORMAT, self.state, rows, list(clients.values()))
        replace(self.path, records.save(saved).decode() + "\n")
        sync_directory(self.path.parent)
        self._is_saved = True


def _next_state(state: int) -> int:
    """Return the next NSM state number, which is odd.

    Clients ignore a number that they have already seen, so it also depends on the clock: the file may have been lost,
    or another server may have had the address.
    """
    return max(state + 2, int(time.time()) // 4) % _STATES | 1


def _parse(saved: _Saved) -> tuple[frozenset[Host], dict[AddressPair, BootId], list[Lock]]:
    """Return the hosts, the clients' boot ids and the lost locks in the file.  Raises ValueError."""
    clients = saved.clients
    if clients is None:
        clients = [_Client(address, None, BootId(), [name], []) for address, name in saved.hosts]
    hosts = set[Host]()
    boots = {}
    lost = []
    for client in clients:
        address = ipaddress.ip_address(client.address)
        local = None if client.server is None else ipaddress.ip_address(client.server)
        boots[AddressPair(address, local)] = client.boot
        hosts.update(Host(address, name.encode(_NAME_ENCODING), local) for name in client.names)
        for lock in client.lost:
            owner = Owner(Host(address, lock.name.encode(_NAME_ENCODING), local), lock.svid, bytes.fromhex(lock.handle))
            origin = LockOrigin(lock.state, lock.secure, caller=lock.caller)
            lost.append(Lock(lock.obj, owner, lock.start, lock.end, True, note=origin, uid=lock.uid))
    return frozenset(hosts), boots, lost


def _read(path: Path) -> tuple[int, frozenset[Host], dict[AddressPair, BootId], list[Lock]]:
    remedy = "remove it and restart the programs that hold locks on NFS clients"
    try:
        data = read_small(path, _FILE_BYTES_MAX)
        if (found := records.load(_AnyFormat, data).format) != FORMAT:
            raise LocalError(f"{path} has format {found}, not {FORMAT}: use a newer qunfs, or {remedy}")
        saved = records.load(_Saved, data)
        return saved.state, *_parse(saved)
    except FileNotFoundError:
        return 0, frozenset(), {}, []
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; make it a readable file, or {remedy}") from error
    except ValueError as error:
        raise LocalError(f"{path} is damaged: {remedy}") from error
