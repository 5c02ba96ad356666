"""The deterministic methods that replicas run on directories, file attributes, leases, locks and counters.

Importing this package registers every method in ``REGISTRY``.  A method sees only the rows of its objects, its argument
and the caller's context, so all replicas compute the same answer.

Read ``state`` first, for the layout of an object's rows.  Then read ``invocation``: its :class:`Invocation` is one call
of a method, and :class:`Refusal` ends the call with an NFS status.  ``attributes``, ``directory``, ``naming``,
``rename`` and ``xattr`` implement the NFSv3 procedures, whose client side is in :mod:`qunfs.nfs`.
"""

from qunfs.objects import (  # noqa: F401 - each module registers its methods
    attributes,
    contents,
    counter,
    directory,
    dump_loading,
    expired_rows,
    fsck_methods,
    lease,
    locks,
    naming,
    own_object_loading,
    receipts,
    rename,
    resize_methods,
    revocations,
    topology,
    volumes,
    writer_notes,
    xattr,
)
from qunfs.objects.registry import REGISTRY as REGISTRY
