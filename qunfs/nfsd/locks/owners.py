"""Types that identify the owner of a lock or share reservation, and per-address quotas."""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple, cast

from qunfs.client.locks.ranges import Lock
from qunfs.nfsd.rpc import Address


class QuotaExceeded(Exception):
    """A quota is exhausted.  The message states the limit."""


class Quota:
    """A counter for one kind of resource, with a limit for each client address and a total limit."""

    def __init__(self, what: str, of_address: int, in_all: int) -> None:
        self._what = what
        self._of_address = of_address
        self._in_all = in_all
        self._used: Counter[Address] = Counter()
        self._total = 0

    def require(self, address: Address, more: int = 1) -> None:
        """Raise `QuotaExceeded` if ``more`` additional items would exceed either limit."""
        if more > 0 and self._used[address] + more > self._of_address:
            raise QuotaExceeded(f"an address may have {self._of_address} {self._what}")
        if more > 0 and self._total + more > self._in_all:
            raise QuotaExceeded(f"all clients together may have {self._in_all} {self._what}")

    def count(self, address: Address, change: int) -> None:
        self._total += change
        self._used[address] += change
        if not self._used[address]:
            del self._used[address]


class AddressPair(NamedTuple):
    """A client's address, paired with the server address that it has mounted, if that is known."""

    address: Address
    local: Address | None = None


class Host(NamedTuple):
    """A client machine.  Its self-reported name only serves to distinguish machines that share an address."""

    address: Address
    name: bytes
    local: Address | None = None
    """The server address that the client has mounted, if that is known."""

    @property
    def link(self) -> AddressPair:
        return AddressPair(self.address, self.local)


class Owner(NamedTuple):
    """An NLM lock owner: a process or an open file on a client."""

    host: Host
    svid: int
    """The number by which the client identifies the owner, traditionally its process id."""
    handle: bytes
    """The opaque owner handle of the NLM call, or a hash of it.  It is not a file handle."""


class LockOrigin(NamedTuple):
    """The circumstances in which a lock was taken.  They decide whether a reboot or an export change ends it."""

    state: int = 0
    """The client's NSM state number, which identifies its boot, or 0 if unknown."""
    secure: bool = False
    """True if the export requires a privileged port."""
    is_monitored: bool = True
    """False for NM_LOCK and share reservations, whose clients run no status monitor (NSM)."""
    export: bytes = b""
    """The exported path through which the lock was taken."""
    caller: int | None = None
    """The uid that the client sent, before squashing.  After a reload the exports may map it differently."""


LockSelector = Callable[[Host, LockOrigin], bool]


def owner_of(lock: Lock) -> Owner:
    """Return the owner of a lock that an NFS client has requested."""
    return cast(Owner, lock.owner)


def address_of(lock: Lock) -> Address:
    """Return the address of a lock's owner."""
    return owner_of(lock).host.address


def link_of(lock: Lock) -> AddressPair:
    """Return the client and server addresses through which a lock was requested."""
    return owner_of(lock).host.link


def origin_of(lock: Lock) -> LockOrigin:
    """Return a lock's origin, which is stored in its ``note`` field."""
    return cast(LockOrigin, lock.note)


def is_selected(selector: LockSelector, lock: Lock) -> bool:
    """Return whether the predicate ``selector`` selects a lock, given the lock's host and origin."""
    return selector(owner_of(lock).host, origin_of(lock))
