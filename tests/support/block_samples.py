"""Blocks that follow from a seed."""

import os
import random

from qunfs.net.blocks.names import name_of

SEEDS = range(int(os.environ.get("QUNFS_BLOCK_SEEDS", "6")))
IDENTITY = bytes(16)


def blocks_of(seed: object, count: int, size: int = 1000) -> dict[bytes, bytes]:
    rng = random.Random(repr(seed))
    return {name_of(block): block for block in (rng.randbytes(size) for _ in range(count))}
