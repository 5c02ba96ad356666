"""The state that a mount's lock manager (``Locker``) shares with its per-file tasks (``ClaimKeeper``)."""

from collections.abc import Callable
from dataclasses import dataclass, field

from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.interfaces import AsyncRuntime, FileCache
from qunfs.client.locks.ranges import Lock
from qunfs.client.locks.recall_mailbox import RecallMailbox


@dataclass(slots=True)
class LockerState:
    """The services, callbacks and flags that a mount's lock manager provides to its per-file tasks."""

    claims: ClaimClient
    runtime: AsyncRuntime
    cached: FileCache
    mailbox: RecallMailbox
    label: str
    new_name: Callable[[], bytes]
    """Function that returns a new, unique name for a claim."""
    has_space: Callable[[], bool]
    """Function that returns whether one more file may stay claimed at the replicas after its locks are released."""
    on_loss: Callable[[list[Lock]], None]
    has_removed: Callable[[int], bool]
    """Function that returns whether this mount or NFS server removed a file.  That is true of at most one of them."""
    is_closing: bool = False
    keeps_held: bool = False
    """True if, on shutdown, the ranges that are still locked stay claimed at the replicas for the next run."""
    in_grace: bool = False
    """True during the grace period, in which claims from before the restart are kept so that locks can be reclaimed."""
    troubled: set[int] = field(default_factory=set)
    """A superset of the files for which ``ClaimKeeper.is_troubled`` is true."""
    place: bytes = b""
    """The prefix of the names of this locker's claims."""
    unconfirmed: set[bytes] = field(default_factory=set)
    """The names of the new claims that this locker has sent without getting a reply."""
    disowned: set[bytes] = field(default_factory=set)
    """The names of the claims that this locker has left to another process, and must not adopt again."""
