"""The registry that the modules of this package enter their methods in."""

from collections.abc import Callable
from typing import Final

from qunfs.protocol.model.operation import Method, MethodBody, Registry

REGISTRY: Final = Registry()


def register_variant(prefix: str, name: str, wrap: Callable[[MethodBody], MethodBody]) -> None:
    """Register a method again, with a prefix and wrapped.  One that names blocks must keep the end of its argument."""
    method = REGISTRY.find(name, 1)
    assert method is not None
    REGISTRY.register(Method(prefix + name, 1, method.kind, wrap(method.body), grows=method.grows))
    if name in REGISTRY.ages:
        REGISTRY.ages[prefix + name] = REGISTRY.ages[name]
