"""Watch the disk of a running replica, and log when it is full, damaged, or not the one with the replica's data."""

import logging
import time
from contextlib import suppress
from typing import Final

from qunfs.base.formatting import quoted
from qunfs.base.paths import sync_directory
from qunfs.cluster.model import LOSS_NOTICE
from qunfs.host import daemon_records
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.replica.state_machine import Replica
from qunfs.server.reloading import ReplicaConfig
from qunfs.server.store import ReplicaStore

log = logging.getLogger("qunfs.server")

_SPACE_WAIT_S: Final = 0.2
_LOG_WAITING_AFTER_S: Final = 2.0
"""Uptime before which a replica does not log that it waits for its data."""
_DAMAGED_NAMED: Final = 5
"""Maximum number of damaged objects listed in a log message."""
_SPACE_EFFECTS: Final = {
    SpaceLevel.SHORT: "asks clients not to create anything",
    SpaceLevel.LOW: "accepts only removals and changes to existing objects",
    SpaceLevel.NONE: "accepts no updates",
}


class DiskMonitor:
    """The checks of one replica's disk.  It logs a lasting condition only once."""

    def __init__(self, config: ReplicaConfig, server: int, store: ReplicaStore, replica: Replica) -> None:
        self._config = config
        self._server = server
        self._store = store
        self._replica = replica
        self._has_logged_full = False
        self._has_logged_waiting = False

    def update_free_space(self) -> bool:
        """Give the replica the present level of free disk space, and return whether that has changed."""
        level = self._store.free_space()
        if level is self._replica.free_space:
            return False
        self._replica.free_space = level
        directory = self._config.cluster.data_directory(self._server)
        if level is SpaceLevel.ENOUGH:
            self._has_logged_full = False
            log.info("%s has free space again: server %d accepts all updates", directory, self._server)
        else:
            effect = _SPACE_EFFECTS[level]
            log.warning("low disk space in %s: server %d %s; free space there", directory, self._server, effect)
        return True

    def wait_for_space(self) -> None:
        """Sleep briefly before a write is retried that has found even the preallocated disk space full."""
        if not self._has_logged_full:
            self._has_logged_full = True
            directory = self._config.cluster.data_directory(self._server)
            log.error("no disk space left in %s: server %d waits for free space", directory, self._server)
        time.sleep(_SPACE_WAIT_S)

    def check_awaited_disk(self, uptime_s: float) -> None:
        """Check the disk of a replica that has found it empty or outdated, and waits to be rebuilt.

        The right disk may merely have been unmounted.  If another one has appeared, raise StorageError, so that the
        server is started again with that.
        """
        directory = self._config.cluster.data_directory(self._server)
        if not self._store.is_in(directory):
            raise StorageError(f"{directory} has changed while the server waited for its data: start it again")
        if not self._has_logged_waiting and uptime_s > _LOG_WAITING_AFTER_S:
            self._has_logged_waiting = True
            log.warning(
                "%s is %s: server %d waits until the others can rebuild it; if its own disk exists, put that there",
                directory,
                "empty" if self._replica.lacks_data == "empty" else "an older copy",
                self._server,
            )

    def report_files(self, are_gone: bool) -> None:
        """Tell the operator, and ``qunfs down``, that the replica's files have vanished or come back."""
        daemon_records.note(files_gone=are_gone)
        if are_gone:
            text = "the files of server %d were deleted, hidden or moved to another disk, so it accepts no updates"
            log.error(text + "; do not stop it before you have run: qunfs status", self._server)
        else:
            log.info("the files of server %d are back, and it accepts updates again", self._server)

    def report_lost_blocks(self) -> None:
        """Tell the block server that it may lack blocks: they may have been on the disk that was lost, or is old."""
        cluster = self._config.cluster
        if cluster.replicates_contents:
            notice = cluster.blocks_directory(self._server) / LOSS_NOTICE
            with suppress(OSError):  # A block server with such a disk reports a problem of its own.
                notice.parent.mkdir(mode=0o700, exist_ok=True)
                notice.touch()
                sync_directory(notice.parent)

    def log_damage(self) -> None:
        """Log the objects whose stored data is damaged."""
        damaged = sorted(self._store.damaged)
        log.error(
            "the stored data of %d object(s) is damaged, and will be fetched from the other servers if they can "
            "supply it: check the disk, and see: qunfs status %s (objects %s%s)",
            len(damaged),
            quoted(self._config.cluster.directory),
            ", ".join([f"{obj:016x}" for obj in damaged[:_DAMAGED_NAMED]]),
            " and more" if len(damaged) > _DAMAGED_NAMED else "",
        )
