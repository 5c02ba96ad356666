"""What the keepers of one locker have in common."""

from collections.abc import Callable
from dataclasses import dataclass, field

from qunfs.locks.bell import Bell
from qunfs.locks.claims import Claim, Claims
from qunfs.locks.ranges import Lock
from qunfs.locks.surroundings import Cached, Runtime


@dataclass(slots=True)
class Shared:
    """The locker sets it."""

    claims: Claims
    runtime: Runtime
    cached: Cached
    bell: Bell
    label: str
    new_name: Callable[[], bytes]
    is_predecessor: Callable[[Claim], bool]
    has_room: Callable[[], bool]
    """For another claim that outlasts its locks."""
    on_loss: Callable[[list[Lock]], None]
    has_removed: Callable[[int], bool]
    """Whether the replicas have run a file's removal for this front end, which is true of one at most."""
    is_closing: bool = False
    keeps_held: bool = False
    """Whether a locker that closes leaves what its owners hold to the next run."""
    in_grace: bool = False
    """Whether the claims of the locker's last run are kept for reclaiming."""
    troubled: set[int] = field(default_factory=set)
    """At least the files whose keepers have a ring to look into, or a loss."""
