"""How replicas of this machine are told to reload cluster.toml, and how they report the outcome.

A replica reads the file again on SIGHUP.  It writes the version that it then uses to ``DIR/run/server-I.json``.
"""

import json
import signal
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.base.paths import read_small, replacing, write_draft
from qunfs.host import processes, whereabouts
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

RELOAD_SECONDS_MAX: Final = 30.0
"""A replica looks between two batches; one that takes longer is stuck, or has a very slow disk."""


@dataclass(frozen=True, slots=True)
class Word:
    """A replica's report: which version of the file it uses."""

    pid: int
    reads: int
    """How often it has read the file, which tells this word from the one before."""
    version: int
    refused: str | None = None
    """Why it refused the file that it read last, if it did."""


def give_word(cluster: "Cluster", server: int, word: Word) -> None:
    """Report which version this replica uses.  Raises OSError."""
    path = _word_file(cluster, server)
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as draft:
        write_draft(draft, json.dumps(asdict(word)))


def last_word(cluster: "Cluster", server: int, pid: int) -> Word | None:
    """What a replica's process has told last, None when that is nothing: it may be of an older release."""
    try:
        word = Word(**json.loads(read_small(_word_file(cluster, server))))
    except (OSError, ValueError, TypeError, RecursionError):
        return None
    return word if word.pid == pid else None


def reload(cluster: "Cluster", server: int, seconds_max: float = RELOAD_SECONDS_MAX) -> Word | None:
    """Have a replica reload the file that the cluster was read from; its word, None when it does not run here.

    Raises LocalError when it says nothing.
    """
    pid = processes.replica_pid(cluster, server)
    if pid is None:
        return None
    end = time.monotonic() + seconds_max
    before = _await_word(cluster, server, pid, -1, 0, end)  # it may have been started just now
    processes.send_signal(pid, signal.SIGHUP)
    return _await_word(cluster, server, pid, before.reads, cluster.version, end)


def _await_word(cluster: "Cluster", server: int, pid: int, reads: int, version: int, end: float) -> Word:
    """The first word after so many reads that is about this version or a later one, or says why not."""
    while True:
        word = last_word(cluster, server, pid)
        if word is not None and word.reads > reads and (word.refused or word.version >= version):
            return word
        if not processes.arguments_of(pid):
            raise LocalError(f"server {server} has ended: {processes.tail_of(processes.server_log(cluster, server))}")
        if time.monotonic() > end:
            raise LocalError(
                f"server {server} (process {pid}) does not say which file it uses: look into its log, then restart it"
            )
        time.sleep(processes.POLL_SECONDS)


def _word_file(cluster: "Cluster", server: int) -> Path:
    return whereabouts.now(cluster.run_directory) / f"server-{cluster.label(server)}.json"
