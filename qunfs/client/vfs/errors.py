"""Errors of the file layer.  It reports a refusal as an NFS status, which each front end translates.

Errors from lower layers propagate unchanged: OSError from a disk or the block servers, QunfsError from the client.
"""

from typing import Final

from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import QunfsError

GONE: Final = frozenset({nfsstat3.NFS3ERR_STALE, nfsstat3.NFS3ERR_NOENT, nfsstat3.NFS3ERR_BADHANDLE})
"""NFS statuses that mean that an object no longer exists."""


class StatusError(Exception):
    """A request failed with an NFS status, either in the metadata service or in the file layer."""

    def __init__(self, status: nfsstat3) -> None:
        super().__init__(status.name)
        self.status = status


FAILURES: Final = (StatusError, OSError, QunfsError)
"""Exception types that any call into the file layer may raise."""


def check(status: nfsstat3) -> None:
    """Raise StatusError unless the status is NFS3_OK."""
    if status is not nfsstat3.NFS3_OK:
        raise StatusError(status)
