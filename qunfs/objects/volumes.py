"""Volumes: directory trees to which the replicas confine a client (docs/internals/sharing.md).

A volume's number is the id of its top directory.  Every object in the volume has that number in its attributes, so a
replica can decide from one object alone whether it lies inside.
"""

from collections.abc import Mapping
from typing import Final

from qunfs.objects.argument_types import NO_ARGUMENT
from qunfs.objects.codes import nfsstat3
from qunfs.objects.directory import open_directory
from qunfs.objects.ids import ROOT, TOPOLOGY, is_valid
from qunfs.objects.invocation import Invocation, Node, Refusal, update
from qunfs.objects.permissions import is_superuser
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import ACCESS, ATTRIBUTES_ROW, split_row, unpack_extension
from qunfs.objects.unlinked_files import last_of
from qunfs.protocol.model.lease import is_lease_object
from qunfs.protocol.model.methods import FINAL_KEY, TYPE_KEY, ObjectView
from qunfs.protocol.model.operation import CHAIN, GROUP, VOID, Operation
from qunfs.protocol.model.private_ids import may_begin

MAKE: Final = "volume.make"

_OPEN_FAMILIES: Final = frozenset(["attr", "dir", "once", "lock", "lease", "topo", VOID, GROUP, CHAIN])
"""Name prefixes of the methods that a confined client may call.

The methods of load and fsck are left out, because a client could forge a volume number with them.
"""


@update(MAKE, NO_ARGUMENT)
def make(call: Invocation) -> None:
    """Turn an empty directory into a volume, unless it already is one.

    Refuse with XDEV for the root and for a directory inside a volume.
    """
    obj = call.only
    directory = open_directory(call, obj)
    if not is_superuser(call.credentials):
        raise Refusal(nfsstat3.NFS3ERR_PERM)
    if directory.attributes.volume == obj:
        raise Refusal(nfsstat3.NFS3_OK)  # Succeed without a change.
    if directory.attributes.volume or obj == ROOT:
        raise Refusal(nfsstat3.NFS3ERR_XDEV)
    directory.require_empty()
    directory.attributes.volume = obj
    directory.node.touch(call.now)


def require_same_volume(node: Node, directory: Node) -> None:
    """Refuse with XDEV unless an object may get a name in this directory.

    The top directory of a volume is the exception to the rule that both are in one volume: its name must be in a
    directory outside all volumes.
    """
    volume = node.attributes.volume
    if directory.attributes.volume != (0 if volume == node.obj else volume):
        raise Refusal(nfsstat3.NFS3ERR_XDEV)


def is_open_to_confined(method: str) -> bool:
    """Return whether a confined client may call a method at all."""
    return method.partition(".")[0] in _OPEN_FAMILIES


def is_within(volume: int, obj: int, view: ObjectView) -> bool:
    """Return whether a client that is confined to ``volume`` may run methods on this version of an object."""
    if not is_valid(obj):
        # Moving a directory needs the topology object, and recalling a lease or lock needs its holder's lease objects.
        return obj == TOPOLOGY or is_lease_object(obj)
    row = view.get(ATTRIBUTES_ROW)
    if row is not None:
        return unpack_extension(split_row(row)[1]).volume == volume
    if view.get(FINAL_KEY) is not None:  # It holds nothing, and no update can change it.
        return True
    if view.get(TYPE_KEY) is None:
        # Another client may be about to create an object with this unused id.  So only private ids are allowed, which
        # no client can create without their nonce.
        return not may_begin(obj, b"")
    # An unlinked file that is still locked has no attribute row, but keeps its volume in another row.
    return unpack_extension(last_of(view)[0][ACCESS.size :]).volume == volume


def _stays_within(volume: int, operation: Operation, views: Mapping[int, ObjectView]) -> bool:
    if not all(is_open_to_confined(one.method) for one in (operation, *operation.members)):
        return False
    return all(is_within(volume, obj, view) for obj, view in views.items())


def _volume_of(obj: int, view: ObjectView) -> int:
    row = view.get(ATTRIBUTES_ROW) if is_valid(obj) else None
    return unpack_extension(last_of(view)[0][ACCESS.size :] if row is None else split_row(row)[1]).volume


REGISTRY.stays_within = _stays_within
REGISTRY.volume_of = _volume_of
