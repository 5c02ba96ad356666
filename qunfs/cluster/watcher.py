"""Reload cluster.toml in a running process: a replica on request, and other processes when the file changes."""

import time
from collections.abc import Callable
from logging import Logger
from typing import Final

from qunfs.cluster.file import has_changed
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.cluster.reload_check import successor
from qunfs.protocol.model.errors import LocalError

LOOK_S: Final = 1.0
"""Maximum interval between checks of cluster.toml, and the delay before a refused file is read again."""


class ConfigWatcher:
    """A reloader of cluster.toml for one process, which logs the outcome of each reload."""

    def __init__(self, who: str, log: Logger, use: Callable[[Cluster], None], *, is_client: bool = False) -> None:
        """Create a watcher.  ``use`` must switch the process to a new version, or raise LocalError without effect."""
        self._who = who
        self._log = log
        self._use = use
        self._is_client = is_client
        self._retry_at = 0.0
        self._refused = self._logged = ""
        """The reason for the latest refusal of the file, and the latest such reason that was logged."""

    def is_due(self, current: Cluster) -> bool:
        """Return whether cluster.toml has changed, and the retry delay after refusing an earlier one has passed."""
        return has_changed(current) and time.monotonic() >= self._retry_at

    def reload(self, current: Cluster, *, ordered: bool = False) -> str | None:
        """Switch to the current cluster.toml, and return None, or the reason for refusing it.

        Unless the operator ``ordered`` the reload, a refusal is logged only once, when it first repeats: the file may
        have been half copied.
        """
        try:
            new = successor(current, may_be_ahead=self._is_client)
            self._use(new)
        except LocalError as error:
            why = str(error)
            if ordered or why == self._refused != self._logged:
                self._logged = why
                self._log.error("%s still uses version %d of %s: %s", self._who, current.version, FILE_NAME, why)
            self._refused = why
            self._retry_at = time.monotonic() + LOOK_S
            return why
        self._refused = self._logged = ""
        self._log.info("%s uses version %d of %s", self._who, new.version, FILE_NAME)
        return None
