"""Helpers that run the daemons of a cluster with snapshots."""

import contextlib
import hashlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from qunfs.cluster import Cluster
from tests.support import clusters
from tests.support.clusters import ASYNC
from tests.support.programs import QUNFS
from tests.support.snapshot_cluster import SnapshotCluster


@contextlib.contextmanager
def up(made: Cluster, *more: object) -> Iterator[SnapshotCluster]:
    with clusters.up(made.directory, *ASYNC, *more):
        yield SnapshotCluster(made)


@contextlib.contextmanager
def in_the_foreground(*words: object) -> Iterator[subprocess.Popen]:
    with subprocess.Popen([*QUNFS, *map(str, words)], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0


def seen(top: Path) -> dict:
    found = {}
    for path in top.rglob("*"):
        s = path.lstat()
        what = os.readlink(path) if path.is_symlink() else path.is_file() and hashlib.sha256(path.read_bytes()).digest()
        xattrs = {key: os.getxattr(path, key) for key in os.listxattr(path, follow_symlinks=False)}
        found[path.relative_to(top)] = (what, s.st_ino, s.st_mode, s.st_uid, s.st_nlink, s.st_mtime_ns, xattrs)
    return found
