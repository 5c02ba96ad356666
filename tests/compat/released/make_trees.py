"""Makes ``trees-COMMIT.json.xz``: the sealed blocks of a file with stacks of pieces, as the running code stores them.

python -m tests.compat.released.make_trees COMMIT

Copy it with ``tree_writes.py`` into a checkout of that commit.  Up to 734cec41, its package is tests.released.
"""

import json
import lzma
import sys
from pathlib import Path

import trio

from qunfs.blocks.draft import Draft
from qunfs.blocks.vault import Store
from tests.compat.released.tree_writes import COMMITS
from tests.support.block_trees import collect
from tests.support.file_layers import SEAL, Blocks


async def main(commit):
    blocks = Blocks()
    draft = Draft(Store(blocks, SEAL))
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
