"""Keep a mirror, the local SQLite copy of all file system metadata, in a file between runs.

A checksum of the whole file is written after a run has succeeded.  So the file needs neither a journal nor fsync: after
a crash, damage or an upgrade, the checksum differs and the mirror starts empty.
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
