"""MetadataService: one method for each NFSv3 procedure (RFC 1813), each one query or one atomic update.

Every method takes the caller's credentials first, and returns the RFC's result structure.  A refused procedure returns
its status and raises no exception.  A number that exceeds 64 bits gives INVAL, except that a count may have any size.
ValueError is raised for credentials that do not fit AUTH_SYS.  OperationRefused is raised for credentials that this
client may not use, and for arguments of the wrong type.

If what a procedure has read is stale by the time its update arrives, the replicas return the current values and the
procedure retries.  After a bounded number of attempts it returns JUKEBOX.
"""

from typing import Final

from qunfs.nfs.attributes import AttributeProcedures
from qunfs.nfs.contents import ContentsProcedures
from qunfs.nfs.listing import ListingProcedures
from qunfs.nfs.naming import NamingProcedures
from qunfs.nfs.renaming import RenameProcedures
from qunfs.nfs.types import FSINFO3res, FSSTAT3res, PATHCONF3res, nfs_fh3
from qunfs.objects.codes import FILE_BYTES_MAX, LINK_MAX, NAME_MAX
from qunfs.protocol.model.operation import Credentials

_FILES: Final = 1 << 48
"""Number of inodes that FSSTAT reports as total and as free.  Ids never run out, and those in use are not counted."""

_PAGE_BYTES: Final = 32 * 1024

_FSF_LINK: Final = 0x01
_FSF_SYMLINK: Final = 0x02
_FSF_HOMOGENEOUS: Final = 0x08
_FSF_CANSETTIME: Final = 0x10


class MetadataService(AttributeProcedures, NamingProcedures, RenameProcedures, ListingProcedures, ContentsProcedures):
    """The NFSv3 namespace procedures (RFC 1813), run through a Query/Update client on a cluster of ``n`` servers."""

    async def fsstat(self, cred: Credentials, fsroot: nfs_fh3) -> FSSTAT3res:
        """Run FSSTAT (RFC 1813, section 3.3.18).  The byte counts are zero, because replicas store no file contents."""
        got = await self.getattr(cred, fsroot)
        total, free = await self.file_allowance() or (_FILES, _FILES)
        return FSSTAT3res(got.status, got.obj_attributes, tfiles=total, ffiles=free, afiles=free)

    async def fsinfo(self, cred: Credentials, fsroot: nfs_fh3) -> FSINFO3res:
        """Run FSINFO (RFC 1813, section 3.3.19).  Read and write sizes are zero: this service has no READ or WRITE."""
        got = await self.getattr(cred, fsroot)
        return FSINFO3res(
            got.status,
            got.obj_attributes,
            dtpref=_PAGE_BYTES,
            maxfilesize=FILE_BYTES_MAX,
            time_delta=1,
            properties=_FSF_LINK | _FSF_SYMLINK | _FSF_HOMOGENEOUS | _FSF_CANSETTIME,
        )

    async def pathconf(self, cred: Credentials, object: nfs_fh3) -> PATHCONF3res:
        """Run PATHCONF (RFC 1813, section 3.3.20)."""
        got = await self.getattr(cred, object)
        return PATHCONF3res(got.status, got.obj_attributes, linkmax=LINK_MAX, name_max=NAME_MAX)
