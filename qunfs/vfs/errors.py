"""How the file layer refuses: with an NFS status, which each front end translates.

Failures below it pass through as they are: OSError from a disk or the block servers, QunfsError from the client.
"""

from typing import Final

from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import QunfsError

GONE: Final = frozenset({nfsstat3.NFS3ERR_STALE, nfsstat3.NFS3ERR_NOENT, nfsstat3.NFS3ERR_BADHANDLE})
"""This is how a service says that an object is no more."""


class StatusError(Exception):
    """The service or the file layer refused."""

    def __init__(self, status: nfsstat3) -> None:
        super().__init__(status.name)
        self.status = status


FAILURES: Final = (StatusError, OSError, QunfsError)
"""A call of the file layer may raise any of these."""


def check(status: nfsstat3) -> None:
    """Raise StatusError unless a procedure succeeded."""
    if status is not nfsstat3.NFS3_OK:
        raise StatusError(status)
