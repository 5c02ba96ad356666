"""Reloading cluster.toml in a process that runs: a replica when it is told to, the others when the file changes."""

import time
from collections.abc import Callable
from logging import Logger
from typing import Final

from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.cluster.successor import has_changed, successor
from qunfs.protocol.model.errors import LocalError

LOOK_S: Final = 1.0
"""How often a process looks at the file at least, and how often it reads a refused one again."""


class Watcher:
    """Reloads the file for one process, and logs what came of it."""

    def __init__(self, who: str, log: Logger, use: Callable[[Cluster], None]) -> None:
        """``use`` switches the process to a new version, or raises LocalError and changes nothing."""
        self._who, self._log, self._use = who, log, use
        self._again_at = 0.0
        self._refused = self._logged = ""

    def is_due(self, current: Cluster) -> bool:
        """Whether the file has changed, unless it was refused just now."""
        return has_changed(current) and time.monotonic() >= self._again_at

    def reload(self, current: Cluster, *, ordered: bool = False) -> str | None:
        """Switch to the file as it is now; why that was refused, or None.

        Unless the reload was ordered, a refusal is logged once, when it repeats: the file may have been half copied.
        """
        try:
            new = successor(current)
            self._use(new)
        except LocalError as error:
            why = str(error)
            if ordered or why == self._refused != self._logged:
                self._logged = why
                self._log.error("%s still uses version %d of %s: %s", self._who, current.version, FILE_NAME, why)
            self._refused, self._again_at = why, time.monotonic() + LOOK_S
            return why
        self._refused = self._logged = ""
        self._log.info("%s uses version %d of %s", self._who, new.version, FILE_NAME)
        return None
