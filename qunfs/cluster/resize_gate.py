"""Decide which clients a server admits during a resize, a move to new servers (docs/internals/maintenance.md).

``qunfs resize`` connects with special client keys.  The first connection with the *seal* key closes an old server to
all clients, and the first with the *open* key opens a new server to them.  A marker file beside the server's keys
records this, so it survives a restart and the loss of the data.
"""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import sync_directory
from qunfs.cluster import keys
from qunfs.cluster.model import FILE_NAME, Client, Cluster
from qunfs.net.tls import Peer

SEALED: Final = "it is sealed for a resize"
CLOSED: Final = "it waits for the end of a resize"


class ResizeGate:
    """Admission control during a resize.  A replica and its block server each have one, and share the marker file."""

    def __init__(self, cluster: Cluster, server: int) -> None:
        self._cluster = cluster
        self._server = server
        self._remove_cancelled_seals()
        self.admitted = self._callers()
        """The clients that may use the server, by index."""

    def refusal(self, peer: Peer) -> str:
        """Return the message that refuses a peer's connection, or an empty string if the peer is admitted."""
        resize = self._cluster.resize
        if resize is None or peer.kind == "server" or peer.index in self._callers():
            return ""
        if self._cluster.is_new_set:
            return CLOSED
        return f"{SEALED}, and clients need version {resize.new.number} of {FILE_NAME} or later to continue"

    def let_in(self, peer: Peer) -> bool:
        """Close an old server to clients, or open a new one, if ``peer`` has the resize command's key for that.

        Return whether ``admitted`` changed.  Raises OSError.
        """
        resize = self._cluster.resize
        if resize is None:
            return False
        if peer == Peer("client", (resize.open if self._cluster.is_new_set else resize.seal).index):
            keys.replace(self._marker(), "", 0o644, writer=f"-{os.getpid()}")
            sync_directory(self._marker().parent)
        before = self.admitted
        self.admitted = self._callers()
        return self.admitted != before

    def _callers(self) -> dict[int, Client]:
        """Return the clients and the resize command's pseudo-clients that are admitted at this stage, by index."""
        resize = self._cluster.resize
        clients = self._cluster.clients
        if resize is None:
            callers = clients
        elif self._cluster.is_new_set and lookups.exists(self._marker()):  # Opened.
            # The copy key is read-only from now on, so that late copying cannot undo clients' writes.
            callers = (*clients, resize.copy, resize.open)
        elif self._cluster.is_new_set:  # Being filled.
            callers = (replace(resize.copy, rights="rw"), resize.open)
        elif lookups.exists(self._marker()):  # Sealed.
            callers = (resize.seal,)
        else:
            callers = (*clients, resize.copy, resize.seal)
        return {client.index: client for client in callers}

    def _remove_cancelled_seals(self) -> None:
        """Delete cancelled resizes' marker files.  ``opened-for-N`` stays, to prove that it is too late to cancel."""
        resize = self._cluster.resize
        current = self._cluster.version if resize is None else resize.new.number
        for marker in lookups.glob(self._cluster.server_directory(self._server), "sealed-for-*"):
            with suppress(OSError, ValueError):
                if int(marker.name.removeprefix("sealed-for-")) < current:
                    marker.unlink()

    def _marker(self) -> Path:
        """Return the path of the marker file that records that this server was sealed or opened."""
        assert self._cluster.resize is not None
        what = "opened" if self._cluster.is_new_set else "sealed"
        return self._cluster.server_directory(self._server) / f"{what}-for-{self._cluster.resize.new.number}"
