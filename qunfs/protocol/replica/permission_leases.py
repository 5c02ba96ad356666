"""When a read lease on a directory's permissions must be recalled (docs/internals/leases.md, "Permissions").

A directory that keeps changing has no ordinary read lease, yet every path through it needs its current permissions.
So these have a lease of their own, which lasts through all new versions that leave them alone.
"""

from qunfs.protocol.model.errors import VersionMissing
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.replica.delegation_checks import writing_back
from qunfs.protocol.store.interface import Overlay, StoreView


def _promised(registry: Registry, obj: int, version: Overlay) -> tuple[bytes, bytes]:
    """Return what the lease keeps as it is.  The holder of a write-back lease could change permissions unseen."""
    assert registry.permissions_of is not None
    return registry.permissions_of(version), writing_back({obj: version})


def keeps_permissions(
    store: StoreView, registry: Registry, obj: int, old: LogicalTimestamp, new: LogicalTimestamp, made: Overlay | None
) -> bool:
    """Return whether the lease outlasts the step from one version to another.  ``made`` is a new one not yet stored."""
    try:
        before = _promised(registry, obj, store.open(obj, old))
        return before == _promised(registry, obj, store.open(obj, new) if made is None else made)
    except VersionMissing:
        return False
