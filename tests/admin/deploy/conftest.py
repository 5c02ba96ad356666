from tests.support.private_network import site

__all__ = ["site"]
