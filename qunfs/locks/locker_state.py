"""The state that a locker shares with all its per-file keepers."""

from collections.abc import Callable
from dataclasses import dataclass, field

from qunfs.locks.claims import Claim, ClaimClient
from qunfs.locks.interfaces import FileCache, Runtime
from qunfs.locks.ranges import Lock
from qunfs.locks.recall_mailbox import RecallMailbox


@dataclass(slots=True)
class LockerState:
    """The services, callbacks and flags that a locker provides to its per-file keepers."""

    claims: ClaimClient
    runtime: Runtime
    cached: FileCache
    bell: RecallMailbox
    label: str
    new_name: Callable[[], bytes]
    is_predecessor: Callable[[Claim], bool]
    has_room: Callable[[], bool]
    """Function that returns whether the locker may keep one more claim after its locks are released."""
    on_loss: Callable[[list[Lock]], None]
    has_removed: Callable[[int], bool]
    """Function that returns whether this front end is the one that removed a file.  That is true of at most one."""
    is_closing: bool = False
    keeps_held: bool = False
    """True if a closing locker leaves the ranges that are still locked claimed, for its next run."""
    in_grace: bool = False
    """True during the grace period, in which claims from before the restart are kept so that locks can be reclaimed."""
    troubled: set[int] = field(default_factory=set)
    """A superset of the files whose keeper has an unanswered recall or a lost lock."""
