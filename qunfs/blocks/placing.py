"""The rules for where blocks go, and for what servers' refusals prove."""

import errno
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from statistics import median_low
from typing import Final

from qunfs.blocks.messages import Left, Status, Usage
from qunfs.protocol.model.quorum import QuorumSystem

_ERRORS: Final[dict[int, tuple[int, str]]] = {
    Status.MISSING: (errno.EIO, "a block is gone from the servers: replace the file, or use another snapshot"),
    Status.FULL: (errno.ENOSPC, "no room for blocks: remove files, or free space on the servers"),
    Status.OVER_QUOTA: (errno.EDQUOT, "this client's quota is used up: remove files, or see: qunfs client quota"),
    Status.FORBIDDEN: (errno.EACCES, "this client may not do that with blocks: see its rights in cluster.toml"),
    Status.DISK_FAILED: (errno.EIO, "a disk for blocks fails: see the servers' logs"),
    Status.WRONG_NAME: (errno.EINVAL, "a block does not match its name"),
}


def copies(quorums: QuorumSystem) -> int:
    """How many servers get a block: b+1 correct ones remain when t are faulty."""
    return quorums.t + quorums.b + 1


def preference(name: bytes, n: int) -> list[int]:
    """All servers, those first that a block belongs on.  A shuffle, so that all share the load of one that is away."""
    number, left, order = int.from_bytes(name), list(range(n)), []
    while left:
        number, place = divmod(number, len(left))
        order.append(left.pop(place))
    return order


def is_gone(quorums: QuorumSystem, denials: int) -> bool:
    """Any n-t servers include b+1 that took the block, and one of those tells the truth."""
    return denials >= quorums.n - quorums.t


def is_refused(quorums: QuorumSystem, taken: int, refusals: int) -> bool:
    """Whether a put that lacks copies may fail: too few servers are left, or all that are left may be faulty."""
    return quorums.n - refusals < copies(quorums) or taken + refusals >= quorums.n - quorums.t


def believed_refusal(quorums: QuorumSystem, refusals: Iterable[int]) -> int:
    """The reason that most give, if they are more than can lie."""
    status, count = Counter(refusals).most_common(1)[0]
    return status if count > quorums.b else Status.FULL


def believed_denial(quorums: QuorumSystem, denials: Iterable[int]) -> int:
    """Why a block cannot be had.  Nobody is told to remove a file whose holders merely cannot read it now."""
    return Status.DISK_FAILED if Counter(denials)[Status.DISK_FAILED] > quorums.b else Status.MISSING


def error_of(status: int) -> OSError:
    """A refusal as programs get it."""
    return OSError(*_ERRORS[status])


def share_of(quorums: QuorumSystem, quota_bytes: int) -> int:
    """What one server allows of a quota."""
    return quota_bytes * copies(quorums) // quorums.n


def space_left(quorums: QuorumSystem, told: Sequence[Left | None]) -> float:
    """The bytes whose copies fit on the servers that can be reached; None is one that has not told.

    Whatever liars say, it is no less than fits on the others, and nothing if those are full.
    """
    if len(told) < quorums.n - quorums.t:  # a put would wait
        return math.inf
    spaces, count = sorted(math.inf if left is None else left.bytes for left in told), copies(quorums)
    # Each of the largest takes one copy at most, and the rest share the other copies.
    return min(sum(spaces[: len(spaces) - largest]) / (count - largest) for largest in range(count))


def lack_of_space(quorums: QuorumSystem, told: Sequence[Left | None]) -> OSError:
    """The error by those servers that have least."""
    least = sorted(filter(None, told), key=lambda left: left.bytes)[: quorums.n - copies(quorums) + 1]
    return error_of(believed_refusal(quorums, [left.refusal for left in least] or [Status.FULL]))


def usable_room(quorums: QuorumSystem, disks: int, told: Sequence[Usage]) -> tuple[int, int] | None:
    """Total and free bytes for contents, by the median server: liars cannot move that beyond what correct ones say."""
    if len(told) <= 2 * quorums.b:
        return None
    total, free = median_low(usage.total for usage in told), median_low(usage.free for usage in told)
    return total * disks // copies(quorums), min(free, total) * disks // copies(quorums)
