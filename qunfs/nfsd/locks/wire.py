"""Numbers and structures of NLM v4 (RFC 1813, appendix II) and NSM (X/Open XNFS, chapter 11)."""

from enum import IntEnum
from hashlib import blake2b
from typing import Final, NamedTuple

from qunfs.client.locks.ranges import END, Lock, LockKind
from qunfs.nfsd.locks.owners import Host, LockOrigin, Owner
from qunfs.nfsd.rpc import RpcCall
from qunfs.nfsd.xdr import hyper, opaque, uints

NLM_PROGRAM: Final = 100021
NLM_V4: Final = 4
NSM_PROGRAM: Final = 100024
NSM_V1: Final = 1
SM_STAT: Final = 1
SM_NOTIFY: Final = 6

NETOBJ_BYTES_MAX: Final = 1024
NAME_BYTES_MAX: Final = 255
"""Maximum length of a host name, as in AUTH_SYS and DNS."""

_SVIDS: Final = 1 << 32

AS_MESSAGE: Final = 5
AS_RESULT: Final = 10
"""Offsets from a procedure's number to those of its asynchronous _MSG and _RES forms."""


class nlm4_proc(IntEnum):
    """NLM procedure numbers."""

    TEST = 1
    LOCK = 2
    CANCEL = 3
    UNLOCK = 4
    GRANTED = 5
    SHARE = 20
    UNSHARE = 21
    NM_LOCK = 22
    FREE_ALL = 23


class nlm4_stats(IntEnum):
    """NLM status codes."""

    GRANTED = 0
    DENIED = 1
    DENIED_NOLOCKS = 2
    BLOCKED = 3
    DENIED_GRACE_PERIOD = 4
    DEADLCK = 5
    ROFS = 6
    STALE_FH = 7
    FAILED = 9


class nlm4_lock(NamedTuple):
    """A lock as it appears in an NLM call: file handle, owner and byte range."""

    file: bytes
    owner: Owner
    offset: int
    length: int
    """The length of the range, or 0 if it extends to the end of the file."""

    def on(self, obj: int, exclusive: bool, origin: LockOrigin | None = None) -> Lock:
        """Convert to a ``Lock`` on the object ``obj``.

        Clients send flock(2) as a whole-file lock, so such a lock counts as both a flock and a record lock.
        """
        start = min(self.offset, END - 1)
        (host, svid, handle) = self.owner
        end = min(self.offset + self.length, END) if self.length else END
        kind = LockKind.BOTH if (start, end) == (0, END) else LockKind.RECORD
        where = str(host.address).encode() + b" " + host.name
        # Hash the owner's handle, to bound the size of the file in which lost locks are saved.
        owner = Owner(host, svid, blake2b(handle, digest_size=8).digest())
        return Lock(obj, owner, start, end, exclusive, kind, svid, origin, where)

    def encoded(self) -> bytes:
        names = opaque(self.owner.host.name) + opaque(self.file) + opaque(self.owner.handle)
        return names + uints(self.owner.svid) + hyper(self.offset) + hyper(self.length)


def read_names(call: RpcCall) -> tuple[Host, bytes, bytes]:
    """Decode the host, file handle and owner handle with which lock and share arguments begin."""
    host = Host(call.peer.address, call.arguments.opaque(NAME_BYTES_MAX), call.peer.local)
    return host, call.arguments.opaque(NETOBJ_BYTES_MAX), call.arguments.opaque(NETOBJ_BYTES_MAX)


def read_lock(call: RpcCall) -> nlm4_lock:
    """Decode an ``nlm4_lock`` argument."""
    host, file, handle = read_names(call)
    return nlm4_lock(file, Owner(host, call.arguments.uint(), handle), call.arguments.hyper(), call.arguments.hyper())


def holder(lock: Lock) -> bytes:
    """Encode an ``nlm4_holder``.  The owner's handle is left empty, so as not to reveal it to other clients."""
    length = 0 if lock.end == END else lock.end - lock.start
    return uints(lock.exclusive, lock.pid % _SVIDS) + opaque(b"") + hyper(lock.start) + hyper(length)
