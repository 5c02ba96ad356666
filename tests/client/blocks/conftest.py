from tests.support.file_layers import blocks, mount

__all__ = ["blocks", "mount"]
