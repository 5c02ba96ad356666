"""Helpers that open, fill and damage a block store."""

import itertools
from pathlib import Path

from qunfs.net.blocks.messages import BlockStatus
from qunfs.server.blocks.store import BlockStore
from tests.support.block_samples import IDENTITY

now = itertools.count(100).__next__


def opened(directory: Path, old: BlockStore | None = None) -> BlockStore:
    if old is not None:
        old.close()
    return BlockStore(directory, IDENTITY, date=now, uptime=now)


def fill(store: BlockStore, blocks: dict[bytes, bytes]) -> list[bytes]:
    assert {store.put(name, block, 1) for name, block in blocks.items()} == {BlockStatus.OK}
    store.commit()
    return list(blocks)


def spoil(directory: Path, at: int) -> None:
    with (directory / "00000000.segment").open("r+b") as file:
        file.seek(at)
        file.write(b"rotten")


def verify(store: BlockStore) -> int:
    """Finish the verification, and return the number of its steps."""
    return sum(1 for _ in iter(store.verify_next, False))
