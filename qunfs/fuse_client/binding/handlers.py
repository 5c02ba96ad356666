"""What a system call gets: NFS statuses become errno values, and nothing else escapes a handler."""

import errno
import functools
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final, ParamSpec, TypeVar, cast

import pyfuse3

from qunfs.fuse_client.binding.interrupts import interruptible
from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import (
    BytesLost,
    JournalUnwritable,
    NoRoom,
    OperationGivenUp,
    OperationRefused,
    OutcomeUnknown,
    WrongClock,
)
from qunfs.vfs.errors import StatusError

log = logging.getLogger(__name__)

P = ParamSpec("P")
T = TypeVar("T")

_ERRNO_OF: Final = {
    nfsstat3.NFS3ERR_PERM: errno.EPERM,
    nfsstat3.NFS3ERR_NOENT: errno.ENOENT,
    nfsstat3.NFS3ERR_IO: errno.EIO,
    nfsstat3.NFS3ERR_NXIO: errno.ENXIO,
    nfsstat3.NFS3ERR_ACCES: errno.EACCES,
    nfsstat3.NFS3ERR_EXIST: errno.EEXIST,
    nfsstat3.NFS3ERR_XDEV: errno.EXDEV,
    nfsstat3.NFS3ERR_NODEV: errno.ENODEV,
    nfsstat3.NFS3ERR_NOTDIR: errno.ENOTDIR,
    nfsstat3.NFS3ERR_ISDIR: errno.EISDIR,
    nfsstat3.NFS3ERR_INVAL: errno.EINVAL,
    nfsstat3.NFS3ERR_FBIG: errno.EFBIG,
    nfsstat3.NFS3ERR_NOSPC: errno.ENOSPC,
    nfsstat3.NFS3ERR_ROFS: errno.EROFS,
    nfsstat3.NFS3ERR_MLINK: errno.EMLINK,
    nfsstat3.NFS3ERR_NAMETOOLONG: errno.ENAMETOOLONG,
    nfsstat3.NFS3ERR_NOTEMPTY: errno.ENOTEMPTY,
    nfsstat3.NFS3ERR_DQUOT: errno.EDQUOT,
    nfsstat3.NFS3ERR_STALE: errno.ESTALE,
    nfsstat3.NFS3ERR_REMOTE: errno.EREMOTE,
    nfsstat3.NFS3ERR_BADHANDLE: errno.ESTALE,
    nfsstat3.NFS3ERR_NOTSUPP: errno.EOPNOTSUPP,
    nfsstat3.NFS3ERR_BADTYPE: errno.EINVAL,
    nfsstat3.NFS3ERR_JUKEBOX: errno.EAGAIN,
    nfsstat3.NFS4ERR_NOXATTR: errno.ENODATA,
    nfsstat3.NFS4ERR_XATTR2BIG: errno.E2BIG,
}
"""Statuses that no system call can be told about (cookies, verifiers, server faults) come out as EIO."""

FORBIDDEN: Final = (nfsstat3.NFS3ERR_ACCES, nfsstat3.NFS3ERR_PERM)


def errno_of(status: nfsstat3) -> int:
    """The errno that stands for an NFS status."""
    return _ERRNO_OF.get(status, errno.EIO)


def handler(body: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Let a FUSE request handler raise nothing but FUSEError, since anything else ends the mount.

    A request whose last argument says who made it ends with EINTR when that thread is killed meanwhile, and is made
    again when it was refused to somebody who has other groups by now, or a capability.
    """

    @functools.wraps(body)
    async def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            if args and isinstance(args[-1], pyfuse3.RequestContext):
                with interruptible(args[-1].pid, True):
                    try:
                        return await body(*args, **kwargs)
                    except StatusError as error:
                        if error.status not in FORBIDDEN:
                            raise
                        refused = error
                    return await _again(cast(Any, body), args, refused)
            return await body(*args, **kwargs)
        except Exception as error:
            raise fuse_error(body.__name__, error) from None

    return guarded


async def _again(body: Callable[..., Coroutine[Any, Any, T]], args: Any, refused: StatusError) -> T:
    """Make a request again in whose name it may succeed, if there is one."""
    operations, *arguments, context = args
    other = await operations.other_context(body.__name__, arguments, context, refused.status)
    if other is None:
        raise refused
    try:
        return await body(operations, *arguments, other)
    except OperationRefused:  # cluster.toml does not let this client act for user 0, who was worth a try
        raise refused from None


def prompt_handler(body: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """The same for a body that never waits: a coroutine less for each request."""

    @functools.wraps(body)
    async def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return body(*args, **kwargs)
        except Exception as error:
            raise fuse_error(body.__name__, error) from None

    return guarded


def fuse_error(name: str, error: Exception) -> pyfuse3.FUSEError:
    """What to raise for an exception that is being handled."""
    if isinstance(error, pyfuse3.FUSEError):
        return error
    if isinstance(error, StatusError):
        return pyfuse3.FUSEError(errno_of(error.status))
    if isinstance(error, OperationGivenUp) and not isinstance(error, OutcomeUnknown):  # after EINTR programs try again
        return pyfuse3.FUSEError(errno.EINTR)
    request = name.lstrip("_")  # a handler's inner part is named like the handler
    if isinstance(error, WrongClock):
        log.warning("%s: %s", request, error)
        return pyfuse3.FUSEError(errno.ETIME)
    if isinstance(error, NoRoom | JournalUnwritable | BytesLost | OutcomeUnknown):
        log.warning("%s: %s", request, error)
        return pyfuse3.FUSEError(errno.ENOSPC if isinstance(error, NoRoom) else errno.EIO)
    if isinstance(error, OperationRefused):  # cluster.toml does not let this client act for that user
        log.warning("%s: %s", request, error)
        return pyfuse3.FUSEError(errno.EACCES)
    if isinstance(error, OSError):  # from the contents folder: full, over quota, out of descriptors
        log.warning("%s: %s", request, error)
        return pyfuse3.FUSEError(error.errno or errno.EIO)
    log.exception("%s failed", request)  # a bug, here or below, may cost one system call but not the mount
    return pyfuse3.FUSEError(errno.EIO)
