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


def write(context: RoundContext) -> list[Figures]:
    """Time writing and syncing a large file, compared with sending as many plain copies (t+b+1) to other processes."""
    path = context.replicated.mountpoint / "large"
    pieces = context.pieces
    copiers = [_copier(context, context.directory / f"copy-{number}") for number in range(context.plan.copies)]
    sides = {
        "replicated": lambda: context.timed(len(pieces), partial(files.write, path, pieces)),
        "plain copies": lambda: context.timed(len(pieces), partial(plain.store, copiers, pieces)),
    }
    return context.race("write and sync", "MiB/s", sides)


def read(context: RoundContext) -> list[Figures]:
    """Time reading a large file through a second client's new mount, compared with fetching one plain copy.

    The file is read first from the servers' disks, and then from their caches.
    """
    name = context.large_file(context.replicated).name
    cluster = context.replicated.cluster
    pieces = context.pieces
    source = context.directory / "source"
    copier = _copier(context, source)
    plain.store([copier], pieces)

    def by_mount() -> Figures:
        with context.other_mount() as top:
            run = context.timed(len(pieces), partial(files.read, top / name))
            files.check(top / name, pieces)
        return run

    sides: dict[str, Callable[[], Figures]] = {
        "replicated": by_mount,
        "plain copy": lambda: context.timed(len(pieces), partial(plain.fetch, copier, len(pieces) * files.MIB)),
    }
    files.drop_pages([source, *(log for s in range(cluster.n) for log in cluster.blocks_directory(s).glob("*.log"))])
    cold = context.race("cold read", "MiB/s", sides)
    by_mount()  # Block servers cache a block only after its second request.
    return cold + context.race("cold read, warm servers", "MiB/s", sides)


def cached(context: RoundContext) -> list[Figures]:
    """Time re-reading a large file from block servers and from local storage, with a warm and a cold page cache."""
    paths = {"replicated": context.large_file(context.replicated), "local": context.large_file(context.local)}
    # Read twice, because a sequential read fills the mount's block cache only on the second pass.
    for path in [*paths.values()] * 2:
        files.drop_pages([path])
        files.check(path, context.pieces)

    def from_kernel(path: Path) -> Figures:
        files.read(path)
        return context.timed(_PASSES * len(context.pieces), lambda: list(map(files.read, [path] * _PASSES)))

    def from_mount(path: Path) -> Figures:
        files.drop_pages([path])
        return context.timed(len(context.pieces), partial(files.read, path))

    records = []
    for operation, how in (("cached read", from_kernel), ("cached read, pages dropped", from_mount)):
        records += context.race(operation, "MiB/s", {name: partial(how, path) for name, path in paths.items()})
    return records


def _copier(context: RoundContext, path: Path) -> socket.socket:
    if context.replicated.cluster.local_blocks_directory(0) is None:
        raise LocalError("plain copies go over Unix sockets: unset QUNFS_TCP, or leave out the parts write and read")
    return context.stack.enter_context(plain.copier(path, context.plan.file_mib * files.MIB, context.plan.durability))
