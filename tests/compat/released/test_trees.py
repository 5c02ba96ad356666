"""Pieces that were stored earlier are read, kept and merged: see ``make_trees.py``."""

import json
import lzma
from pathlib import Path

import pytest

from qunfs.client.blocks import tree
from qunfs.client.blocks.draft import ContentsVersion
from qunfs.net.blocks.names import name_of
from tests.compat.released.tree_writes import COMMITS, FAR, LENGTH
from tests.support.block_trees import alive, opened
from tests.support.file_layers import Blocks

pytestmark = pytest.mark.full


async def test_stacks_over_a_tree_and_over_its_blocks():
    made = json.loads(lzma.decompress(Path(__file__).with_name("trees-da5ad75.json.xz").read_bytes()))
    blocks = Blocks()
    version = ContentsVersion(bytes.fromhex(made["root"]), made["size"])
    blocks.kept = {name_of(sealed): sealed for sealed in map(bytes.fromhex, made["blocks"])}
    found = alive(blocks, version.root)
    assert {name for _, name in found} == set(blocks.kept)
    assert {depth for depth, _ in found} == {tree.STACKED | 2, 2, 1, tree.STACKED, 0}
    expected = {0: bytearray(LENGTH), FAR: bytearray(LENGTH)}
    for offset, data in (write for writes in COMMITS for write in writes):
        expected[offset // FAR * FAR][offset % FAR : offset % FAR + len(data)] = data
    merged = await opened(blocks, version).store(version.size - 1)
    for one in (version, merged):
        draft = opened(blocks, one)
        assert await draft.read(0, LENGTH) == expected[0]
        assert await draft.read(FAR, 2 * LENGTH) == expected[FAR][: one.size - FAR]
