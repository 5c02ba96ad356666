"""Rules for which servers store a block, how much space is left, and when refusals are conclusive.

Of the ``n`` servers, ``t`` may be faulty, and ``b`` of those may lie.  A *refusal* is a server's negative reply to a
PUT, and a *denial* is one to a GET.
"""

import errno
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from statistics import median_low
from typing import Final

from qunfs.net.blocks.messages import BlockStatus, SpaceNotice, Usage
from qunfs.protocol.model.quorum import QuorumSystem

_ERRORS: Final[dict[int, tuple[int, str]]] = {
    BlockStatus.MISSING: (errno.EIO, "a block is gone from the servers: replace the file, or use another snapshot"),
    BlockStatus.FULL: (errno.ENOSPC, "no space for blocks: remove files, or free space on the servers"),
    BlockStatus.OVER_QUOTA: (errno.EDQUOT, "this client's quota is used up: remove files, or see: qunfs client quota"),
    BlockStatus.FORBIDDEN: (errno.EACCES, "this client may not do that with blocks: see its rights in cluster.toml"),
    BlockStatus.DISK_FAILED: (errno.EIO, "a disk for blocks fails: see the servers' logs"),
    BlockStatus.WRONG_NAME: (errno.EINVAL, "a block does not match its name"),
}


def copies(quorums: QuorumSystem) -> int:
    """Return the number of copies of each block, t+b+1, so that b+1 correct ones remain if t servers fail."""
    return quorums.t + quorums.b + 1


def preference(name: bytes, n: int) -> list[int]:
    """Return all servers in order of preference for a block.

    The order is a permutation derived from the name, so all servers share the load of one that is down.
    """
    number = int.from_bytes(name)
    left = list(range(n))
    order = []
    while left:
        number, place = divmod(number, len(left))
        order.append(left.pop(place))
    return order


def preferred(quorums: QuorumSystem, name: bytes) -> set[int]:
    """Return the t+b+1 servers on which a block belongs."""
    return set(preference(name, quorums.n)[: copies(quorums)])


def is_gone(quorums: QuorumSystem, denials: int) -> bool:
    """Return whether enough servers deny having a block to conclude that it is lost.

    Any n-t servers include b+1 that stored the block, and at least one of those is honest.
    """
    return denials >= quorums.n - quorums.t


def is_refused(quorums: QuorumSystem, taken: int, refusals: int) -> bool:
    """Return whether a PUT that still lacks copies should fail, after ``taken`` servers have stored the block.

    It should if too few servers are left to try, or if all that have not replied may be faulty.
    """
    return quorums.n - refusals < copies(quorums) or taken + refusals >= quorums.n - quorums.t


def believed_refusal(quorums: QuorumSystem, refusals: Iterable[int]) -> int:
    """Return the most common refusal status if more than b servers gave it, and otherwise FULL."""
    status, count = Counter(refusals).most_common(1)[0]
    return status if count > quorums.b else BlockStatus.FULL


def believed_denial(quorums: QuorumSystem, denials: Iterable[int]) -> int:
    """Return the status of a failed GET: DISK_FAILED if more than b servers gave it, and otherwise MISSING.

    The distinction avoids advising a user to replace a file that is only temporarily unreadable.
    """
    if Counter(denials)[BlockStatus.DISK_FAILED] > quorums.b:
        return BlockStatus.DISK_FAILED
    return BlockStatus.MISSING


def error_of(status: int) -> OSError:
    """Return the OSError that applications get for a refusal status."""
    return OSError(*_ERRORS[status])


def share_of(quorums: QuorumSystem, quota_bytes: int) -> int:
    """Return the part of a client's quota that each server allows it to use."""
    return quota_bytes * copies(quorums) // quorums.n


def space_left(quorums: QuorumSystem, notices: Sequence[SpaceNotice | None]) -> float:
    """Return how many bytes can be stored, with all their copies, on the reachable servers.

    ``notices`` has each reachable server's notice, or None if it has sent none.  Whatever liars report, the result is
    at least what fits on the other servers, and is zero if those are full.
    """
    if len(notices) < quorums.n - quorums.t:  # With so few servers a PUT would wait, not fail.
        return math.inf
    spaces = sorted(math.inf if left is None else left.bytes for left in notices)
    count = copies(quorums)
    # A server holds at most one copy of a block.  So the ``largest`` emptiest servers take one copy each, and the other
    # servers must have space for the remaining copies.
    return min(sum(spaces[: len(spaces) - largest]) / (count - largest) for largest in range(count))


def lack_of_space(quorums: QuorumSystem, notices: Sequence[SpaceNotice | None]) -> OSError:
    """Return the out-of-space error, choosing disk or quota by the free-space notices of the fullest servers."""
    least = sorted(filter(None, notices), key=lambda left: left.bytes)[: quorums.n - copies(quorums) + 1]
    return error_of(believed_refusal(quorums, [left.refusal for left in least] or [BlockStatus.FULL]))


def usable_space(quorums: QuorumSystem, disks: int, reports: Sequence[Usage]) -> tuple[int, int] | None:
    """Return the total and free bytes for file contents, or None if at most 2b servers have reported.

    The figures come from the median report, which liars cannot move outside the range of the correct reports.
    """
    if len(reports) <= 2 * quorums.b:
        return None
    total = median_low(usage.total for usage in reports)
    free = median_low(usage.free for usage in reports)
    return total * disks // copies(quorums), min(free, total) * disks // copies(quorums)
