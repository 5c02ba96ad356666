"""Keep a run on a mount from giving a false figure.

A run can be too fast for two reasons that its program does not report.  Requests may fail, for example on a full disk,
while the program ignores the errors.  And the block servers may already have the data from an earlier run, so that it
is not stored again.  So the benchmark stays connected to the mount during a run: the mount then stores all data anew,
and reports its failed requests at the end.

Another file system cannot be checked like this.  It gets the same bytes in each round, which favours one that
deduplicates.
"""

import contextlib
import os
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Final

from qunfs.admin.mounts import benchmark_address, cluster_of
from qunfs.base import records
from qunfs.base.formatting import plain
from qunfs.base.paths import sync_directory
from qunfs.host import mount_daemons, mount_table, mounts
from qunfs.host.mount_table import Mount
from qunfs.net.unix_sockets import is_trusted
from qunfs.protocol.model.errors import LocalError

_ANSWER_S: Final = 30.0
_REMEDIES: Final = {
    "ENOSPC": "free space on the servers' disks, give a temporary cluster a larger disk with --in, or do less",
    "EDQUOT": "raise the quota, or do less",
    "EIO": "check the disks, and see qunfs status",
    mounts.REFUSED: "check the free space and the quota",
}


class RequestsFailed(LocalError):
    """Raised if a mount has failed requests during a run.  ``kinds`` has errno names, or ``mounts.REFUSED``."""

    def __init__(self, message: str, kinds: frozenset[str], log: Path | None) -> None:
        super().__init__(message)
        self.kinds = kinds
        self.log = log


@contextlib.contextmanager
def checked_run(directory: Path, *, stores_all: bool = False) -> Iterator[None]:
    """Treat the ``with`` block as one run in ``directory``.  Do nothing unless that is on a mount of qunfs.

    The mount stores the run's data anew, even if the block servers have the same bytes.  ``stores_all`` extends that to
    equal blocks within the run, for a workload such as PostMark, whose files all begin with the same bytes.

    Raises RequestsFailed if the mount fails a request for lack of space or with EIO, which no tolerated fault explains.
    """
    row = mount_table.place_of(directory.resolve()).mount
    mount = _connect(row, stores_all) if row is not None and row.is_ours else None
    if row is None or mount is None:
        if row is not None and row.kind == "fuse.qunfs":
            _warn_unchecked(row.point)
        yield
        return
    with mount:
        try:
            yield
        except (LocalError, OSError) as error:
            if not _is_explained(error):
                _require_no_failures(mount, row, f". The run ended with: {error}")
            raise
        with contextlib.suppress(OSError):  # Send what -o writeback has queued.  The mount counts any failure.
            sync_directory(directory, names_only=True)
        _require_no_failures(mount, row, "")


def _connect(row: Mount, stores_all: bool) -> socket.socket | None:
    """Connect to the socket on which a mount serves benchmarks, which begins a run.

    Return None if that fails, as for another user's mount or the mount of a snapshot.
    """
    if (daemon := mount_daemons.serving(row)) is not None:
        # Use a throwaway thread, because the call leaves its thread in another network namespace.
        with ThreadPoolExecutor(1) as thread:
            mount = thread.submit(_socket_beside, daemon.pid).result()
        with contextlib.suppress(OSError):
            mount.settimeout(_ANSWER_S)
            mount.connect(benchmark_address(daemon.pid, row.device))
            mount.sendall(b"%d" % stores_all)
            if is_trusted(mount) and mount.recv(1):
                return mount
        mount.close()
    return None


def _socket_beside(pid: int) -> socket.socket:
    """Move this thread into the network namespace of ``pid``, if that is allowed, and return a new Unix socket.

    A mount behind a delay line listens on an abstract address, which only exists in its own namespace.
    """
    with contextlib.suppress(OSError), open(f"/proc/{pid}/ns/net", "rb") as theirs:
        os.setns(theirs.fileno(), 0)
    return socket.socket(socket.AF_UNIX)


@cache
def _warn_unchecked(mountpoint: Path) -> None:
    print(
        f"note: cannot ask the mount at {plain(str(mountpoint))} about failed requests, and block servers may skip "
        "data that an earlier run stored; measure a mount of your own user and of this release",
        file=sys.stderr,
    )


def _is_explained(error: BaseException | None) -> bool:
    """Return whether an error, or one that caused it, already reports failed requests."""
    return error is not None and (isinstance(error, RequestsFailed) or _is_explained(error.__cause__))


def _require_no_failures(mount: socket.socket, row: Mount, ending: str) -> None:
    """End the run, and raise RequestsFailed if the mount reports failures.

    ``ending`` is appended to the message.  It describes the error that the run itself has raised, if any.
    """
    try:
        mount.shutdown(socket.SHUT_WR)
        with mount.makefile() as answer:
            failures = records.load(dict[str, str], answer.read())
    except (OSError, ValueError) as error:
        if ending:
            return
        raise LocalError(f"{row.point}: the mount ended or hung during the run; measure again") from error
    if first := next((kind for kind in _REMEDIES if kind in failures), None):
        what = f"failed requests with {first}"
        if first == mounts.REFUSED:
            what = "dropped updates that the servers refused"
        cause = f" ({plain(failures[first])})" if failures[first] else ""
        log = _kept_log(row)
        see = f"; its log is {log}" if log else ""
        message = f"the run is not valid, because the mount {what}{cause}; {_REMEDIES[first]}{see}{ending}"
        raise RequestsFailed(message, frozenset(failures), log)


def _kept_log(row: Mount) -> Path | None:
    """Return the path of a mount's log, or None if it is unknown.

    A log inside a temporary cluster would be deleted with the cluster, so it is moved out first.  A rename works even
    if the disk is full.
    """
    with contextlib.suppress(LocalError, OSError):
        _, record = cluster_of(mount_daemons.serving(row)) or (None, None)
        if record is not None:
            log = Path(record.log)
            tops = [top for top in log.parents if top.name.startswith(f"qunfs-{os.getpid()}-")]
            return log.rename(tops[-1].with_suffix(".log")) if tops else log
    return None
