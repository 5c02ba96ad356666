"""Timestamps of queued commits of file contents.  Each is stamped with the time when its new blocks were last stored.

Replicas refuse a commit without a stamp.  So whatever goes wrong, no file's root hash names blocks that were never
stored.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.client.delegation.conflicts import status_of, with_packed_argument
from qunfs.objects.codes import nfsstat3
from qunfs.objects.contents import COMMIT
from qunfs.protocol.model.operation import Operation

NEVER: Final = 1 << 32
"""Stamp of a commit whose blocks are not stored yet.

It packs to the length of a real stamp, so a batch that is rebuilt for resending holds the same updates.
"""
_STAMP_BYTES: Final = 8
"""Length of the stamp, which is at the end of a commit's argument."""


def stamped(commit: Operation, stored_ns: int) -> Operation:
    """Return a copy of a commit of file contents, with ``stored_ns`` as the time at which its blocks were stored."""
    stamp = max(stored_ns, NEVER).to_bytes(_STAMP_BYTES, "big")
    return with_packed_argument(commit, commit.argument[:-_STAMP_BYTES] + stamp)


def oldest_stamp(members: Sequence[Operation]) -> int:
    """Return the earliest time at which a commit among these updates had its blocks stored, or 0 if there is none."""
    stamps = [int.from_bytes(member.argument[-_STAMP_BYTES:], "big") for member in members if member.method == COMMIT]
    return min([stamp for stamp in stamps if stamp != NEVER], default=0)


def has_lost_its_base(commit: Operation, refusal: bytes) -> bool:
    """Return whether a commit was refused because the file's root hash changed, and not for unstored blocks."""
    return status_of(refusal) is nfsstat3.RETRY and oldest_stamp([commit]) != 0
