"""A query for the size of an object's expired receipts (cached NFS replies) and duplicate-request cache entries.

Only an update can delete those, so they stay in an idle object.
"""

from typing import Final

from qunfs.objects.argument_types import one_of
from qunfs.objects.codes import nfsstat3
from qunfs.objects.invocation import Invocation, Refusal, query
from qunfs.objects.permissions import is_superuser
from qunfs.objects.receipts import spent_bytes
from qunfs.protocol.replica.duplicate_requests import outdated_bytes

OUTDATED: Final = "fsck.outdated"


@query(OUTDATED, one_of(int))
def outdated(call: Invocation) -> int:
    """Return the bytes taken by the object's expired cached replies.  The argument is the current time.

    That covers both the NFS reply cache (receipts) and the protocol's duplicate-request cache.
    """
    if not is_superuser(call.credentials):
        raise Refusal(nfsstat3.NFS3ERR_PERM)
    view = call.views[call.only]
    return outdated_bytes(view, call.argument) + spent_bytes(view, call.argument)
