"""The keepers of one locker have this state in common."""

from collections.abc import Callable
from dataclasses import dataclass, field

from qunfs.locks.bell import Bell
from qunfs.locks.claims import Claim, Claims
from qunfs.locks.ranges import Lock
from qunfs.locks.surroundings import Cached, Runtime


@dataclass(slots=True)
class Shared:
    """The locker fills this in."""

    claims: Claims
    runtime: Runtime
    cached: Cached
    bell: Bell
    label: str
    new_name: Callable[[], bytes]
    is_predecessor: Callable[[Claim], bool]
    has_room: Callable[[], bool]
    """This tells whether another claim may outlast its locks."""
    on_loss: Callable[[list[Lock]], None]
    has_removed: Callable[[int], bool]
    """This tells whether the replicas have removed a file for this front end, which is true of one front end at most.
    """
    is_closing: bool = False
    keeps_held: bool = False
    """If this is true, a locker that closes leaves what its owners hold to the next run."""
    in_grace: bool = False
    """While this is true, the claims of the last run are kept for reclaiming."""
    troubled: set[int] = field(default_factory=set)
    """This includes every file whose keeper has an unanswered ring or a lost lock."""
