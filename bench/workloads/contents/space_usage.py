"""Measure the space that small writes use on the block servers before garbage collection.

This includes the whole blocks that are written when a block's accumulated small changes are merged.
"""

import os
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

from qunfs.bench.harness.result_format import Figures, per
from qunfs.bench.workloads.contents import files
from qunfs.bench.workloads.contents.round_context import RoundContext
from qunfs.client.blocks.client import BlockClient
from qunfs.cluster import Cluster
from qunfs.net.blocks.names import BLOCK_BYTES

_LINE_BYTES: Final = 100
_PAGE_BYTES: Final = 4096
_PAGES_PER_BLOCK: Final = 64
"""Average number of page writes per block: enough that the mount merges each block's small changes several times."""
_ANSWER_S_MAX: Final = 60.0


def room(context: RoundContext) -> list[Figures]:
    """Measure the bytes stored per small append and per page overwrite in one large file.

    The baseline is the size of the write multiplied by the number of copies.
    """
    path = context.replicated.mountpoint / "changed"
    count = context.plan.transactions
    files.write(path, files.noise(context.plan.file_mib))
    size = path.stat().st_size
    lines = range(size, size + count * _LINE_BYTES, _LINE_BYTES)
    span = min(size, count * BLOCK_BYTES // _PAGES_PER_BLOCK)
    pages = random.Random(context.number).choices(range(0, span, _PAGE_BYTES), k=count)  # noqa: S311 - no secret
    return [
        *_measure(context, "append of 100 bytes", path, lines, _LINE_BYTES),
        *_measure(context, "page of 4 KiB in place", path, pages, _PAGE_BYTES),
    ]


def _measure(context: RoundContext, operation: str, path: Path, offsets: Sequence[int], length: int) -> list[Figures]:
    def write() -> None:
        for offset in offsets:
            with path.open("r+b", buffering=0) as file:
                os.pwrite(file.fileno(), os.urandom(length), offset)

    context.step(operation)
    before = trio.run(_stored_bytes, context.replicated.cluster)
    run = context.timed(len(offsets), write)
    stored = trio.run(_stored_bytes, context.replicated.cluster) - before
    written = context.plan.copies * length
    ours = {**run, "figure": per(stored, len(offsets)), "ratio": per(stored, len(offsets) * written)}
    plain = {"figure": written, "disturbed": run["disturbed"]}
    return context.records(operation, "bytes stored", {"all servers": ours, "copies of its bytes": plain})


async def _stored_bytes(cluster: Cluster) -> int:
    """Return the total number of bytes stored on all block servers."""
    blocks = BlockClient(cluster, cluster.clients[0].name)
    async with blocks.running():
        with trio.move_on_after(_ANSWER_S_MAX):
            return sum([(await blocks.usage(server)).bytes for server in range(cluster.n)])
    raise TimeoutError("a block server did not report its disk usage in time")
