"""Changing who takes part in a cluster: new keys and a new cluster.toml, whose version is one higher.

The change happens when cluster.toml is replaced.  New keys are on disk before, in a directory of their own, from which
they then take the old ones' places; where that is cut short they are found there (:func:`keys_directory`).  So whatever
ends a command leaves the cluster as it was or as it is to be.  Running processes go on with what they have read until
they take the new file over.
"""

import contextlib
import fcntl
import os
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from qunfs.base.paths import give_to_owner, sync_directory
from qunfs.cluster import keys, taken
from qunfs.cluster.contents import any_key, give_key, with_block_ports, with_contents
from qunfs.cluster.file import INDEX_MAX, VERSION_MAX, load, read, text_of
from qunfs.cluster.history import next_version
from qunfs.cluster.keys import PRIVATE, new_certificate, new_mac_key
from qunfs.cluster.making import check_address, check_name, common_name
from qunfs.cluster.model import (
    CLIENTS_MAX,
    CONTENTS_KEY,
    FILE_NAME,
    FRESH,
    Client,
    Cluster,
    Server,
    fingerprint_of,
    keys_directory,
    read_key,
)
from qunfs.cluster.saved_text import decoded
from qunfs.cluster.snapshots import Drop, Rule
from qunfs.cluster.successor import require_same_key
from qunfs.cluster.times import time_text
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocols import PROTOCOL


def enable_contents(directory: Path | str, key_file: Path | None = None) -> Cluster:
    """A cluster with replicated contents, under a new key or that in a file; one that has them stays as it is."""
    key = None if key_file is None else read_key(key_file, may_be_pipe=True)
    with _changing(directory) as cluster:
        if not cluster.replicates_contents:
            new = with_contents(cluster, key)
            return commit(cluster, servers=new.servers, key_fingerprint=new.key_fingerprint)
        if key is not None and fingerprint_of(key) != cluster.key_fingerprint:
            raise LocalError(f"{cluster.directory} has another key already; make a cluster with local contents first")
        return cluster


def raise_protocol(directory: Path | str) -> Cluster:
    """Return a cluster with the newest protocol of this release.  One that has it stays as it is."""
    with _changing(directory) as cluster:
        return cluster if cluster.protocol == PROTOCOL else commit(cluster, protocol=PROTOCOL)


def set_quota(directory: Path | str, name: str, quota_bytes: int | None) -> Cluster:
    """A cluster in which a client may store so much; None for no limit."""
    with _changing(directory) as cluster:
        if not cluster.replicates_contents:
            raise LocalError("quotas are for replicated contents; turn those on with: qunfs contents enable")
        old = cluster.client(name)
        new = replace(old, quota_bytes=quota_bytes)
        return commit(cluster, clients=tuple(new if client is old else client for client in cluster.clients))


def set_schedule(directory: Path | str, schedule: tuple[Rule, ...] | None, keep_max_s: float | None = None) -> Cluster:
    """Return a cluster with this schedule of snapshots, or with the present one for None.

    ``keep_max`` is raised to what the schedule needs, unless it is given.
    """
    with _changing(directory) as cluster:
        snapshots = cluster.snapshots if schedule is None else replace(cluster.snapshots, schedule=schedule)
        longest_s = max((rule.keep_s for rule in snapshots.schedule), default=0.0)
        if keep_max_s is not None and keep_max_s < longest_s:
            raise LocalError(
                f"the schedule keeps snapshots for {time_text(longest_s)}: give a --keep-max that is no less"
            )
        times = replace(cluster.times, keep_max_s=keep_max_s or max(longest_s, cluster.times.keep_max_s))
        return commit(cluster, snapshots=snapshots, times=times)


def drop_snapshots(directory: Path | str, time_s: int, clocks_ns: tuple[int, ...] = ()) -> Cluster:
    """Return a cluster whose block servers give up the snapshots since a time, or with ``clocks_ns`` before it."""
    with _changing(directory) as cluster:
        version = next_version(cluster, cluster, *taken.others(cluster).values()).version
        return commit(cluster, snapshots=cluster.snapshots.with_drop(Drop(version, time_s, clocks_ns)))


def add_client(directory: Path | str, name: str, **allowed: Any) -> Cluster:
    """A cluster with one more client; ``allowed`` are its rights, squash, uids and gids where they are not the usual.

    Raises LocalError, as all functions here do, when it cannot be done, and then nothing has changed.
    """
    check_name(name)
    with _changing(directory) as cluster:
        if any(client.name == name for client in cluster.clients):
            raise LocalError(
                f"client {name} is there already; choose another name, or give it new keys with: qunfs client rotate"
            )
        if len(cluster.clients) == CLIENTS_MAX:
            raise LocalError(f"a cluster has {CLIENTS_MAX} clients at most; remove one first")
        index = max(one.highest_index for one in (cluster, *taken.others(cluster).values())) + 1
        if index > INDEX_MAX:
            raise LocalError(f"no index follows {INDEX_MAX}: lower that index, or retired_index, in {FILE_NAME}")
        with _new_keys(cluster, cluster.directory / "clients" / name) as fresh:
            certificate_der = new_certificate(fresh, common_name(cluster.identity, Peer("client", index)))
            if cluster.replicates_contents:
                give_key(fresh.parent, any_key(cluster))
            return commit(cluster, clients=(*cluster.clients, Client(index, name, certificate_der, **allowed)))


def remove_client(directory: Path | str, name: str) -> Cluster:
    """A cluster without a client.  Its keys go, the contents of its files stay."""
    with _changing(directory) as cluster:
        removed, own = cluster.client(name), cluster.client_directory(name)
        left = tuple(client for client in cluster.clients if client is not removed)
        if not left:
            raise LocalError(f"{name} is the only client: add another one first, with: qunfs client add")
        changed = commit(cluster, clients=left)
        with contextlib.suppress(OSError, LocalError):  # they are of no use to anybody any more
            shutil.rmtree(own / FRESH, ignore_errors=True)
            for file in PRIVATE:
                (own / file).unlink(missing_ok=True)
            if changed.replicates_contents and any_key(changed):  # never what may be the last copy
                (own / CONTENTS_KEY).unlink(missing_ok=True)
            own.rmdir()
        return changed


def rotate_client(directory: Path | str, name: str) -> Cluster:
    """A cluster in which a client has other keys."""
    with _changing(directory) as cluster:
        old = cluster.client(name)
        with _new_keys(cluster, cluster.client_directory(name), old.certificate_der) as fresh:
            new = replace(
                old, certificate_der=new_certificate(fresh, common_name(cluster.identity, Peer("client", old.index)))
            )
            return commit(cluster, clients=tuple(new if client is old else client for client in cluster.clients))


def rotate_server(
    directory: Path | str, server: int, address: tuple[str, int] | None = None, anew: bool = False
) -> Cluster:
    """A cluster in which a server has other keys, and another address if one is given.  ``anew``: it is replaced."""
    with _changing(directory) as cluster:
        own = cluster.server_directory(server)
        old = cluster.servers[server]
        host, port = address or (old.host, old.port)
        check_address(host, port)
        if any((host, port) in other.addresses for other in cluster.servers if other is not old):
            raise LocalError(f"another server has the address {host}:{port}; give server {server} one of its own")
        with _new_keys(cluster, own, old.certificate_der) as fresh:
            certificate_der = new_certificate(fresh, common_name(cluster.identity, Peer("server", server)))
            block_port = old.block_port if (host, port) == (old.host, old.port) else 0
            replacement = os.urandom(8) if anew else old.replacement
            new = Server(server, host, port, certificate_der, new_mac_key(fresh), block_port, replacement)
            servers = tuple(new if other is old else other for other in cluster.servers)
            return commit(cluster, servers=with_block_ports(servers) if cluster.replicates_contents else servers)


def overrule(directory: Path | str) -> Cluster:
    """The cluster by the file, as a version that also follows all that this machine has taken, fork or not.

    The newest of those is kept as ``cluster.toml.overruled``.  It may have other quorums or another genesis, by an
    edit that is now to be undone.
    """
    with locked(directory) as cluster:
        for old in list(taken.others(cluster).values())[:1]:
            require_same_key(cluster, old)
            is_behind = cluster.sets()[-1].server_set < old.sets()[-1].server_set or cluster.server_set < old.server_set
            if is_behind or (cluster.resize is not None and old.resize is None and old.version > cluster.version):
                raise LocalError("nothing changed: this file is from before a step of a resize, which it would undo")
            path = cluster.directory / FILE_NAME
            keys.replace(path.with_name(f"{FILE_NAME}.overruled"), text_of(old), path.stat().st_mode & 0o777)
        return commit(cluster)


def set_data_aside(cluster: Cluster, server: int) -> Path | None:
    """Move what a server that has been replaced had stored out of the way of the one that begins anew; where it is."""
    data = cluster.data_directory(server)
    aside = data.with_name(f"{data.name}.before-{cluster.version}")
    try:
        data.rename(aside)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise LocalError(f"{data}: {error.strerror}; move it away before server {server} starts") from error
    return aside


@contextlib.contextmanager
def _changing(directory: Path | str) -> Iterator[Cluster]:
    """Like :func:`locked`; but no change is built on an older file or a fork, or during a resize."""
    with locked(directory) as cluster:
        if (cluster := taken.checked(cluster)).resize is not None:
            raise LocalError(
                "nothing changed: a resize is under way; finish it with qunfs resize DIR, or give --cancel"
            )
        yield cluster


@contextlib.contextmanager
def locked(directory: Path | str) -> Iterator[Cluster]:
    """The cluster in a directory, which nobody else changes within the block; errors of the disk are LocalErrors."""
    cluster = load(directory)
    try:
        opened = os.open(cluster.directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(opened, fcntl.LOCK_EX)
            yield load(directory)
        finally:
            os.close(opened)
    except OSError as error:
        where = error.filename or cluster.directory
        remedy = "run this as its owner" if isinstance(error, PermissionError) else "free space or repair it"
        raise LocalError(f"nothing changed: cannot write {where} ({error.strerror}); {remedy}") from error


@contextlib.contextmanager
def _new_keys(cluster: Cluster, own: Path, pinned_der: bytes | None = None) -> Iterator[Path]:
    """An empty directory for a principal's new keys, which take the old ones' places when the file is changed.

    ``pinned_der``: its certificate so far, if it has one.
    """
    made = [directory for directory in (own.parent, own) if not directory.exists()]
    for directory in made:
        directory.mkdir(mode=0o755 if directory is own.parent else 0o700)
        give_to_owner(directory)
    fresh = own / FRESH
    if pinned_der is not None and keys_directory(own, pinned_der) == fresh:  # the last change was cut short
        _settle(own)
    try:
        shutil.rmtree(fresh, ignore_errors=True)
        fresh.mkdir(mode=0o700)
        give_to_owner(fresh)
        yield fresh
    except BaseException:
        if load(cluster.directory).version == cluster.version:  # else the change has happened
            shutil.rmtree(fresh, ignore_errors=True)
            for directory in reversed(made):
                with contextlib.suppress(OSError):
                    directory.rmdir()
        raise
    with contextlib.suppress(OSError):  # they are found where they are
        _settle(own)


def _settle(own: Path) -> None:
    """Put new keys where they belong.  A copy, the certificate last: at each moment all of them are in one place."""
    fresh = own / FRESH
    for name in PRIVATE:
        if (fresh / name).exists():
            keys.replace(own / name, (fresh / name).read_text("ascii"))
    sync_directory(own)
    shutil.rmtree(fresh, ignore_errors=True)


def commit(cluster: Cluster, **changes: Any) -> Cluster:
    """Replace cluster.toml in one step, and keep the old one beside it."""
    from qunfs.cluster.editing import edited  # tomlkit would slow the start of commands that only read

    path = cluster.directory / FILE_NAME
    changed = next_version(replace(cluster, **changes), cluster, *taken.others(cluster).values())
    if changed.version > VERSION_MAX:
        raise LocalError(f"{path}: no version can follow {VERSION_MAX}; increment it by one when you edit the file")
    mode, saved = path.stat().st_mode & 0o777, read(path)
    content = edited(saved, cluster, changed)
    keys.replace(path.with_name(f"{FILE_NAME}.old"), decoded(saved), mode)
    keys.replace(path, content, mode)
    sync_directory(cluster.directory)
    taken.remember(changed)
    return load(cluster.directory)
