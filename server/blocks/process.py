"""Startup, main loop and fatal error handling of a block server's process."""

import contextlib
import fcntl
import hashlib
import os
import socket
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

from qunfs.base import lookups, malloc_tuning
from qunfs.base.system_errors import explained, process_remedy
from qunfs.cluster import Cluster
from qunfs.host import daemon_records, directory_tracking, disks, metrics_channel, processes
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.server.blocks import database, folder, index, priority
from qunfs.server.blocks.request_handler import RequestHandler
from qunfs.server.blocks.service import BlockService
from qunfs.server.blocks.store import BlockStore, log

MakeHandler = Callable[[BlockStore, QuorumSystem], RequestHandler]


def run(
    cluster: Cluster,
    server: int,
    durable: bool,
    make_handler: MakeHandler = RequestHandler,
    line: socket.socket | None = None,
    make_service: type[BlockService] = BlockService,
    convert: Callable[[Path, bytes], None] = lambda _directory, _identity: None,
) -> int:
    """Serve until killed, or return the exit code of a failure.

    ``line`` is the socket over which the replica asks for metrics (:mod:`qunfs.host.metrics_channel`).  ``convert``
    gets the locked directory and the cluster's identity before the store is opened.
    """
    directory = cluster.blocks_directory(server)
    directory_tracking.hold(cluster.run_directory)
    with _recorded(cluster, server):
        disks.track_mount(directory, accept_loss=False)
        disks.require_present(cluster, directory)
        _lock(directory)
        convert(directory, cluster.identity)
        store = _open(cluster, server, durable)
        with _suspecting_databases(store):
            fingerprint = _fingerprint(directory)  # Later, the path may lead to another disk.
            service = make_service(cluster, server, make_handler(store, cluster.quorums))
            service.listen()
            if line is not None:
                service.reactor.add_reader(line.fileno(), lambda: metrics_channel.answer(line, service.figures))
            daemon_records.note_listening()
            malloc_tuning.keep_freed()
            priority.lower_process()
            is_lowered = is_marked = False
            while True:
                is_lowered = is_lowered or priority.lower_session()
                # Record which store this server uses, but only once it has blocks.  If the real disk is later
                # mounted over a store that is still empty, no blocks are hidden, and that must not count as a loss.
                if not is_marked and store.usage().blocks > 0:
                    is_marked = True
                    with contextlib.suppress(OSError):
                        cluster.blocks_marker(server).write_bytes(fingerprint)
                service.step()
    return 1


@contextlib.contextmanager
def _recorded(cluster: Cluster, server: int) -> Iterator[None]:
    """Be the block server within the block.  Log and record an expected error that ends it, and suppress that."""
    directory = cluster.blocks_directory(server)
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # A full disk takes no new record, and the server is of use without it.
            stack.enter_context(daemon_records.claimed(processes.block_server_file(cluster, server), wait=True))
        try:
            yield
            return
        except sqlite3.DatabaseError as error:
            path = directory / index.FILE_NAME
            why = f"cannot use {path} ({error}): check that disk"
            if database.is_damage(error):
                why = f"{path} is damaged and will be rebuilt: check that disk"
                path.unlink()
        except OSError as error:
            why = f"cannot use {directory} ({error.strerror}): {process_remedy(error) or 'check that disk'}"
        except QunfsError as error:
            why = str(explained(error) or error)
        log.error("block server %d stops: %s", server, why)
        daemon_records.note(message=why)


@contextlib.contextmanager
def _suspecting_databases(store: BlockStore) -> Iterator[None]:
    """Check the databases after an unexpected error.  A damaged row would cause it again after every restart."""
    try:
        yield
    except OSError, QunfsError, sqlite3.Error:
        raise
    except Exception:
        store.check_databases()
        raise


def _open(cluster: Cluster, server: int, durable: bool) -> BlockStore:
    """Open the store.  Record a data loss if the directory is new, but this server has had blocks."""
    directory = cluster.blocks_directory(server)
    marker = cluster.blocks_marker(server)
    is_new = not lookups.exists(directory / folder.FILE_NAME)
    store = BlockStore(directory, cluster.identity, durable)
    if is_new and lookups.exists(marker):
        store.losses.note(f"{directory} is empty, but this server has had blocks")
    with contextlib.suppress(OSError):
        marker.touch()
        if not is_new and marker.read_bytes() not in (b"", _fingerprint(directory)):
            store.losses.note(f"{directory} is not the directory in which this server last stored blocks")
    return store


def _fingerprint(directory: Path) -> bytes:
    """Return a value that identifies a block store: a hash of the random key at the end of its format file."""
    return hashlib.sha256((directory / folder.FILE_NAME).read_bytes().split()[-1]).hexdigest().encode()


def _lock(directory: Path) -> None:
    """Lock the directory for the lifetime of this process, waiting if another block server holds it."""
    with contextlib.suppress(FileExistsError):
        directory.mkdir(mode=0o700)
    opened = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        log.warning("%s is in use by another block server: waiting for that one to end", directory)
        fcntl.flock(opened, fcntl.LOCK_EX)
