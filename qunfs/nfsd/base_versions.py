"""Commit writes to replicated contents only on top of the file version that they were written to.

That version is the file's *basis* (docs/internals/nfs-server.md).  A FUSE mount applies its writes on top of whatever
other clients have committed meanwhile.  An NFS server must not: the other writers may be its own clients, which have
failed over to another server, resent the same data and then written newer data.
"""

import math
from typing import Final

import trio

from qunfs.bounded_dict import BoundedDict
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.open_file import BaseVersion, OpenFile
from qunfs.client.vfs.write_errors import WriteErrors
from qunfs.nfs.types import nfsstat3

SHARED_S: Final = 60.0
"""How long a file is written synchronously after its writes were dropped.

Otherwise two servers could keep making each other drop their writes.
"""
_SHARED_KEPT: Final = 4096


class BaseVersions:
    """A tracker of each open file's base version, which drops uncommitted writes if another writer commits first.

    Dropped writes are counted in ``errors``, but do not mark the file as damaged, since it has the other writer's data.
    """

    def __init__(self, errors: WriteErrors) -> None:
        self._errors = errors
        self._shared_until: BoundedDict[int, float] = BoundedDict(_SHARED_KEPT)

    def is_shared(self, file: OpenFile) -> bool:
        """Return whether writes to this file were dropped within the last SHARED_S seconds."""
        return trio.current_time() < (self._shared_until.get(file.object) or -math.inf)

    async def follow(self, file: OpenFile) -> None:
        """Adopt the file's latest known version for further writes.  Drop uncommitted writes made to an older one."""
        if file.dirty and _is_outdated(file):
            async with file.lock:  # The new version may be this server's own commit, whose reply is still pending.
                if _is_outdated(file):
                    self.drop(file)
        state = file.replicated
        if state is not None and state.root_ctime is not None and (state.basis is None or _is_outdated(file)):
            state.basis = BaseVersion(state.root_ctime)

    def drop(self, file: OpenFile) -> None:
        """Discard the file's uncommitted writes and the record of their base version.  No commit may be running."""
        state = file.replicated
        if state is None or state.basis is None or file.removed:
            return
        basis = state.basis
        state.basis = None
        if file.dirty:
            basis.is_dropped = True
            file.drop_writes()
            if not self.is_shared(file):
                self._errors.add(file.object, StatusError(nfsstat3.NFS3ERR_NOT_SYNC), ())
            self._shared_until.put(file.object, trio.current_time() + SHARED_S)


def basis_of(file: OpenFile) -> BaseVersion | None:
    """Return the version of the file on which its uncommitted writes are based, if one is recorded.

    Local contents need none, because another server must take ownership of them before it can change them.
    """
    return None if file.replicated is None else file.replicated.basis


def begin_write(file: OpenFile, basis: BaseVersion | None) -> None:
    """Raise NOT_SYNC unless ``basis`` is still the file's base version.  The caller must hold the file's lock."""
    if basis is not basis_of(file) or (basis is None and file.replicated is not None):
        raise StatusError(nfsstat3.NFS3ERR_NOT_SYNC)
    if basis is not None and not file.dirty:
        basis.committed = file.changes


def require_kept(basis: BaseVersion | None, change: int) -> None:
    """Raise NOT_SYNC if write number ``change`` was dropped, for example because another writer committed first."""
    if basis is not None and basis.is_dropped and change > basis.committed:
        raise StatusError(nfsstat3.NFS3ERR_NOT_SYNC)


def _is_outdated(file: OpenFile) -> bool:
    """Return whether the file has been changed since the version on which this server's writes are based."""
    state = file.replicated
    return state is not None and state.basis is not None and state.basis.ctime != state.root_ctime
