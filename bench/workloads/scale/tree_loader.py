"""Fill an empty cluster with a tree of small files through ``qunfs load``, which is much faster than a mount."""

import subprocess
from typing import Final

import trio

from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.system import System, command_line
from qunfs.bench.workloads.scale import dumping
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.maintenance.upkeep.server_group import CONNECT_S
from qunfs.net.blocks.messages import NAMES_MAX
from qunfs.net.blocks.names import name_of
from qunfs.net.blocks.placing import preferred
from qunfs.protocol.model.errors import LocalError

ENTRIES: Final = 100
"""Number of files per directory."""


def fill(system: System, files: int, step: OnProgress, file_bytes: int = 0) -> list[bytes]:
    """Load a tree of ``files`` files, and return the names of their blocks.  Raises LocalError.

    With replicated contents, each file has one block: its number, padded to ``file_bytes``.  It is stored on its
    preferred servers, as after a scrub.
    """
    step(f"loading {files:,} files")
    if not system.cluster.replicates_contents:
        _load(system, files, None)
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
    _load(system, files, lambda number: (b"\0" + names[number], max(21, file_bytes)))
    return names


def _load(system: System, files: int, contents: dumping.Contents | None) -> None:
    path = system.scratch / "tree.dump"
    dumping.write(path, files, ENTRIES, contents)
    if subprocess.run(command_line(system, "load", str(path)), capture_output=True, check=False).returncode:
        raise LocalError("the tree could not be loaded; see whether memory or disk ran out")
