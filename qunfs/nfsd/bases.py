"""Keeps writes to replicated contents on the version that they were written over (docs/internals/nfs-server.md).

A mount lays its writes over whatever others have committed meanwhile.  An NFS server must not: those others may be its
own clients, which have moved on and have written the same bytes again, and then newer ones.
"""

import math
from typing import Final

import trio

from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.recent_cache import Recent
from qunfs.vfs.errors import StatusError
from qunfs.vfs.open_file import Basis, OpenFile
from qunfs.vfs.write_errors import WriteErrors

SHARED_S: Final = 60.0
"""How long a file's writes are made stable at once after some were dropped.  Or two servers could drop for ever."""
_SHARED_KEPT: Final = 4096


class Bases:
    """Writes that are dropped here count among the ``errors``, but leave the file whole: it has another writer's."""

    def __init__(self, errors: WriteErrors) -> None:
        self._errors = errors
        self._shared_until: Recent[int, float] = Recent(_SHARED_KEPT)

    def is_shared(self, file: OpenFile) -> bool:
        return trio.current_time() < (self._shared_until.get(file.object) or -math.inf)

    async def follow(self, file: OpenFile) -> None:
        """Have the version that was last seen as the basis.  What was written over another one is dropped."""
        if file.dirty and _is_overtaken(file):
            async with file.lock:  # it may be by a commit of this server whose answer is on its way
                if _is_overtaken(file):
                    self.drop(file)
        state = file.replicated
        if state is not None and state.root_ctime is not None and (state.basis is None or _is_overtaken(file)):
            state.basis = Basis(state.root_ctime)

    def drop(self, file: OpenFile) -> None:
        """Give up the basis, and what was written over it.  No commit may be under way."""
        state = file.replicated
        if state is None or state.basis is None or file.removed:
            return
        basis, state.basis = state.basis, None
        if file.dirty:
            basis.is_dropped = True
            file.drop_writes()
            if not self.is_shared(file):
                self._errors.add(file.object, StatusError(nfsstat3.NFS3ERR_NOT_SYNC), ())
            self._shared_until.put(file.object, trio.current_time() + SHARED_S)


def basis_of(file: OpenFile) -> Basis | None:
    """None for local contents: no other server changes those without taking them over."""
    return None if file.replicated is None else file.replicated.basis


def begin_write(file: OpenFile, basis: Basis | None) -> None:
    """With the file's lock held.  NOT_SYNC unless the basis still stands."""
    if basis is not basis_of(file) or (basis is None and file.replicated is not None):
        raise StatusError(nfsstat3.NFS3ERR_NOT_SYNC)
    if basis is not None and not file.dirty:
        basis.committed = file.changes


def require_kept(basis: Basis | None, change: int) -> None:
    """NOT_SYNC if the change with this number was dropped."""
    if basis is not None and basis.is_dropped and change > basis.committed:
        raise StatusError(nfsstat3.NFS3ERR_NOT_SYNC)


def _is_overtaken(file: OpenFile) -> bool:
    state = file.replicated
    return state is not None and state.basis is not None and state.basis.ctime != state.root_ctime
