"""The registry that the modules of this package enter their methods in."""

from typing import Final

from qunfs.protocol.model.operation import Registry

REGISTRY: Final = Registry()
