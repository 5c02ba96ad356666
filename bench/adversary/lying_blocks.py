"""Run a block server that lies: ``python -m qunfs.bench.adversary.lying_blocks DIR --server I --kind wrong``.

It kills the honest block server and uses its store.  The replica then starts a new honest one, which waits until the
lying one exits.
"""

import argparse
import contextlib
import math
import os
import signal
import sys
import time
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.cluster import Client, load
from qunfs.host import processes
from qunfs.net.blocks.messages import GET, PUT, BlockRequest, BlockStatus, SpaceNotice
from qunfs.net.connection import Connection
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.server.blocks import process
from qunfs.server.blocks.request_handler import Answer, RequestHandler
from qunfs.server.blocks.service import BlockService
from qunfs.server.blocks.store import BlockStore
from qunfs.server.blocks.supervisor import block_pid

KINDS: Final = {
    "wrong": "changes a byte of each block",
    "old": "serves another block that it has seen before",
    "none": "acknowledges puts, keeps nothing and serves nothing",
    "silent": "never answers",
    "slow": "takes a tenth of a second for each request",
    "full": "claims that its disk is full",
    "near": "answers queries at once, so that it seems near, but takes a tenth of a second for each block",
    "trickle": "sends its replies over TCP at 32 KiB a second",
}
_TRICKLE_BYTES_PER_S: Final = 32 << 10
_APPENDING: Final = os.O_WRONLY | os.O_APPEND
"""Flags for appending without O_CREAT, so that the ``--while`` file is not recreated just after its removal."""


class Liar(RequestHandler):
    """A block server's request handler that misbehaves in one of the ways in KINDS."""

    def __init__(self, kind: str, store: BlockStore, quorums: QuorumSystem, cue: Path | None = None) -> None:
        """Initialize the handler.

        With ``cue``, it lies only while that file exists, and appends a byte to it for each PUT or GET in that time.
        """
        super().__init__(store, quorums)
        self._kind = kind
        self._last = b""
        self._cue = cue

    def answer(self, client: Client, request: BlockRequest) -> Answer | None:
        """Return the possibly false reply to a request, or None to send nothing."""
        if not self.is_lying():
            return super().answer(client, request)
        if self._cue is not None and request.kind in (PUT, GET):
            with contextlib.suppress(FileNotFoundError), open(os.open(self._cue, _APPENDING), "wb") as tally:
                tally.write(b".")
        if self._kind == "silent":
            return None
        if self._kind == "slow" or (self._kind == "near" and request.kind in (PUT, GET)):
            time.sleep(0.1)
        if request.kind == PUT and self._kind in ("none", "full"):
            return BlockStatus.OK if self._kind == "none" else BlockStatus.FULL, b""
        honest = super().answer(client, request)
        return self._served(honest) if honest is not None and request.kind == GET else honest

    def left(self, client: Client, disk_bytes: int) -> SpaceNotice:
        """Return the free space to report, as if the disk were full while lying as ``full``."""
        return super().left(client, 0 if self._kind == "full" and self.is_lying() else disk_bytes)

    def is_lying(self) -> bool:
        """Return whether the server misbehaves at present."""
        return self._cue is None or self._cue.exists()

    def _served(self, honest: Answer) -> Answer:
        """Return the reply to send for a GET, given the true one."""
        old = self._last
        self._last = honest[1]
        match self._kind:
            case "wrong":
                return BlockStatus.OK, bytes(byte ^ 1 for byte in self._last[:1]) + self._last[1:]
            case "old":
                return BlockStatus.OK, old
            case "none":
                return BlockStatus.MISSING, b""
        return honest


class _TricklingService(BlockService):
    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        assert isinstance(self._handler, Liar)
        for connection, _ in batch:
            connection.limit_rate(_TRICKLE_BYTES_PER_S if self._handler.is_lying() else math.inf)
        super().on_frames(batch)


def main() -> int:
    """Run the lying block server until it is killed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory")
    parser.add_argument("--server", type=int, required=True)
    parser.add_argument("--kind", choices=KINDS, required=True, help="; ".join(map(" ".join, KINDS.items())))
    parser.add_argument(
        "--while",
        dest="cue",
        type=Path,
        metavar="FILE",
        help="lie only while FILE exists; append a byte to it per put or get",
    )
    options = parser.parse_args()
    cluster = processes.set_to_serve(load(options.directory), options.server)
    if (honest := block_pid(cluster, options.server)) is not None:
        processes.send_signal(honest, signal.SIGKILL)
        processes.wait_gone([honest], processes.STOP_SECONDS_MAX)
    service = _TricklingService if options.kind == "trickle" else BlockService
    return process.run(
        cluster, options.server, False, partial(Liar, options.kind, cue=options.cue), make_service=service
    )


if __name__ == "__main__":
    sys.exit(main())
