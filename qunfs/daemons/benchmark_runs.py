"""The mount's side of a benchmark run, which lasts as long as the benchmark's connection.

The benchmark sends "1" if even equal blocks within the run are to be stored, or else "0".  The mount sends a newline
when the run has begun.  After the benchmark has shut down its side, the mount sends a JSON object that maps each kind
of failure during the run to its last known cause.
"""

import contextlib
import json
import os
from collections.abc import Callable

import trio

from qunfs.admin.mounts import benchmark_address
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.daemons.client_process import serve_trusted
from qunfs.fuse_client.binding.handlers import failures
from qunfs.host.mounts import REFUSED


async def serve_benchmarks(device: str, seal: ContentsCipher | None, refused: Callable[[], int]) -> None:
    """Accept connections from this user and root, until cancelled.  ``refused`` counts refused write-back updates."""

    def so_far() -> dict[str, tuple[int, str]]:
        return failures | {REFUSED: (refused(), "")}

    async def serve(stream: trio.SocketStream) -> None:
        stores_all = await stream.receive_some(1) == b"1"
        before = so_far()
        with seal.unlike_earlier_blocks(or_each_other=stores_all) if seal else contextlib.nullcontext():
            await stream.send_all(b"\n")
            await stream.receive_some(1)
        new = {kind: cause for kind, (count, cause) in so_far().items() if count > before.get(kind, (0,))[0]}
        await stream.send_all(json.dumps(new).encode())

    await serve_trusted(benchmark_address(os.getpid(), device), serve, "benchmarks cannot check this mount")
