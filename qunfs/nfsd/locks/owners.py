"""These types say who holds a lock or a share, and how much an address may have."""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple, cast

from qunfs.locks.ranges import Lock
from qunfs.nfsd.rpc import Address


class Full(Exception):
    """A bound is reached; the text names it."""


class Quota:
    """A quota counts things of one kind, for each address and in all."""

    def __init__(self, what: str, of_address: int, in_all: int) -> None:
        self._what, self._of_address, self._in_all = what, of_address, in_all
        self._used: Counter[Address] = Counter()
        self._total = 0

    def require(self, address: Address, more: int = 1) -> None:
        """Raises Full unless there is room for so many more."""
        if more > 0 and self._used[address] + more > self._of_address:
            raise Full(f"an address may have {self._of_address} {self._what}")
        if more > 0 and self._total + more > self._in_all:
            raise Full(f"all clients together may have {self._in_all} {self._what}")

    def count(self, address: Address, change: int) -> None:
        self._total += change
        self._used[address] += change
        if not self._used[address]:
            del self._used[address]


class Link(NamedTuple):
    """A client's address, and the server's address that it has mounted, if that is known."""

    address: Address
    local: Address | None = None


class Host(NamedTuple):
    """A host is a client machine.  It chooses its own name, which only tells apart the machines behind one address."""

    address: Address
    name: bytes
    local: Address | None = None

    @property
    def link(self) -> Link:
        return Link(self.address, self.local)


class Owner(NamedTuple):
    """An owner is a process or an open file."""

    host: Host
    svid: int
    handle: bytes


class Origin(NamedTuple):
    """A lock's origin decides whether news of a reboot ends it."""

    state: int = 0
    """This is the number of the client's boot, or 0 if it has not told."""
    secure: bool = False
    """This is true if the export demands a privileged port."""
    is_monitored: bool = True
    export: bytes = b""
    """The exported path through which the lock was taken."""
    caller: int | None = None
    """The user as the client names it.  The exports may map it to another one later."""


Doomed = Callable[[Host, Origin], bool]


def owner_of(lock: Lock) -> Owner:
    """Return the owner of a lock that an NFS client has asked for."""
    return cast(Owner, lock.owner)


def address_of(lock: Lock) -> Address:
    """Return the address of a lock's owner."""
    return owner_of(lock).host.address


def link_of(lock: Lock) -> Link:
    """Return the addresses between which a lock was asked for."""
    return owner_of(lock).host.link


def origin_of(lock: Lock) -> Origin:
    """Return a lock's origin, which is kept as its note."""
    return cast(Origin, lock.note)


def is_doomed(doomed: Doomed, lock: Lock) -> bool:
    """Apply a choice to a lock."""
    return doomed(owner_of(lock).host, origin_of(lock))
