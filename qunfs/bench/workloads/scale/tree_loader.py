"""Fill an empty cluster with a tree of small files through ``qunfs load``, which is much faster than a mount."""

import subprocess
from typing import Final

import trio

from qunfs.bench.harness.runs import Tell
from qunfs.bench.system import System, command_line
from qunfs.bench.workloads.scale import dumping
from qunfs.blocks.client import BlockClient
from qunfs.blocks.encryption import ContentsCipher
from qunfs.blocks.messages import NAMES_MAX
from qunfs.blocks.names import name_of
from qunfs.protocol.model.errors import LocalError

ENTRIES: Final = 100


def fill(system: System, files: int, step: Tell) -> None:
    """Load a tree of ``files`` files.  With replicated contents, each file has one small block.  Raises LocalError."""
    step(f"loading {files:,} files")
    if not system.cluster.replicates_contents:
        _load(system, files, None)
        return
    seal = ContentsCipher(system.cluster.contents_key())

    def block(number: int) -> bytes:
        return seal.seal(b"%020d." % number)

    async def put() -> None:
        async with (blocks := BlockClient(system.cluster)).running():
            for start in range(0, files, NAMES_MAX):
                await blocks.put({name_of(b): b for b in map(block, range(start, min(files, start + NAMES_MAX)))})

    _load(system, files, lambda number: (b"\0" + name_of(block(number)), 21))
    trio.run(put)


def _load(system: System, files: int, contents: dumping.Contents | None) -> None:
    path = system.scratch / "tree.dump"
    dumping.write(path, files, ENTRIES, contents)
    if subprocess.run(command_line(system, "load", str(path)), capture_output=True, check=False).returncode:
        raise LocalError("the tree could not be loaded; see whether memory or disk ran out")
