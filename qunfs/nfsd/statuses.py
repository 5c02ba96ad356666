"""Map exceptions to NFS status codes."""

import errno
import logging
from typing import Final

from qunfs.client.vfs.errors import FAILURES, StatusError
from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import (
    NoSpace,
    OperationGivenUp,
    OperationRefused,
    OutcomeUnknown,
    UnknownMethod,
    WrongClock,
)

log = logging.getLogger("qunfs.nfs")

EXPECTED: Final = FAILURES
"""The exceptions with which a call may fail in normal operation, and which :func:`status_of` maps."""

_OF_ERRNO: Final = {
    errno.ENOSPC: nfsstat3.NFS3ERR_NOSPC,
    errno.EDQUOT: nfsstat3.NFS3ERR_DQUOT,
    errno.EFBIG: nfsstat3.NFS3ERR_FBIG,
    errno.EROFS: nfsstat3.NFS3ERR_ROFS,
    errno.EREMOTE: nfsstat3.NFS3ERR_REMOTE,
    errno.ESTALE: nfsstat3.NFS3ERR_STALE,
    errno.EMFILE: nfsstat3.NFS3ERR_JUKEBOX,
    errno.ENFILE: nfsstat3.NFS3ERR_JUKEBOX,
}


def status_of(error: Exception) -> nfsstat3:
    """Return the NFS status for one of the EXPECTED errors.

    Errors other than StatusError are logged, because only the operator can fix them.
    """
    if isinstance(error, StatusError):
        # NFSv3 has no status for an ACL that is too long, and ext4 gives ENOSPC.
        return nfsstat3.NFS3ERR_NOSPC if error.status is nfsstat3.NFS4ERR_XATTR2BIG else error.status
    log.warning("an NFS call fails: %s", error)
    if isinstance(error, OSError):
        return _OF_ERRNO.get(error.errno or errno.EIO, nfsstat3.NFS3ERR_IO)
    if isinstance(error, WrongClock | OperationGivenUp) and not isinstance(error, OutcomeUnknown):
        return nfsstat3.NFS3ERR_JUKEBOX
    if isinstance(error, NoSpace):
        return nfsstat3.NFS3ERR_NOSPC
    if isinstance(error, OperationRefused) and not isinstance(error, UnknownMethod):
        return nfsstat3.NFS3ERR_ACCES
    return nfsstat3.NFS3ERR_IO
