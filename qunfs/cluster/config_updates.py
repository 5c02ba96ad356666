"""Change a cluster's members, keys and settings by writing the next version of cluster.toml.

Replacing cluster.toml is the commit point.  New keys are first written to a staging directory, and replace the old keys
after the commit.  If that step is interrupted, :func:`keys_directory` finds them in the staging directory.  A crash
therefore leaves either the old or the new configuration.  Running processes keep the old one until they reload the
file.

A function that cannot make its change raises LocalError, and has then changed nothing.
"""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.paths import give_to_owner, sync_directory
from qunfs.base.trees import remove_tree
from qunfs.cluster import cards, fork_check, keys
from qunfs.cluster.cluster_creation import check_cards, check_name, checked_address, common_name
from qunfs.cluster.file import INDEX_MAX, VERSION_MAX, load, read, text_of
from qunfs.cluster.history import next_version
from qunfs.cluster.key_files import FRESH, fingerprint_of, keys_directory, read_key
from qunfs.cluster.keys import PRIVATE, new_certificate, new_mac_key
from qunfs.cluster.lenient_toml import decoded
from qunfs.cluster.model import CLIENTS_MAX, CONTENTS_KEY, FILE_NAME, Client, Cluster, Server, is_upkeep_client
from qunfs.cluster.reload_check import require_same_key
from qunfs.cluster.replication_setup import any_key, give_key, require_no_groups, with_block_ports, with_contents
from qunfs.cluster.snapshots import DropOrder, ScheduleRule
from qunfs.cluster.times import time_text
from qunfs.net.host_port import canonical, format_address
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocol_numbers import PROTOCOL


def enable_contents(directory: Path | str, key_file: Path | None = None) -> Cluster:
    """Turn on replicated contents, with the key in ``key_file`` or a new one, and return the cluster.

    A cluster that already replicates contents is returned unchanged.
    """
    key = None if key_file is None else read_key(key_file, may_be_pipe=True)
    with _changing(directory) as cluster:
        if not cluster.replicates_contents:
            require_no_groups(cluster.quorums)
            new = with_contents(cluster, key)
            return commit(cluster, servers=new.servers, key_fingerprint=new.key_fingerprint)
        if key is not None and fingerprint_of(key) != cluster.key_fingerprint:
            raise LocalError(
                f"{cluster.directory} already has a different contents key; make a cluster with local contents first"
            )
        return cluster


def raise_protocol(directory: Path | str) -> Cluster:
    """Raise the protocol number in cluster.toml to this release's newest, if it is lower, and return the cluster."""
    with _changing(directory) as cluster:
        if cluster.protocol == PROTOCOL:
            return cluster
        return commit(cluster, protocol=PROTOCOL)


def set_client(directory: Path | str, name: str, **changes: Any) -> Cluster:
    """Change fields of a client, which keeps its index and keys, and return the changed cluster."""
    with _changing(directory) as cluster:
        new = changed_client(cluster, name, **changes)
        return commit(cluster, clients=tuple(new if one.index == new.index else one for one in cluster.clients))


def changed_client(cluster: Cluster, name: str, **changes: Any) -> Client:
    """Return a client with these fields changed, or raise LocalError if :func:`set_client` would refuse that."""
    old = cluster.client(name)
    new = replace(old, **changes)
    if "quota_bytes" in changes and not cluster.replicates_contents and not old.volume:
        raise LocalError("quotas are for replicated contents; turn those on with: qunfs contents enable")
    if "volume" in changes and old.volume in (0, new.volume):
        raise LocalError(f"client {name} already exists, and {'has this' if old.volume else 'has no'} volume")
    if not all(new.allowed_ids):
        raise LocalError(f"client {name} could act for nobody: allow other --uids and --gids than 0, or --squash none")
    if list(filter(is_upkeep_client, cluster.clients)) == [old] and not is_upkeep_client(new):
        raise LocalError(f"{name} is the only admin client: add another one first, with: qunfs client add")
    return new


def set_quota(directory: Path | str, name: str, quota_bytes: int | None) -> Cluster:
    """Set a client's storage quota (None for unlimited), and return the changed cluster."""
    return set_client(directory, name, quota_bytes=quota_bytes)


def set_schedule(
    directory: Path | str, schedule: tuple[ScheduleRule, ...] | None, keep_max_s: float | None = None
) -> Cluster:
    """Set the snapshot schedule (None keeps the current one), and return the changed cluster.

    Unless ``keep_max_s`` is given, ``keep_max`` is raised to the longest retention time in the schedule.
    """
    with _changing(directory) as cluster:
        snapshots = cluster.snapshots
        if schedule is not None:
            snapshots = replace(snapshots, schedule=schedule)
        longest_s = max((rule.keep_s for rule in snapshots.schedule), default=0.0)
        if keep_max_s is not None and keep_max_s < longest_s:
            raise LocalError(
                f"the schedule keeps snapshots for {time_text(longest_s)}: give a --keep-max of at least that"
            )
        times = replace(cluster.times, keep_max_s=keep_max_s or max(longest_s, cluster.times.keep_max_s))
        return commit(cluster, snapshots=snapshots, times=times)


def drop_snapshots(directory: Path | str, time_s: int, clocks_ns: tuple[int, ...] = ()) -> Cluster:
    """Order the block servers to drop the snapshots taken since ``time_s``, and return the changed cluster.

    If the block servers' clock readings ``clocks_ns`` are given, drop the snapshots taken before ``time_s`` instead.
    """
    with _changing(directory) as cluster:
        version = next_version(cluster, cluster, *fork_check.others(cluster).values()).version
        return commit(cluster, snapshots=cluster.snapshots.with_drop(DropOrder(version, time_s, clocks_ns)))


def accept_loss(directory: Path | str) -> Cluster:
    """Accept that all replicas have lost their data under an earlier cluster.toml, and return the changed cluster."""
    with _changing(directory) as cluster:
        version = next_version(cluster, cluster, *fork_check.others(cluster).values()).version
        return commit(cluster, loss_accepted_in=max(version, cluster.loss_accepted_in + 1))


def allow_loading_objects(directory: Path | str, is_allowed: bool) -> Cluster:
    """Set whether ``qunfs load`` may store objects of user-defined types, and return the cluster."""
    with _changing(directory) as cluster:
        if cluster.loads_objects == is_allowed:
            return cluster
        return commit(cluster, loads_objects=is_allowed)


def add_client(directory: Path | str, name: str, **allowed: Any) -> Cluster:
    """Add a client with new keys, and return the changed cluster.

    ``allowed`` overrides the default rights, squash, uids and gids.  Raises LocalError, and then nothing has changed.
    """
    check_name(name)
    with _changing(directory) as cluster:
        index = _new_index(cluster, name)
        with _new_keys(cluster, cluster.directory / "clients" / name) as fresh:
            certificate_der = new_certificate(fresh, common_name(cluster.identity, Peer("client", index)))
            if cluster.replicates_contents:
                give_key(fresh.parent, any_key(cluster))
            return commit(cluster, clients=(*cluster.clients, Client(index, name, certificate_der, **allowed)))


def check_new_client(directory: Path | str, name: str) -> Cluster:
    """Return the unchanged cluster, or raise LocalError if :func:`add_client` would refuse this name."""
    check_name(name)
    with _changing(directory) as cluster:
        _new_index(cluster, name)
        return cluster


def _new_index(cluster: Cluster, name: str) -> int:
    if any(client.name == name for client in cluster.clients):
        raise LocalError(
            f"client {name} already exists; choose another name, or give it new keys with: qunfs client rotate"
        )
    if len(cluster.clients) == CLIENTS_MAX:
        raise LocalError(f"a cluster has {CLIENTS_MAX} clients at most; remove one first")
    index = max(one.highest_index for one in (cluster, *fork_check.others(cluster).values())) + 1
    if index > INDEX_MAX:
        raise LocalError(f"no index follows {INDEX_MAX}: lower that index, or retired_index, in {FILE_NAME}")
    return index


def remove_client(directory: Path | str, name: str) -> Cluster:
    """Remove a client and delete its keys, but not its file contents.  Return the changed cluster."""
    with _changing(directory) as cluster:
        removed = cluster.client(name)
        own = cluster.client_directory(name)
        left = tuple(client for client in cluster.clients if client is not removed)
        if not left:
            raise LocalError(f"{name} is the only client: add another one first, with: qunfs client add")
        changed = commit(cluster, clients=left)
        # The removed client's keys are useless now, so failing to delete them is harmless.
        with contextlib.suppress(OSError, LocalError):
            remove_tree(own / FRESH, ignore_errors=True)
            for file in PRIVATE:
                (own / file).unlink(missing_ok=True)
            # Delete the contents key only if another client here has a copy.
            if changed.replicates_contents and any_key(changed):
                (own / CONTENTS_KEY).unlink(missing_ok=True)
            own.rmdir()
        return changed


def rotate_client(directory: Path | str, name: str) -> Cluster:
    """Give a client new keys, and return the changed cluster."""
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
    """Give a server new keys, and a new address if one is given.  Return the changed cluster.

    With ``anew``, the server also counts as replaced, so its old data is no longer used.  If ``address`` is a card,
    the server gets the card's keys.
    """
    with _changing(directory) as cluster:
        own = cluster.server_directory(server)
        old = cluster.servers[server]
        host, port = checked_address(address) if address else (old.host, old.port)
        taken = {canonical(one) for other in cluster.servers if other is not old for one in other.addresses}
        if address and canonical(address) in taken:
            raise LocalError(
                f"another server has the address {format_address(host, port)}; give server {server} one of its own"
            )
        has_moved = canonical((host, port)) != canonical((old.host, old.port))
        block_port = 0 if has_moved else old.block_port  # with_block_ports() replaces a 0.
        replacement = os.urandom(8) if anew else old.replacement

        def servers_with(certificate_der: bytes, mac_public: bytes) -> tuple[Server, ...]:
            new = Server(server, host, port, certificate_der, mac_public, block_port, replacement)
            servers = tuple(new if other is old else other for other in cluster.servers)
            return with_block_ports(servers) if cluster.replicates_contents else servers

        if isinstance(address, cards.Card):
            changed = replace(cluster, servers=servers_with(address.certificate_der, address.mac_public))
            check_cards(changed, [old])
            with installing_cards(changed):
                return commit(cluster, servers=changed.servers)
        if address is None and old.has_card and not cluster.has_keys(server):
            where = quoted(format_address(host, port))
            raise LocalError(
                f"server {server} makes its own keys; run there: qunfs card REMOTE_DIR {where} >FILE, and give "
                f"--address FILE; or, to make its keys here, give --address {where}"
            )
        with _new_keys(cluster, own, old.certificate_der) as fresh:
            certificate_der = new_certificate(fresh, common_name(cluster.identity, Peer("server", server)))
            return commit(cluster, servers=servers_with(certificate_der, new_mac_key(fresh)))


def overrule(directory: Path | str) -> Cluster:
    """Commit cluster.toml as the successor of all versions that this machine has accepted, even if it is a fork.

    The newest of those versions is kept as ``cluster.toml.overruled``.  Its quorums or genesis (the root directory's
    initial attributes) may differ, so that a mistaken edit can be undone.  Return the changed cluster.
    """
    with locked(directory) as cluster:
        for old in list(fork_check.others(cluster).values())[:1]:
            require_same_key(cluster, old)
            is_behind = cluster.sets()[-1].server_set < old.sets()[-1].server_set or cluster.server_set < old.server_set
            revives_resize = cluster.resize is not None and old.resize is None and old.version > cluster.version
            if is_behind or revives_resize:
                raise LocalError("nothing changed: this file is from before a step of a resize, which it would undo")
            path = cluster.directory / FILE_NAME
            keys.replace(path.with_name(f"{FILE_NAME}.overruled"), text_of(old), path.stat().st_mode & 0o777)
        return commit(cluster)


@contextlib.contextmanager
def _changing(directory: Path | str) -> Iterator[Cluster]:
    """Lock the cluster like :func:`locked`, but refuse an outdated or forked file, or a resize in progress."""
    with locked(directory) as cluster:
        cluster = fork_check.checked(cluster)
        if cluster.resize is not None:
            raise LocalError(
                "nothing changed: a resize is under way; finish it with qunfs resize DIR, or give --cancel"
            )
        yield cluster


@contextlib.contextmanager
def locked(directory: Path | str) -> Iterator[Cluster]:
    """Lock a cluster directory against other changes, and yield its cluster.  Converts OSError to LocalError."""
    cluster = load(directory)
    try:
        with keys.lock_directory(cluster.directory):
            yield load(directory)  # The previous holder of the lock may have changed the file.
    except OSError as error:
        where = error.filename or cluster.directory
        remedy = "run this as its owner" if isinstance(error, PermissionError) else "free space or repair it"
        raise LocalError(f"nothing changed: cannot write {where} ({error.strerror}); {remedy}") from error


@contextlib.contextmanager
def _new_keys(cluster: Cluster, own: Path, pinned_der: bytes | None = None) -> Iterator[Path]:
    """Yield an empty staging directory for new keys, and install them once the ``with`` block has run ``commit``.

    ``own`` is the server's or client's directory, and ``pinned_der`` is its current certificate, if it has one.
    """
    created = [directory for directory in (own.parent, own) if not lookups.exists(directory)]
    for directory in created:
        directory.mkdir(mode=0o755 if directory is own.parent else 0o700)
        give_to_owner(directory)
    fresh = own / FRESH
    if pinned_der is not None and keys_directory(own, pinned_der) == fresh:  # Finish an interrupted key change first.
        _install_staged_keys(own)
    try:
        remove_tree(fresh, ignore_errors=True)
        fresh.mkdir(mode=0o700)
        give_to_owner(fresh)
        yield fresh
    except BaseException:
        if load(cluster.directory).version == cluster.version:  # Clean up only if cluster.toml was not replaced.
            remove_tree(fresh, ignore_errors=True)
            for directory in reversed(created):
                with contextlib.suppress(OSError):
                    directory.rmdir()
        raise
    with contextlib.suppress(OSError):  # If this fails, keys_directory() finds the keys in the staging directory.
        _install_staged_keys(own)


@contextlib.contextmanager
def installing_cards(new: Cluster) -> Iterator[None]:
    """Stage the waiting keys that ``new`` names, and install them once the ``with`` block has written cluster.toml."""
    waiting = {card.certificate_der: folder for folder, card in cards.waiting(new.directory).items()}
    staged: dict[Path, Path] = {}  # The folder of its card, by a server's directory.
    for server_set in new.sets():
        for server in server_set.servers:
            if folder := waiting.get(server.certificate_der):
                staged[_stage_card(server_set, server.index, folder)] = folder
    yield
    with contextlib.suppress(OSError):  # If this fails, keys_directory() finds the keys in the staging directory.
        for own, folder in staged.items():
            _install_staged_keys(own)
            cards.discard(folder)


def _stage_card(new: Cluster, server: int, folder: Path) -> Path:
    """Copy a card's waiting keys to a server's staging directory, and return the server's directory."""
    own = new.server_directory(server)
    for old in load(new.directory).sets() if lookups.exists(new.directory / FILE_NAME) else ():
        if old.server_set == new.server_set and keys_directory(own, old.servers[server].certificate_der) != own:
            _install_staged_keys(own)  # Finish an interrupted key change first.
    remove_tree(own / FRESH, ignore_errors=True)
    for directory, mode in ((own.parent, 0o755), (own, 0o700), (own / FRESH, 0o700)):
        keys.ensure_directory(directory, mode)
    for name in PRIVATE:
        keys.write_new(own / FRESH / name, read(folder / name))
    sync_directory(own / FRESH)
    return own


def _install_staged_keys(own: Path) -> None:
    """Install the staged keys.  They are copied, certificate last, so that one directory always has a full set."""
    fresh = own / FRESH
    for name in PRIVATE:
        if lookups.exists(fresh / name):
            keys.replace(own / name, (fresh / name).read_text("ascii"))
    sync_directory(own)
    remove_tree(fresh, ignore_errors=True)


def commit(cluster: Cluster, **changes: Any) -> Cluster:
    """Atomically write the next version of cluster.toml, keep the previous one as ``.old``, and return the cluster."""
    from qunfs.cluster.toml_editing import edited  # tomlkit would slow the start of read-only commands.

    path = cluster.directory / FILE_NAME
    changed = next_version(replace(cluster, **changes), cluster, *fork_check.others(cluster).values())
    if changed.version > VERSION_MAX:
        raise LocalError(f"{path}: no version can follow {VERSION_MAX}; increment it by one when you edit the file")
    mode = path.stat().st_mode & 0o777
    saved = read(path)
    content = edited(saved, cluster, changed)
    keys.replace(path.with_name(f"{FILE_NAME}.old"), decoded(saved), mode)
    keys.replace(path, content, mode)
    sync_directory(cluster.directory)
    fork_check.remember(changed)
    return load(cluster.directory)
