"""A file lists the hosts that may have locks.  The next server on this contents folder tells them to reclaim those."""

import ipaddress
import json
import time
from pathlib import Path
from typing import Final

from qunfs.base.paths import read_small, sync_directory
from qunfs.cluster.keys import replace
from qunfs.nfsd.locks.owners import Host, Quota
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs.belonging import LOCK_CLIENTS

FILE_NAME: Final = LOCK_CLIENTS
FORMAT: Final = 1
_FILE_BYTES_MAX: Final = 32 << 20
_STATES: Final = 1 << 31
_NAME_ENCODING: Final = "latin-1"
"""This encoding has a character for every byte."""


class MonitorList:
    """The list is written without yielding, so nothing comes between listing a host and granting its lock.

    Such writes are rare.
    """

    def __init__(self, folder: Path, quota: Quota) -> None:
        """Raises LocalError."""
        self.path: Final = folder / FILE_NAME
        self._quota = quota
        last, self.hosts = _read(self.path)
        self.state = _after(last)
        """Clients are told this number with a restart."""
        for host in self.hosts:
            quota.count(host.address, 1)

    def add(self, host: Host) -> None:
        """Raises Full and OSError."""
        if host not in self.hosts:
            self._quota.require(host.address)
            self.write(self.hosts | {host})

    def renew_state(self) -> None:
        """Choose a new state number.  The caller must write the list before it tells any client."""
        self.state = _after(self.state)

    def write(self, hosts: frozenset[Host]) -> None:
        """Raises OSError."""
        rows = sorted([str(host.address), host.name.decode(_NAME_ENCODING)] for host in hosts)
        replace(self.path, json.dumps({"format": FORMAT, "state": self.state, "hosts": rows}) + "\n")
        for host in hosts ^ self.hosts:
            self._quota.count(host.address, 1 if host in hosts else -1)
        self.hosts = hosts
        sync_directory(self.path.parent)


def _after(state: int) -> int:
    """Return the next state number.

    Clients ignore one that they know, so the clock is used too: the file may be lost, or another server may have had
    the address.
    """
    return max(state + 2, int(time.time()) // 4) % _STATES | 1


def _read(path: Path) -> tuple[int, frozenset[Host]]:
    remedy = "remove it and restart the programs that hold locks on NFS clients"
    try:
        found = json.loads(read_small(path, _FILE_BYTES_MAX))
        if found["format"] != FORMAT:
            raise LocalError(f"{path} has format {found['format']!r}, not {FORMAT}: use a newer qunfs, or {remedy}")
        hosts = [Host(ipaddress.ip_address(address), name.encode(_NAME_ENCODING)) for address, name in found["hosts"]]
        return int(found["state"]), frozenset(hosts)
    except FileNotFoundError:
        return 0, frozenset()
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; make it a readable file, or {remedy}") from error
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError) as error:
        raise LocalError(f"{path} is damaged: {remedy}") from error
