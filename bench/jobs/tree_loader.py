"""Fill an empty cluster with a tree of small files through ``qunfs load``, which is much faster than a mount."""

from pathlib import Path
from typing import Final

import trio

from qunfs.bench.cells.target import OnStep
from qunfs.bench.jobs import tree_dump
from qunfs.bench.system import System, command_line, run_checked
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.maintenance.upkeep.server_group import CONNECT_S
from qunfs.net.blocks.messages import NAMES_MAX
from qunfs.net.blocks.names import name_of
from qunfs.net.blocks.placing import preferred

ENTRIES: Final = 100
"""Number of files per directory."""


def fill(system: System, files: int, step: OnStep, file_bytes: int = 0) -> list[bytes]:
    """Load a tree of ``files`` files, and return the names of their blocks.  Raises LocalError.

    With replicated contents, each file has one block: its number, padded to ``file_bytes``.  It is stored on its
    preferred servers, as after a scrub.
    """
    step(f"loading {files:,} files")
    if not system.cluster.replicates_contents:
        load(system, files, ENTRIES)
        return []
    seal = ContentsCipher(system.cluster.contents_key())
    names = list[bytes]()

    def block(number: int) -> bytes:
        return seal.seal((b"%020d." % number).ljust(file_bytes))

    async def put() -> None:
        blocks = BlockClient(system.cluster)
        async with blocks.running(connect_s=CONNECT_S):
            for start in range(0, files, NAMES_MAX):
                batch = {name_of(b): b for b in map(block, range(start, min(files, start + NAMES_MAX)))}
                # An ordinary put bypasses a busy server, and a snapshot would then pin the misplaced copies.
                homes = {name: preferred(system.cluster.quorums, name) for name in batch}
                async with trio.open_nursery() as nursery:
                    for server in range(system.cluster.n):
                        share = {name: batch[name] for name in batch if server in homes[name]}
                        nursery.start_soon(blocks.put_to, server, share)
                names.extend(batch)
                if not len(names) % (100 * NAMES_MAX):
                    step(f"{len(names):,} of {files:,} blocks stored")

    trio.run(put)
    # A root hash is the depth of the file's tree of blocks, here 0, followed by the name of the top block.  A file has
    # at least 21 bytes: its number in 20 digits, and a dot.
    load(system, files, ENTRIES, lambda number: (b"\0" + names[number], max(21, file_bytes)))
    return names


def load(system: System, files: int, entries: int, contents: tree_dump.Contents | None = None) -> None:
    """Load a tree with ``entries`` files in each directory, but store no blocks.  Raises LocalError."""
    path = system.scratch / "tree.dump"
    tree_dump.write(path, files, entries, contents)
    run_checked(command_line(system, "load", str(path)))


def path_of(top: Path, number: int) -> Path:
    """Return the path of a file that :func:`fill` has loaded, on a mount at ``top``."""
    places = zip(tree_dump.NAMES, divmod(number, ENTRIES), strict=True)
    return top.joinpath(*((pattern % place).decode() for pattern, place in places))
