"""Timestamps of queued commits.  A commit is stamped with the time at which its new blocks were last stored.

Replicas refuse a commit without a stamp.  So whatever goes wrong, no file's root hash names blocks that were never
stored.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.delegation.conflicts import status_of, with_packed_argument
from qunfs.objects.codes import nfsstat3
from qunfs.objects.contents import COMMIT
from qunfs.protocol.model.operation import Operation

NEVER: Final = 1 << 32
"""Placeholder for a missing stamp.  It packs to the same length, so a resent chain holds the same members."""
_STAMP_BYTES: Final = 8
"""Length of the stamp, which is at the end of a commit's argument."""


def stamped(commit: Operation, stored_ns: int) -> Operation:
    """Return a copy of a commit with its stamp set to ``stored_ns``."""
    stamp = max(stored_ns, NEVER).to_bytes(_STAMP_BYTES, "big")
    return with_packed_argument(commit, commit.argument[:-_STAMP_BYTES] + stamp)


def oldest_stamp(members: Sequence[Operation]) -> int:
    """Return the oldest stamp of the commits among ``members``, or 0 if none has a stamp."""
    stamps = [int.from_bytes(member.argument[-_STAMP_BYTES:], "big") for member in members if member.method == COMMIT]
    return min([stamp for stamp in stamps if stamp != NEVER], default=0)


def has_lost_its_base(commit: Operation, refusal: bytes) -> bool:
    """Return whether a commit was refused because the file's root hash changed, and not for a missing stamp."""
    return status_of(refusal) is nfsstat3.RETRY and oldest_stamp([commit]) != 0
