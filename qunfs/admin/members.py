"""cluster.toml can change while operations go on.  This module has the checks before, and the order of the reloads.

A server whose keys change is out of reach until it and its callers use the same file.  So clients go first and do
without it.  The other replicas follow, and that server comes last, when everybody knows its new keys.
"""

import shlex
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from qunfs.admin.empty_start import has_data
from qunfs.admin.servers import running_here
from qunfs.base.words import named
from qunfs.cluster import Cluster, load, taken
from qunfs.cluster.model import is_loopback
from qunfs.health import guard
from qunfs.health.asking import cluster_status
from qunfs.health.collect import collect_servers
from qunfs.health.replicas import ClusterStatus, forked, newest
from qunfs.host import mounts, reloading
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.errors import LocalError

MOUNTS_SECONDS_MAX: Final = 15.0


def reload_replicas(loaded: Cluster, pause_s: float, show: Callable[[str], None]) -> list[int]:
    """Have this machine's running replicas reload the file one after the other, and return their numbers.

    The one with the newest keys comes last.  Raises a LocalError that names those which did not reload.
    """
    running = sorted(running_here(loaded), key=lambda server: _keys_made(loaded, server))
    refused: list[str] = []
    for place, server in enumerate(running):
        show(f"{place} of {len(running)} replicas have reloaded it")
        try:
            word = reloading.reload(loaded, server)
        except LocalError as error:
            refused.append(str(error))
            continue
        if word is not None and word.refused:
            refused.append(f"server {server} still uses version {word.version}: {word.refused}")
        time.sleep(pause_s)
    if refused:
        raise LocalError("; ".join(refused))
    return running


def _keys_made(loaded: Cluster, server: int) -> float:
    """Return when a server got its keys, or 0 if that cannot be seen."""
    try:
        return loaded.server_tls(server).certificate.stat().st_mtime
    except (LocalError, OSError):  # it will say so itself
        return 0.0


def await_mounts(loaded: Cluster, server: int | None, seconds_min: float) -> list[MountRecord]:
    """Wait until the clients of this machine use the file, and have reached a server if one is given.

    Only mounts tell that, so other clients get ``seconds_min``.  Return the mounts that take too long.  They do without
    what they do not reach.
    """

    def is_behind(record: MountRecord) -> bool:
        return record.file_version < loaded.version or server in record.unreached

    began, names = time.monotonic(), {client.name for client in loaded.clients}  # Removed clients never use the file.
    while True:
        behind = [record for record in mounts.records(loaded) if record.client in names and is_behind(record)]
        waited = time.monotonic() - began
        if waited >= seconds_min and (not behind or waited > MOUNTS_SECONDS_MAX):
            return behind
        time.sleep(0.1)


def require_newest(directory: Path) -> None:
    """Raise LocalError if replicas use a file that this machine has missed, since a change here would be a fork.

    Replicas that cannot be asked refuse the fork when they get it.
    """
    loaded = taken.checked(load(directory))
    if len(running_here(loaded)) == loaded.n:
        return  # what they use is known here
    try:
        status = cluster_status(loaded)
    except LocalError:  # no client's keys are here
        return
    require_newest_of(status)


def require_newest_of(status: ClusterStatus) -> None:
    """Do what :func:`require_newest` does, with a status that is at hand."""
    loaded, latest, forks = status.cluster, newest(status), forked(status)
    if latest > loaded.version:
        what = f"is version {loaded.version}, and replicas use version {latest}"
    elif status.is_believed(forks):
        what = f"was not made from the file of {named('replica', forks)}"
    else:
        return
    raise LocalError(
        f"nothing changed: {loaded.directory / 'cluster.toml'} {what}; bring their file here, and make the change again"
    )


def require_others(loaded: Cluster, server: int, action: guard.Action = guard.Action.ROTATE) -> None:
    """Raise LocalError unless a server can be spared to get other keys, or to be replaced."""
    view = collect_servers(loaded)
    require_newest_of(view.status)
    if view.status.replicas or running_here(loaded):
        guard.require(view, action, server)
    elif action is guard.Action.REPLACE:
        _require_data_of_stopped(loaded, server)


def _require_data_of_stopped(loaded: Cluster, server: int) -> None:
    """Judge a stopped cluster by its files, since no server can be asked."""
    empty = {one for one in range(loaded.n) if loaded.is_here(one) and not has_data(loaded, one)}
    if len(empty) == loaded.n:
        if all(is_loopback(one.host) for one in loaded.servers):
            return  # It has never run.
        empty = set()  # qunfs init has left these folders, and the servers run elsewhere.
    unsure = sorted(empty.union(one.index for one in loaded.servers if one.replacement) - {server})
    where = shlex.quote(str(loaded.directory))
    if len(unsure) >= loaded.t:
        raise LocalError(
            f"a new server {server} could not be rebuilt: {named('server', unsure)} may have no data. After a "
            f"replacement, run: qunfs up {where} && qunfs rebuild {where} --server {unsure[0]}; if more disks are lost "
            "than t, bring the data back"
        )
    if loaded.replicates_contents:
        raise LocalError(f"no server answers, so the others may lack blocks; give --force, or first: qunfs up {where}")
