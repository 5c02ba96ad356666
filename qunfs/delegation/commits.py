"""Gathered commits.  Each keeps its new blocks, and is stamped with the time at which they were last stored.

Replicas refuse one that has no stamp, so whatever goes wrong, no root names blocks that were never stored.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.delegation.conflicts import status_of, with_packed_argument
from qunfs.objects.codes import nfsstat3
from qunfs.objects.contents import COMMIT
from qunfs.protocol.model.operation import Operation

NEVER: Final = 1 << 32
"""In place of a stamp.  It packs to the same length, so a chain that is sent again holds as many members."""
_STAMP_BYTES: Final = 8
"""At the end of the argument."""


def stamped(commit: Operation, stored_ns: int) -> Operation:
    """The same with another stamp."""
    stamp = max(stored_ns, NEVER).to_bytes(_STAMP_BYTES, "big")
    return with_packed_argument(commit, commit.argument[:-_STAMP_BYTES] + stamp)


def oldest_stamp(members: Sequence[Operation]) -> int:
    """Among the commits that have one; else 0."""
    stamps = [int.from_bytes(member.argument[-_STAMP_BYTES:], "big") for member in members if member.method == COMMIT]
    return min([stamp for stamp in stamps if stamp != NEVER], default=0)


def has_lost_its_base(commit: Operation, refusal: bytes) -> bool:
    """Whether it is refused for its old root, and not for want of a stamp."""
    return status_of(refusal) is nfsstat3.RETRY and oldest_stamp([commit]) != 0
