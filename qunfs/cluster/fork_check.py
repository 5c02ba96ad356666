"""Detect rollbacks and forks of cluster.toml, by keeping a copy of the last version that this machine accepted.

Every later version must descend from that copy, ``cluster.toml.taken``.  It is stored beside the file, so that a swap
is noticed even if nothing was running.  Each replica keeps its own copy too, because in a container only its directory
persists.

A *rollback* is an older version put in place of a newer one.  A *fork* is one of two different files that were both
made by changing the same version.  :mod:`qunfs.cluster.history` decides whether one file descends from another.

The file lists the hashes of its earlier versions.  It is simply trusted where there is no hash to compare: on a new
machine, between two files of version 1, and after an unlisted version that was made by hand.
"""

import logging
import os
from pathlib import Path
from typing import Final

from qunfs.base.formatting import quoted
from qunfs.base.paths import sync_directory
from qunfs.cluster import keys
from qunfs.cluster.config_diff import changes
from qunfs.cluster.file import ProgramTooOld, has_changed, load, parse, read, text_of
from qunfs.cluster.history import follows, is_altered, link_of
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)

TAKEN: Final = f"{FILE_NAME}.taken"


def take(cluster: Cluster, server: int | None = None) -> Cluster:
    """Validate cluster.toml with :func:`checked`, and record it as accepted, before a process starts to use it."""
    cluster = checked(cluster)
    remember(cluster, server)
    return cluster


def checked(cluster: Cluster) -> Cluster:
    """Return the cluster, after checking that its cluster.toml descends from every version accepted on this machine.

    If the check fails and the file has changed meanwhile, check the new file instead.  Raises LocalError for an
    outdated or forked file.
    """
    while True:
        try:
            for path, old in others(cluster).items():
                require_follows(cluster, old, path)
            if is_altered(cluster):
                raise LocalError(
                    f"{cluster.directory / FILE_NAME}: is not the version {cluster.version} that its history names. If "
                    f"you have edited it, write version = {cluster.history[-1][0] + 1}; else copy it here again"
                )
        except LocalError:
            if not has_changed(cluster):
                raise
            cluster = load(cluster.directory)
        else:
            return cluster


def require_follows(new: Cluster, old: Cluster, kept: Path | None = None) -> None:
    """Raise a LocalError with the differences and the remedy, unless ``new`` descends from ``old``.

    ``kept`` is the path of a copy of ``old``, to mention in the message.
    """
    if follows(new, old):
        return
    if new.version < old.version:
        what = f"version {new.version} is older than version {old.version}"
    elif new.version == old.version:
        what = f"is another version {new.version} than the one"
    else:
        what = f"version {new.version} was not made from the version {old.version}"
    differs = ", ".join(changes(old, new, brief=True))
    problem = f"{what} that this machine has accepted"
    if differs:
        problem += f": it {differs}"
    is_edited = new.version == old.version and new.history == old.history
    put = "If you have edited it, increment its version. Else put" if is_edited else "Put"
    copy = f" (a copy is {kept})" if kept else ""
    raise LocalError(
        f"{new.directory / FILE_NAME}: {problem}. {put} the newest file back{copy} and make your change there; "
        f"or keep this one with: qunfs reload {quoted(new.directory)} --force"
    )


def others(cluster: Cluster) -> dict[Path, Cluster]:
    """Return this machine's saved copies of cluster.toml that differ from ``cluster``, by path and newest first."""
    seen = {text_of(cluster).encode()}
    found = {}
    for path in (_path(cluster, server) for server in (None, *range(cluster.n))):
        if not os.access(path, os.R_OK, effective_ids=True):  # There is no copy yet, or it is another user's.
            continue
        try:
            saved = read(path)
            if saved not in seen:
                seen.add(saved)
                found[path] = parse(path, saved)
        except ProgramTooOld:
            raise
        except LocalError as error:
            raise LocalError(f"{error}; or remove it, if you know that {FILE_NAME} is the newest") from error
    ours = [(path, old) for path, old in found.items() if old.identity == cluster.identity]
    return dict(sorted(ours, key=lambda entry: -entry[1].version))


def remember(cluster: Cluster, server: int | None = None) -> None:
    """Save cluster.toml as accepted by this machine, and by ``server`` if given.  A write error is not fatal."""
    text = text_of(cluster)
    for path in dict.fromkeys((_path(cluster, server), _path(cluster, None))):
        try:
            if not (os.path.exists(path) and _is_as_new(path, cluster, text)):
                mode = (cluster.directory / FILE_NAME).stat().st_mode & 0o666
                keys.replace(path, text, mode, writer=os.urandom(4).hex())
                sync_directory(path.parent)
        except (OSError, LocalError) as error:
            if path == _path(cluster, server):
                log.warning("%s cannot be saved, so a swapped %s may go unnoticed: %s", path, FILE_NAME, error)


def _is_as_new(path: Path, cluster: Cluster, text: str) -> bool:
    """Return whether a saved cluster.toml is this version, or a descendant that another process accepted meanwhile."""
    saved = read(path)
    if saved == text.encode():
        return True
    kept = parse(path, saved)
    return kept.version > cluster.version and link_of(cluster) in kept.history


def _path(cluster: Cluster, server: int | None) -> Path:
    return (cluster.directory if server is None else cluster.server_directory(server)) / TAKEN
