"""The registry in which the modules of this package register their methods."""

from collections.abc import Callable
from typing import Final

from qunfs.protocol.model.methods import Method, MethodBody, Registry
from qunfs.protocol.model.read_leases import PERMISSIONS

REGISTRY: Final = Registry()
# These queries earn a read lease, so that a client may repeat their answers from its cache.
REGISTRY.leased.update(("attr.getattr", "attr.access", "attr.readlink", "attr.contents", "attr.getxattr"))
REGISTRY.leased.update(("attr.listxattr", "dir.lookup", "dir.find", "dir.readdir", PERMISSIONS))


def register_variant(prefix: str, name: str, wrap: Callable[[MethodBody], MethodBody]) -> None:
    """Register a wrapped copy of the method ``name`` as ``prefix + name``.

    If the method sets a file's root hash, the wrapper must leave the end of the argument unchanged.  The last field is
    the time at which the file's blocks were stored, and replicas read it before they run the method.
    """
    method = REGISTRY.find(name, 1)
    assert method is not None
    REGISTRY.register(Method(prefix + name, 1, method.kind, wrap(method.body), grows=method.grows))
    if name in REGISTRY.ages:
        REGISTRY.ages[prefix + name] = REGISTRY.ages[name]
