"""Procedures for replicated contents, which RFC 1813 does not have: reading a file's root, and changing it."""

from typing import NamedTuple

from qunfs.nfs.calls import Procedures, changes_of
from qunfs.nfs.types import GETATTR3res, SETATTR3res, fattr3, nfs_fh3, nfsstat3, sattr3
from qunfs.objects.contents import COMMIT, PUSH
from qunfs.objects.notes import NOTE
from qunfs.protocol.model.operation import Credentials


class CONTENTSres(NamedTuple):
    """A root, and the attributes of the same moment; those also come with a refusal."""

    status: nfsstat3
    obj_attributes: fattr3 | None
    root: bytes


def new_root(more_holes: int, root: bytes, stored: int) -> tuple[object, ...]:
    """The end of the argument of a commit or a push."""
    return (more_holes, root, stored) if more_holes else (root, stored)


class ContentsProcedures(Procedures):
    """``stored`` is when the caller began to store the new blocks; the status is RETRY if that is too long ago."""

    async def contents(self, cred: Credentials, file: nfs_fh3) -> CONTENTSres:
        """The root, for those who may read the file."""
        reply = await self._query(cred, "attr.contents", file)
        return CONTENTSres(
            reply.status, self._attributes_with_root(cred, file, reply), reply.result if reply.ok else b""
        )

    async def commit(
        self,
        cred: Credentials,
        file: nfs_fh3,
        new: sattr3,
        old: tuple[bytes, int] | None,
        root: bytes,
        stored: int,
        guard: int | None = None,
        more_holes: int = 0,
    ) -> SETATTR3res:
        """SETATTR with a size and a root; RETRY unless the file still has the ``old`` root and size, if given."""
        argument = (changes_of(new), guard, *(old or (None, 0)), *new_root(more_holes, root, stored))
        reply = await self._update(cred, COMMIT, (file,), argument, home=file, time=new.when)
        return SETATTR3res(reply.status, reply.wcc(file))

    async def note(
        self, cred: Credentials, file: nfs_fh3, *, loss: int | None = None, author: int = 0, pause_ms: int = 0
    ) -> GETATTR3res:
        """Change a file's notes, as qunfs/objects/notes.py says.  For those who may write it."""
        reply = await self._update(cred, NOTE, (file,), (loss, author, pause_ms), home=file)
        return GETATTR3res(reply.status, reply.attributes(file))

    async def push(
        self, cred: Credentials, file: nfs_fh3, ctime: int, root: bytes, stored: int, holes: int = 0
    ) -> SETATTR3res:
        """Make local contents replicated; NOT_SYNC unless the file still has this ctime, which alone changes."""
        reply = await self._update(cred, PUSH, (file,), (ctime, *new_root(holes, root, stored)), home=file)
        return SETATTR3res(reply.status, reply.wcc(file))
