"""Makes ``trees-COMMIT.json.xz``: the sealed blocks of a file with stacks of pieces, as the running code stores them.

python -m tests.compat.released.make_trees COMMIT

Run it in a checkout of that commit.  Up to 734cec41, its package is tests.released.
"""

import json
import lzma
import sys
from pathlib import Path

import trio

from qunfs.blocks.draft import Draft
from qunfs.blocks.names import BLOCK_BYTES
from qunfs.blocks.vault import Vault
from tests.support.block_trees import collect
from tests.support.file_layers import SEAL, Blocks

FAR = 300 * BLOCK_BYTES
"""In a tree with two levels of nodes."""
LENGTH = 12_000
FIRST = [(0, b"a" * LENGTH), (FAR, b"b" * LENGTH)]
IN_PLACE = [(FAR * (number % 2) + 100 * number, b"%02d" % number * 1050) for number in range(51)]
COMMITS = [FIRST, *[[one] for one in IN_PLACE], [(FAR + LENGTH, b"appended\0")]]


async def main(commit):
    blocks = Blocks()
    draft = Draft(Vault(blocks, SEAL))
    for writes in COMMITS:
        for offset, data in writes:
            draft.write(offset, data)
        draft.begin_at(await draft.store())
    collect(blocks, draft.base.root)
    made = {"root": draft.base.root.hex(), "size": draft.size, "blocks": sorted(map(bytes.hex, blocks.kept.values()))}
    await trio.Path(Path(__file__).with_name(f"trees-{commit}.json.xz")).write_bytes(
        lzma.compress(json.dumps(made).encode())
    )


if __name__ == "__main__":
    trio.run(main, sys.argv[1])
