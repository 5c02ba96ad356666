"""The version of cluster.toml that a running replica uses, and how it changes to a newer one.

``qunfs reload`` sends the replica SIGHUP, and reads the outcome in its record (:mod:`qunfs.host.reloading`).
"""

import logging
import os
import signal
from collections.abc import Callable

from qunfs.cluster import Cluster
from qunfs.cluster.file import file_hash
from qunfs.cluster.history import link_of
from qunfs.cluster.watcher import ConfigWatcher
from qunfs.host import daemon_records
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger("qunfs.server")


class ReplicaConfig:
    """One replica's current cluster.toml.

    ``apply`` passes a new version on to the parts of the replica, while :attr:`cluster` is still the old one.  To
    refuse the new version, it raises LocalError before it has changed anything.
    """

    def __init__(self, cluster: Cluster, server: int, apply: Callable[[Cluster], None], reads: int = 0) -> None:
        self.cluster = cluster
        self.file_hash = link_of(cluster)[1]
        self.file_sha256 = file_hash(cluster.content)
        """The hash by which this replica vouches for its file.  Unlike ``file_hash``, it covers every setting."""
        self.reads = reads
        """Number of times this process has been told to reload cluster.toml."""
        self.on_reload: Callable[[Cluster], None] | None = None
        """Callback that receives each new version once it is in use."""
        self._server = server
        self._apply = apply
        self._watcher = ConfigWatcher(f"server {server}", log, self._switch_to)

    def reload(self) -> None:
        """Read cluster.toml again on the operator's order, and report the outcome."""
        self.reads += 1
        self.report(self._watcher.reload(self.cluster, ordered=True))

    def poll(self) -> None:
        """Reload without an order if a resize is in progress and the file has changed, which ends the resize."""
        if self.cluster.resize is not None and self._watcher.is_due(self.cluster):
            self.report(self._watcher.reload(self.cluster))

    def report(self, refused: str | None = None) -> None:
        """Record the version in use.  ``refused`` is the reason why the last reload had no effect."""
        daemon_records.note(reads=self.reads, version=self.cluster.version, refused=refused)

    def _switch_to(self, new: Cluster) -> None:
        """Start to use a new version.  If that is impossible, raise LocalError and keep the old one."""
        if new.server_set != self.cluster.server_set:
            log.info("a resize has ended, and server %d is no longer part of the cluster", self._server)
            os.kill(os.getpid(), signal.SIGTERM)
            raise LocalError("it is not needed any more, and stops")
        before = self.cluster.servers[self._server]
        after = new.servers[self._server]
        if (before.host, before.port) != (after.host, after.port):
            address = format_address(after.host, after.port)
            raise LocalError(f"server {self._server} is to listen on {address}: restart it")
        self._apply(new)
        self.file_hash = link_of(new)[1]
        self.file_sha256 = file_hash(new.content)
        self.cluster = new
        if self.on_reload is not None:
            self.on_reload(new)
