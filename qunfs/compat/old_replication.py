"""Restore ``RunningBlockAccess.statvfs`` on import.  This must work without FUSE, because NFS servers used it too."""

import os

from qunfs.vfs.replication import RunningBlockAccess, replicating

__all__ = ["RunningBlockAccess", "replicating"]


def _statvfs(self: RunningBlockAccess, local: os.statvfs_result) -> os.statvfs_result:
    """Return the local disk's statvfs, with the block servers' total and free space in place of the disk's."""
    room = self.room()
    if room is None:
        return local
    total, free = (size // local.f_frsize for size in room)
    return os.statvfs_result((local.f_bsize, local.f_frsize, total, free, free, *local[5:]))


RunningBlockAccess.statvfs = _statvfs  # type: ignore[attr-defined]
