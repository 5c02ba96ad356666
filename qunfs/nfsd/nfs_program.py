"""The procedure tables of the programs NFS and NFSACL, version 3."""

from collections.abc import Callable
from functools import partial
from typing import Final

from qunfs.client.locks.errors import LockLost
from qunfs.nfs.service import MetadataService
from qunfs.nfsd.access import ExportChecker
from qunfs.nfsd.acl_structures import ACLS_BYTES_MAX
from qunfs.nfsd.arrival_times import CallExpired
from qunfs.nfsd.file_data import FileData
from qunfs.nfsd.locks.manager import LockManager
from qunfs.nfsd.name_hints import NameHints
from qunfs.nfsd.nfs_queries import QueryProcedures
from qunfs.nfsd.nfs_updates import UpdateProcedures
from qunfs.nfsd.record_marking import DATA_BYTES_MAX
from qunfs.nfsd.reply_cache import ReplyCache
from qunfs.nfsd.rpc import Procedure, Program, RpcCall
from qunfs.nfsd.statuses import EXPECTED, status_of
from qunfs.nfsd.structures import TEXT_BYTES_MAX, read_handle
from qunfs.nfsd.xdr import FALSE, Reader, uint

NFS_PROGRAM: Final = 100003
ACL_PROGRAM: Final = 100227
NFS_V3: Final = 3

_NO_ATTRIBUTES: Final = FALSE
_NO_WCC: Final = FALSE + FALSE
_REPLY_OVERHEAD_BYTES: Final = 256
"""Allowance for a reply's header and attributes, in addition to its data."""


def _reply_size(skipped: int, arguments: Reader) -> int:
    """Return the maximum reply size for a call whose count argument is ``skipped`` bytes after its file handle."""
    read_handle(arguments)
    arguments.fixed(skipped)
    return min(arguments.uint(), DATA_BYTES_MAX) + _REPLY_OVERHEAD_BYTES


_LONG_REPLIES: Final[dict[int, Callable[[Reader], int]]] = {
    5: lambda _: TEXT_BYTES_MAX,  # READLINK
    6: partial(_reply_size, 8),  # READ
    16: partial(_reply_size, 16),  # READDIR
    17: partial(_reply_size, 20),  # READDIRPLUS
}
"""Map from the number of a procedure with a long reply to the function that bounds its size (see ``Program``)."""


def nfs_programs(
    service: MetadataService, access: ExportChecker, data: FileData, locks: LockManager | None = None
) -> list[Program]:
    """Build the programs NFS and NFSACL.

    The table lists the procedures in the order of RFC 1813, each with the bytes that follow the status in an error
    reply.
    """
    hints = NameHints()
    once = ReplyCache().once
    queries = QueryProcedures(service, access, data, hints, locks)
    updates = UpdateProcedures(service, access, data, hints, locks)
    table: list[tuple[Procedure, bytes]] = [
        (queries.getattr, b""),
        (partial(once, updates.setattr), _NO_WCC),
        (queries.lookup, _NO_ATTRIBUTES),
        (queries.access, _NO_ATTRIBUTES),
        (queries.readlink, _NO_ATTRIBUTES),
        (queries.read, _NO_ATTRIBUTES),
        (partial(once, updates.write), _NO_WCC),
        (partial(once, updates.create), _NO_WCC),
        (partial(once, updates.mkdir), _NO_WCC),
        (partial(once, updates.symlink), _NO_WCC),
        (partial(once, updates.mknod), _NO_WCC),
        (partial(once, updates.remove), _NO_WCC),
        (partial(once, updates.rmdir), _NO_WCC),
        (partial(once, updates.rename), _NO_WCC + _NO_WCC),
        (partial(once, updates.link), _NO_ATTRIBUTES + _NO_WCC),
        (queries.readdir, _NO_ATTRIBUTES),
        (queries.readdirplus, _NO_ATTRIBUTES),
        (queries.fsstat, _NO_ATTRIBUTES),
        (queries.fsinfo, _NO_ATTRIBUTES),
        (queries.pathconf, _NO_ATTRIBUTES),
        (updates.commit, _NO_WCC),
    ]
    procedures = {number: partial(_with_error_reply, *row) for number, row in enumerate(table, 1)}
    acl_procedures = {
        1: partial(_with_error_reply, queries.getacl, _NO_ATTRIBUTES),
        2: partial(_with_error_reply, partial(once, updates.setacl), _NO_ATTRIBUTES),
    }
    return [
        Program(NFS_PROGRAM, NFS_V3, procedures, _LONG_REPLIES),
        Program(ACL_PROGRAM, NFS_V3, acl_procedures, {1: lambda _: ACLS_BYTES_MAX + _REPLY_OVERHEAD_BYTES}),
    ]


async def _with_error_reply(procedure: Procedure, failed: bytes, call: RpcCall) -> bytes:
    """Run a procedure, and turn an expected error into its status followed by ``failed``."""
    try:
        return await procedure(call)
    # The locker fails this uid's changes whichever NFS client they come from, although only one client lost the lock.
    # So force a retransmission, which the lock manager checks by client address.
    except LockLost:
        raise CallExpired("a lock of that user was lost during a change") from None
    except EXPECTED as error:
        return uint(status_of(error)) + failed
