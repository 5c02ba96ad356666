"""During a resize, a gate decides whom a server admits (docs/internals/resize.md).

The first call with the key *seal* closes an old server to all clients, and the first with the key *open* lets them into
a new one.  A note beside the server's keys records that, so it outlasts a restart and the loss of the data.
"""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.cluster import keys
from qunfs.cluster.model import FILE_NAME, Client, Cluster
from qunfs.net.tls import Peer

SEALED: Final = "it is sealed for a resize"
CLOSED: Final = "it waits for the end of a resize"


class Gate:
    """A replica and its block server each have a gate, and share the note."""

    def __init__(self, cluster: Cluster, server: int) -> None:
        self._cluster, self._server = cluster, server
        self._remove_cancelled_seals()
        self.admitted = self._callers()
        """These clients may use the server, by their numbers."""

    def refusal(self, peer: Peer) -> str:
        """Return what a caller is told in place of a greeting, or an empty string if it is welcome."""
        resize = self._cluster.resize
        if resize is None or peer.kind == "server" or peer.index in self._callers():
            return ""
        if self._cluster.is_new_set:
            return CLOSED
        return f"{SEALED}, and clients need version {resize.new.number} of {FILE_NAME} or a later one to go on"

    def let_in(self, peer: Peer) -> bool:
        """Heed a call, and return whether others are admitted now than before.  Raises OSError."""
        resize = self._cluster.resize
        if resize is None:
            return False
        if peer == Peer("client", (resize.open if self._cluster.is_new_set else resize.seal).index):
            keys.replace(self._note(), "", 0o644, writer=f"-{os.getpid()}")
            sync_directory(self._note().parent)
        before, self.admitted = self.admitted, self._callers()
        return self.admitted != before

    def _callers(self) -> dict[int, Client]:
        resize, callers = self._cluster.resize, self._cluster.clients
        if resize is not None and self._cluster.is_new_set:
            opened = (*callers, resize.copy) if self._note().exists() else (replace(resize.copy, rights="rw"),)
            callers = (*opened, resize.open)
        elif resize is not None:
            callers = (*(() if self._note().exists() else (*callers, resize.copy)), resize.seal)
        return {client.index: client for client in callers}

    def _remove_cancelled_seals(self) -> None:
        """Delete the notes of cancelled resizes.  ``opened-for-N`` stays, as the proof that a cancel is too late."""
        resize = self._cluster.resize
        current = self._cluster.version if resize is None else resize.new.number
        for note in self._cluster.server_directory(self._server).glob("sealed-for-*"):
            with suppress(OSError, ValueError):
                if int(note.name.removeprefix("sealed-for-")) < current:
                    note.unlink()

    def _note(self) -> Path:
        assert self._cluster.resize is not None
        what = "opened" if self._cluster.is_new_set else "sealed"
        return self._cluster.server_directory(self._server) / f"{what}-for-{self._cluster.resize.new.number}"
