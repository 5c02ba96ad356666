"""The parts that time one large file."""

import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.bench.harness.document import Figures
from qunfs.bench.workloads.contents import files, plain
from qunfs.bench.workloads.contents.stage import Stage
from qunfs.protocol.model.errors import LocalError

_PASSES: Final = 8
"""Over a file in the kernel's cache: one is too short to be timed."""


def write(stage: Stage) -> list[Figures]:
    """Written and synced, against t+b+1 plain copies."""
    path, pieces = stage.replicated.mountpoint / "large", stage.pieces
    copiers = [_copier(stage, stage.directory / f"copy-{number}") for number in range(stage.plan.copies)]
    sides = {
        "replicated": lambda: stage.timed(len(pieces), partial(files.write, path, pieces)),
        "plain copies": lambda: stage.timed(len(pieces), partial(plain.store, copiers, pieces)),
    }
    return stage.race("write and sync", "MiB/s", sides)


def read(stage: Stage) -> list[Figures]:
    """Read by a new mount of another client, against one plain copy: from the servers' disks, then their memory."""
    name, cluster, pieces = stage.large_file(stage.replicated).name, stage.replicated.cluster, stage.pieces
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
    by_mount()  # servers cache what they are asked for twice
    return cold + stage.race("cold read, warm servers", "MiB/s", sides)


def cached(stage: Stage) -> list[Figures]:
    """Opened and read again, against local contents: with the kernel's pages, then without."""
    paths = {"replicated": stage.large_file(stage.replicated), "local": stage.large_file(stage.local)}
    for path in [*paths.values()] * 2:  # a stream enters the block cache the second time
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


def _copier(stage: Stage, path: Path) -> socket.socket:
    if stage.replicated.cluster.local_blocks_directory(0) is None:
        raise LocalError("plain copies go over Unix sockets: unset QUNFS_TCP, or leave out the parts write and read")
    return stage.stack.enter_context(plain.copier(path, stage.plan.file_mib * files.MIB, stage.plan.durability))
