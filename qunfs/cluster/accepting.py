"""Review and install a cluster.toml that was written on another machine.

``qunfs accept`` calls :func:`review`, shows the resulting lines to the operator, and then calls :func:`install`.  The
terms *card* and *server set* are explained in :mod:`qunfs.cluster.model`.
"""

import itertools
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from qunfs.base import lookups
from qunfs.base.formatting import counted
from qunfs.base.paths import absolute, sync_directory
from qunfs.cluster import bundling, cards, config_diff, fork_check, keys
from qunfs.cluster.config_updates import installing_cards
from qunfs.cluster.file import load, parse, read
from qunfs.cluster.history import follows, is_altered, link_of
from qunfs.cluster.key_files import holds_keys
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.cluster.public_keys import require_distinct
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

_REMEDY = "ask the sender for the right file"
_KEYS_SHOWN = 10


@dataclass(frozen=True)
class Review:
    """A checked file, the earlier versions that this machine has, and the lines to show to its operator."""

    content: bytes
    source: Path
    new: Cluster
    earlier: list[Cluster]
    lines: list[str]
    private: Mapping[str, bytes]
    """The other files of a bundle, by their paths in the directory."""


def review(directory: Path, content: bytes, source: Path, private: Mapping[str, bytes] = frozendict()) -> Review:
    """Check the bytes read from ``source`` against a cluster directory, without changing it.  Raises LocalError.

    If ``source`` is a bundle, ``content`` is its cluster.toml and ``private`` has its other files.
    """
    new = replace(parse(source, content), directory=absolute(directory))
    if is_altered(new):
        raise LocalError(f"{source}: was cut short, or edited without incrementing its version; {_REMEDY}")
    accepted_copy = new.directory / fork_check.TAKEN
    current = [parse(path, read(path)) for path in (new.directory / FILE_NAME, accepted_copy) if lookups.exists(path)]
    earlier = [*current, *fork_check.others(new).values()]
    for old in earlier:
        if reason := _conflict(old, new):
            raise LocalError(f"{source}: {reason}; {_REMEDY}")
    require_distinct(new, _REMEDY)
    _require_unused_cards(new, source)
    roles = _own_servers(new) | bundling.checked_roles(new, private, source)
    if not (current or roles or lookups.is_dir(new.client_directory(new.client().name))):
        raise LocalError(f"{source}: names no keys in {directory}; use the directory of qunfs card, or {_REMEDY}")
    # A file that was only copied into the directory has never been reviewed.
    if not lookups.exists(accepted_copy) and all(link_of(old) == link_of(new) for old in current):
        lines = ["this first file", *(f"  {setting}" for setting in config_diff.summary(new))]
    else:
        lines = []
        for version, changes in dict.fromkeys((old.version, _changes(old, new)) for old in current):
            lines.append(f"against version {version}, this file")
            lines += [f"  {change}" for change in changes or ["changes no setting"]]
    if current:
        lines += _stopped_servers(current[0], roles)
    lines += [*roles.values(), *new.times.warnings()]
    if keys_ignored := new.ignored_keys:  # The last line, next to the question.
        shown = ", ".join(keys_ignored[:_KEYS_SHOWN])
        lines.append(f"warning: a later release may obey {counted(len(keys_ignored), 'ignored key')}, such as {shown}")
    return Review(content, source, new, earlier, lines, private)


def _stopped_servers(old: Cluster, remaining_labels: Container[str]) -> list[str]:
    """Return a line for each server that this machine runs now, but cannot run with the new file."""
    return [
        f"server {server_set.label(server)} can no longer run with this machine's keys, and will be stopped"
        for server_set in old.sets()
        for server in range(server_set.n)
        if server_set.has_keys(server) and server_set.label(server) not in remaining_labels
    ]


def _changes(old: Cluster, new: Cluster) -> tuple[str, ...]:
    """Return every change.  After a resize, compare with its new servers, so that swapped keys stand out."""
    if old.resize is None or new.sets()[0].server_set != old.resize.new.number:
        return tuple(config_diff.changes(old, new))
    switched = replace(old.sets()[1], resize=None)
    return ("finishes the resize, so that only its new servers remain", *config_diff.changes(switched, new))


def _require_unused_cards(new: Cluster, source: Path) -> None:
    """Raise LocalError if a resize names keys that are installed for another server, as after a cancelled resize."""
    for one in new.sets()[1:]:
        for server, folder in itertools.product(one.servers, lookups.glob(new.directory, "servers/*")):
            if not one.has_keys(server.index) and holds_keys(folder, server.certificate_der):
                raise LocalError(
                    f"{source}: new server {server.index} has a card that was already used for server {folder.name}; "
                    "ask the sender to cancel the resize, and to begin it again with a new one from: qunfs card"
                )


def _conflict(old: Cluster, new: Cluster) -> str | None:
    """Return the reason why ``new`` cannot succeed ``old``, if there is one."""
    if new.identity != old.identity:
        return "belongs to another cluster"
    if new.version < old.version:
        return f"version {new.version} is older than this machine's version {old.version}"
    if not follows(new, old) or (new.version == old.version and link_of(new) != link_of(old)):
        return f"is a fork: its version {new.version} was not made from this machine's version {old.version}"
    quorums = {one.server_set: one.quorums for one in old.sets()}
    if new.genesis != old.genesis or any(quorums.get(one.server_set, one.quorums) != one.quorums for one in new.sets()):
        return "changes the root directory's genesis, or the quorums without a resize"
    if old.replicates_contents and new.key_fingerprint != old.key_fingerprint:
        return "turns off replicated contents or changes their key"
    return None


def _own_servers(cluster: Cluster) -> dict[str, str]:
    """Describe the servers whose private keys are here, by label.  Raises LocalError if a MAC key was swapped."""
    waiting = {card.certificate_der: card for card in cards.waiting(cluster.directory).values()}
    roles = {}
    for one in cluster.sets():
        for server in one.servers:
            label = one.label(server.index)
            card = waiting.get(server.certificate_der)
            if card is None:
                if not one.has_keys(server.index):
                    continue
                one.pair_keys(server.index)  # This raises if the MAC key differs.
            elif card.mac_public != server.mac_public:
                raise LocalError(f"server {label} has this machine's certificate, but another MAC key; {_REMEDY}")
            roles[label] = f"this machine has the keys of server {label} at {format_address(server.host, server.port)}"
    return roles


def install(reviewed: Review) -> Cluster:
    """Install the reviewed bytes and the waiting keys that they name.  After a failure, this can be repeated."""
    directory = reviewed.new.directory
    try:
        if reviewed.private:
            directory.mkdir(parents=True, exist_ok=True)
        with keys.lock_directory(directory):
            if review(directory, reviewed.content, reviewed.source, reviewed.private).lines != reviewed.lines:
                raise LocalError(f"nothing installed: {directory} changed during the review; run this again")
            bundling.install(directory, reviewed.private)
            with installing_cards(reviewed.new):
                write(reviewed)
            return load(directory)
    except OSError as error:
        where = error.filename or directory
        raise LocalError(f"{where}: {error.strerror}; correct that, and run this again") from error


def write(reviewed: Review) -> None:
    """Replace cluster.toml, and keep the present one as ``.old``.  The caller holds the lock.  Raises OSError."""
    path = reviewed.new.directory / FILE_NAME
    mode = path.stat().st_mode & 0o777 if lookups.exists(path) else 0o644
    if lookups.exists(path) and (saved := read(path)) != reviewed.content:
        keys.replace(path.with_name(f"{FILE_NAME}.old"), saved, mode)
    keys.replace(path, reviewed.content, mode)
    sync_directory(path.parent)
