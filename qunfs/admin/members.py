"""cluster.toml can change while operations go on.  This module has the checks before, and the order of the reloads.

A server whose keys change is out of reach until it and its callers use the same file.  So clients go first and do
without it.  The other replicas follow, and that server comes last, when everybody knows its new keys.
"""

import shlex
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from qunfs.admin.asking import cluster_status
from qunfs.admin.cluster_status import ClusterStatus
from qunfs.admin.empty_start import rebuilding
from qunfs.admin.older import cut_off, forked, newest, older, steady_status
from qunfs.admin.servers import running_here
from qunfs.base.words import named
from qunfs.cluster import Cluster, load, taken
from qunfs.host import mounts, reloading
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of, servers_of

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

    began = time.monotonic()
    while True:
        behind = [record for record in _mounts(loaded) if is_behind(record)]
        waited = time.monotonic() - began
        if waited >= seconds_min and (not behind or waited > MOUNTS_SECONDS_MAX):
            return behind
        time.sleep(0.1)


def _mounts(loaded: Cluster) -> list[MountRecord]:
    """Return the mounts of this machine, except those of removed clients, which never use the file."""
    names = {client.name for client in loaded.clients}
    return [record for record in mounts.records(loaded) if record.client in names]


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
    elif loaded.quorums.exceeds_malevolent(mask_of(forks)):
        what = f"was not made from the file of {named('replica', forks)}"
    else:
        return
    raise LocalError(
        f"nothing changed: {loaded.directory / 'cluster.toml'} {what}; bring their file here, and make the change again"
    )


def require_others(loaded: Cluster, server: int) -> None:
    """Raises LocalError when operations would wait while a server is out of reach, as far as that is known here."""
    status = steady_status(loaded)
    require_newest_of(status)
    if not status.replicas and not running_here(loaded):
        return  # the cluster is stopped
    others = mask_of([one for one in range(loaded.n) if one != server])

    def suffices(servers: int) -> bool:
        return loaded.quorums.lacking(servers & others) <= loaded.quorums.lacking(others)

    silent, busy = ([one for one in some if one != server] for some in (status.silent(), rebuilding(status)))
    reasons = []
    if not suffices(mask_of(status.those(lambda one: (one.file_version or 0) >= loaded.version)) & ~mask_of(busy)):
        if silent:
            reasons.append(f"{named('replica', silent)} do{'es' if len(silent) == 1 else ''} not answer")
        if busy:
            reasons.append(f"{named('replica', busy)} {'is' if len(busy) == 1 else 'are'} starting or rebuilding")
        reasons += [one.text for one in older(status, ()) if one.version is not None]
    for record in _mounts(loaded):
        if record.file_version < loaded.version:
            reasons.append(f"{record.mountpoint} uses version {record.file_version}")
    for name, missed in cut_off(status):
        if not suffices(~missed):
            reasons.append(f"client {name} does not reach {named('replica', servers_of(missed))}")
    if reasons:
        raise LocalError(
            f"operations would wait while server {server} gets other keys: {'; '.join(reasons)}. See: qunfs status "
            f"{shlex.quote(str(loaded.directory))}; --force does it all the same"
        )
