"""Keep a mirror, the local SQLite copy of all file system metadata, in a file between runs.

A checksum of the whole file is written after a run has succeeded.  So the file needs neither a journal nor fsync: after
a crash, damage or an upgrade, the checksum differs and the mirror starts empty.

It also starts empty if no repairable set of replicas has kept running since the last pass.  They could all have been
restored to older versions, which no change feed would show.  Machines that were restored with their memory are noticed
only while their feeds are behind the cursors, so delete the file after such a restore.  The file is never filled from a
snapshot, which an intruder may have forged.

Besides the rows, the file has the cursors, the write-back leases that may be open, and the versions that are listed but
not yet copied.  It keeps no confirmed tombstones.  A pass needs a tombstone only if the object may have existed at its
start.  If a correct replica listed the tombstone in an earlier run, the object was gone by then, and a copy without its
rows is right.  So a removed object is remembered only until b+1 replicas list its tombstone in one run.  If lagging
replicas list the object afterwards, that costs one query.
"""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from hashlib import file_digest, sha256
from io import FileIO
from pathlib import Path

from qunfs.base.paths import make_folder
from qunfs.cluster import Cluster
from qunfs.maintenance.mirror.namespace import FORMAT, Mirror


def mirror_path(cluster: Cluster) -> Path:
    """Return the path of this user's cached copy of all metadata.  It reveals all names, so it is not shared."""
    return cluster.run_directory / f"mirror-{os.geteuid()}.db"


@contextmanager
def cached_mirror(cluster: Cluster, show: Callable[[str], None]) -> Iterator[Mirror]:
    """Open the cached copy of all metadata, or a temporary one if the file is in use or unwritable.

    May raise sqlite3.Error.
    """
    path = mirror_path(cluster)

    def checksum() -> bytes:
        file.seek(0)
        return file_digest(file, lambda: sha256(f"{FORMAT} {cluster.server_set} ".encode() + cluster.identity)).digest()

    with ExitStack() as stack:
        try:
            make_folder(path.parent)
            summary = stack.enter_context(_open_private(path.with_suffix(".sum")))
            fcntl.flock(summary, fcntl.LOCK_EX | fcntl.LOCK_NB)
            file = stack.enter_context(_open_private(path))
            if summary.read(sha256().digest_size) != checksum():
                file.truncate(0)
            name = str(path)
        except OSError:
            name = ""
        try:
            with closing(Mirror(cluster.quorums, show, name)) as mirror:
                yield mirror
                mirror.save()
            if name:
                with suppress(OSError):
                    os.pwrite(summary.fileno(), checksum(), 0)
        except BaseException:
            if name:
                with suppress(OSError):  # The file is now useless, and may have filled the disk.
                    file.truncate(0)
            raise


def _open_private(path: Path) -> FileIO:
    file = FileIO(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "r+")
    status = os.fstat(file.fileno())
    if status.st_uid != os.geteuid() or status.st_nlink != 1:
        file.close()
        raise PermissionError(path)
    return file
