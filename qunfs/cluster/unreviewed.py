"""Install a proposed cluster.toml without review, if this machine's operator has trusted its sender in advance.

``DIR/unreviewed.toml`` pins one admin client's certificate, and names the kinds of change that it may make.  The file
never leaves its machine.  A proposal is compared as a whole with the file in use, whatever versions lie between, and a
single difference of another kind makes it wait for ``qunfs accept``.
"""

import json
import logging
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.paths import read_small, sync_directory
from qunfs.cluster import accepting, keys
from qunfs.cluster.file import parse, read, text_of
from qunfs.cluster.history import link_of
from qunfs.cluster.lenient_toml import parsed
from qunfs.cluster.model import FILE_NAME, Client, Cluster, is_upkeep_client
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)

TRUST_FILE: Final = "unreviewed.toml"
KINDS: Final = {
    "quota": "change clients' quotas",
    "schedule": "change or end the schedule of snapshots",
    "revoke": "lock clients out",
    "grant": "let in clients that act as any user but root, and that stay when the key is removed",
}
"""The kinds of change that can be trusted, and what each lets a key do."""
REVIEW: Final = "review"
"""The kind of all other changes."""

SETTINGS: Final = {
    **dict.fromkeys([("", "version"), ("", "history"), ("", "retired_index")], "counter"),
    ("snapshots", "schedule"): "schedule",
    ("client", "quota_bytes"): "quota",
    **dict.fromkeys([("client", key) for key in ("rights", "squash", "uids", "gids")], "rights"),
    **dict.fromkeys([("client", key) for key in ("index", "name", "certificate", "volume")], "set once"),
}
"""The rules for the only settings that may differ without review, by table and key."""

STEP_MAX: Final = 16
"""How far one proposal may raise the version and the highest client index, so that a key cannot use them up."""
BYTES_MAX: Final = 1 << 20
"""Size of the largest file that needs no review.  Larger ones still travel, so a key cannot prevent its own removal."""


@dataclass(frozen=True)
class Trust:
    """The contents of ``unreviewed.toml``."""

    certificate_sha256: str
    kinds: frozenset[str]

    def holder(self, cluster: Cluster) -> Client | None:
        """Return the admin client with the pinned certificate, or None if it was removed, rotated or demoted."""
        admins = filter(is_upkeep_client, cluster.clients)
        return next((one for one in admins if one.certificate_sha256 == self.certificate_sha256), None)


def trust_in(directory: Path) -> Trust | None:
    """Return what the operator of a directory trusts, if anything.  Raises LocalError for a damaged file."""
    path = directory / TRUST_FILE
    if not lookups.exists(path):
        return None
    try:
        match parsed(read_small(path)):
            case {"format": 1, "certificate_sha256": str(pin), "kinds": list(kinds), **others} if not others:
                return Trust(pin, frozenset(kind for kind in KINDS if kind in kinds))
        raise ValueError("not in format 1")
    except (OSError, ValueError) as error:
        remedy = f"remove it with: qunfs accept {quoted(directory)} --always none"
        raise LocalError(f"{path}: {error}, so every change waits for review; {remedy}") from error


def set_trust(directory: Path, client: Client | None, kinds: Collection[str] = ()) -> None:
    """Trust a client's present key, in place of any other.  None withdraws all trust.  Raises LocalError."""
    path = directory / TRUST_FILE
    try:
        with keys.lock_directory(directory):
            if client is None:
                path.unlink(missing_ok=True)
            else:
                pin = f'certificate_sha256 = "{client.certificate_sha256}"  # {client.name}'
                keys.replace(path, f"format = 1\n{pin}\nkinds = {json.dumps(sorted(kinds))}\n", 0o644)
            sync_directory(directory)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; run this as the owner of {directory}") from error


def install_if_trusted(in_use: Cluster, certificate_der: bytes, content: bytes) -> bool:
    """Make ``content`` the directory's cluster.toml, if its sender is trusted with all that it changes.

    Return False if it has to wait for review.  A replica calls this, so it never waits for the directory's lock, but
    raises BlockingIOError.
    """
    directory = in_use.directory
    path = directory / FILE_NAME
    try:
        trust = trust_in(directory)
        if trust is None or (holder := trust.holder(in_use)) is None or holder.certificate_der != certificate_der:
            return False
        if len(content) > BYTES_MAX or not kinds_of(in_use, parse(path, content)) <= trust.kinds:
            return False
        reviewed = accepting.review(directory, content, path)
        with keys.lock_directory(directory, waits=False):
            saved = read(path)
            # The operator may just have withdrawn the trust, or put a file here that the replica does not use yet.
            if trust_in(directory) != trust or saved not in (in_use.content, content):
                return False
            if saved != content:
                accepting.write(reviewed)
    except BlockingIOError:
        raise
    except Exception as error:  # Whatever the bytes do to a parser, they must not stop the replica.
        log.warning("a proposed %s waits for review: %s", FILE_NAME, error)
        return False
    return True


def kinds_of(old: Cluster, new: Cluster) -> set[str]:
    """Return the kinds of change that lead from one file to another.  They include ``REVIEW`` unless all are KINDS."""
    if old.resize is not None or not _continues_history(old, new) or not _continues_indexes(old, new):
        return {REVIEW}
    was = {client.index: client for client in old.clients}
    now = {client.index: client for client in new.clients}
    kinds = {"grant"} if new.highest_index > old.highest_index else set()
    # The text shows keys that only a later release may interpret.  The canonical text shows what this one has read.
    for old_text, new_text in ((old.content, new.content), (text_of(old).encode(), text_of(new).encode())):
        for table, key, index, _ in set(_settings(old, old_text)) ^ set(_settings(new, new_text)):
            rule = SETTINGS.get((table, key), REVIEW)
            kinds |= _client_kinds(rule, was.get(index), now.get(index)) if table == "client" else {rule}
    return kinds - {"counter"}


def _settings(cluster: Cluster, text: bytes) -> Iterator[tuple[str, str, int, str]]:
    """Yield each setting's table, key, client index (or 0) and value.  Tables without rules count as one value."""
    top = parsed(text)
    tables = [("", 0, top)]
    if isinstance(top.get("snapshots"), dict):
        tables.append(("snapshots", 0, top.pop("snapshots")))
    entries = zip(cluster.clients, top.pop("client", ()), strict=False)  # If it is spelled otherwise, it stays in top.
    tables += [("client", client.index, fields) for client, fields in entries]
    for table, index, fields in tables:
        for key, value in fields.items():
            yield table, key, index, repr(value)


def _client_kinds(rule: str, was: Client | None, now: Client | None) -> set[str]:
    """Return the kinds of change that it takes to change one of a client's settings."""
    if any(_may_be_root(client) for client in (was, now) if client):
        return {REVIEW}
    if now is None:
        return {"revoke"}
    if was is None:
        return {REVIEW if rule == REVIEW else "grant"}
    if rule == "rights":
        return {kind for kind, more, less in (("grant", now, was), ("revoke", was, now)) if more.exceeds(less)}
    return {rule if rule in KINDS else REVIEW}


def _may_be_root(client: Client) -> bool:
    """Return whether a client may use uid 0 outside a volume.  Even without gid 0, that passes permission checks."""
    return client.squash == "none" and client.uids[0] == 0 and not client.volume


def _continues_history(old: Cluster, new: Cluster) -> bool:
    """Return whether the version rises a little, and the history only gains one hash for each new version."""
    added = [version for version, _ in set(new.history) - {*old.history, link_of(old)}]
    return (
        0 < new.version - old.version <= STEP_MAX
        and set(old.history) <= set(new.history)
        and sorted(added) == [version for version in range(old.version + 1, new.version + 1) if version in added]
    )


def _continues_indexes(old: Cluster, new: Cluster) -> bool:
    """Return whether no index is or can be reused, and clients keep their order, which selects the default client."""
    highest = old.highest_index
    indexes = dict.fromkeys(client.index for client in new.clients)
    kept = [client.index for client in old.clients if client.index in indexes]
    added = [index for index in indexes if index > highest]
    return 0 <= new.highest_index - highest <= STEP_MAX and list(indexes) == kept + added
