"""Benchmarks that write, read and re-read one large file."""

import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.bench.harness.result_format import Figures
from qunfs.bench.workloads.contents import files, plain
from qunfs.bench.workloads.contents.round_context import RoundContext
from qunfs.protocol.model.errors import LocalError

_PASSES: Final = 8
"""Number of times a file in the page cache is read per run.  A single read is too short to time."""


def write(stage: RoundContext) -> list[Figures]:
    """Time writing and syncing a large file, compared with sending as many plain copies (t+b+1) to other processes."""
    path = stage.replicated.mountpoint / "large"
    pieces = stage.pieces
    copiers = [_copier(stage, stage.directory / f"copy-{number}") for number in range(stage.plan.copies)]
    sides = {
        "replicated": lambda: stage.timed(len(pieces), partial(files.write, path, pieces)),
        "plain copies": lambda: stage.timed(len(pieces), partial(plain.store, copiers, pieces)),
    }
    return stage.race("write and sync", "MiB/s", sides)


def read(stage: RoundContext) -> list[Figures]:
    """Time reading a large file through a second client's new mount, compared with fetching one plain copy.

    The file is read first from the servers' disks, and then from their caches.
    """
    name = stage.large_file(stage.replicated).name
    cluster = stage.replicated.cluster
    pieces = stage.pieces
    source = stage.directory / "source"
    copier = _copier(stage, source)
    plain.store([copier], pieces)

    def by_mount() -> Figures:
        with stage.other_mount() as top:
            run = stage.timed(len(pieces), partial(files.read, top / name))
            files.check(top / name, pieces)
        return run

    sides: dict[str, Callable[[], Figures]] = {
        "replicated": by_mount,
        "plain copy": lambda: stage.timed(len(pieces), partial(plain.fetch, copier, len(pieces) * files.MIB)),
    }
    files.drop_pages([source, *(log for s in range(cluster.n) for log in cluster.blocks_directory(s).glob("*.log"))])
    cold = stage.race("cold read", "MiB/s", sides)
    by_mount()  # Block servers cache a block only after its second request.
    return cold + stage.race("cold read, warm servers", "MiB/s", sides)


def cached(stage: RoundContext) -> list[Figures]:
    """Time re-reading a large file from block servers and from local storage, with a warm and a cold page cache."""
    paths = {"replicated": stage.large_file(stage.replicated), "local": stage.large_file(stage.local)}
    # Read twice, because a sequential read fills the mount's block cache only on the second pass.
    for path in [*paths.values()] * 2:
        files.drop_pages([path])
        files.check(path, stage.pieces)

    def from_kernel(path: Path) -> Figures:
        files.read(path)
        return stage.timed(_PASSES * len(stage.pieces), lambda: list(map(files.read, [path] * _PASSES)))

    def from_mount(path: Path) -> Figures:
        files.drop_pages([path])
        return stage.timed(len(stage.pieces), partial(files.read, path))

    records = []
    for operation, how in (("cached read", from_kernel), ("cached read, pages dropped", from_mount)):
        records += stage.race(operation, "MiB/s", {name: partial(how, path) for name, path in paths.items()})
    return records


def _copier(stage: RoundContext, path: Path) -> socket.socket:
    if stage.replicated.cluster.local_blocks_directory(0) is None:
        raise LocalError("plain copies go over Unix sockets: unset QUNFS_TCP, or leave out the parts write and read")
    return stage.stack.enter_context(plain.copier(path, stage.plan.file_mib * files.MIB, stage.plan.durability))
