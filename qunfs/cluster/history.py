"""How versions of cluster.toml are chained, and what differs between two.

A file lists the hashes of all versions that it was made from, so that a machine may skip some.  A command lists the
version that it writes as well: whoever edits that file and increments its version has named the predecessor thereby.

A hash is of who takes part, what they may do, the protocol, and the times that are not the defaults; not of the text.
It guards against mistakes, and is no signature.
"""

import hashlib
import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from qunfs.cluster.model import Client, Cluster, Link
from qunfs.cluster.times import TIME_KEYS
from qunfs.protocol.model.protocols import FIRST

_DIFFERENCES_MAX: Final = 8
"""That one line names."""


def link_of(cluster: Cluster) -> Link:
    """What later versions name this one by.  Files hold these hashes, so what goes into them must never change."""
    cluster, *new = cluster.sets()
    servers = [
        [one.certificate_der.hex(), (one.mac_public + one.replacement).hex()]
        for some in (cluster, *new)
        for one in some.servers
    ]
    clients = [
        [one.index, one.name, one.certificate_der.hex(), one.rights, one.squash, one.uids, one.gids, one.quota_bytes]
        for one in sorted(cluster.clients, key=lambda client: client.index)
    ]
    times = [changed for changed in (cluster.times.changed(), cluster.snapshots.changed()) if changed]
    later: list[Any] = [cluster.protocol] if cluster.protocol > FIRST else []
    if cluster.resize is not None or cluster.server_set > 1:
        later += [[[one.server_set, one.b, one.t] for one in (cluster, *new)]]
        later += [[key.index, key.certificate_der.hex()] for key in (cluster.resize.keys if cluster.resize else ())]
    text = json.dumps(
        [cluster.identity.hex(), (cluster.key_fingerprint or b"").hex(), servers, clients, *times, *later]
    )
    return cluster.version, hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def next_version(members: Cluster, *predecessors: Cluster) -> Cluster:
    """A cluster as a version that follows all of these."""
    links = sorted({link for one in predecessors for link in (*one.history, link_of(one))})
    protocol = max(one.protocol for one in (members, *predecessors))  # rows of the later one may exist
    new = replace(members, version=links[-1][0] + 1, retired_index=0, protocol=protocol)
    if (highest := max(one.highest_index for one in predecessors)) > new.highest_index:
        new = replace(new, retired_index=highest)
    return replace(new, history=(*links, link_of(new)))


def is_altered(cluster: Cluster) -> bool:
    """Whether a file is not what its own history says of its version: edited without a new one, or half copied."""
    return (
        bool(cluster.history) and cluster.history[-1][0] >= cluster.version and link_of(cluster) != cluster.history[-1]
    )


def follows(new: Cluster, old: Cluster) -> bool:
    """Whether a file is the old one or was made from it, as far as the two can tell."""
    link = link_of(old)
    if new.version < old.version or new.protocol < old.protocol:
        return False
    if new.version == old.version:  # the first release knew no versions: its files are edited and stay version 1
        return link_of(new) == link or old.version == 1
    # A version that was made by hand, or before files had a history, is named nowhere once it is edited by hand again.
    # Such a successor is believed if the histories agree up to there.
    return link in new.history or tuple(one for one in new.history if one[0] <= old.version) == old.history


def differences(old: Cluster, new: Cluster) -> str:
    """What the new file does to members that the old one does not; empty for nothing."""
    found = list(_differences(old.sets()[0], new.sets()[0]))
    more = len(found) - _DIFFERENCES_MAX
    return ", ".join(found[:_DIFFERENCES_MAX]) + (f", and {more} more" if more > 0 else "")


def _differences(old: Cluster, new: Cluster) -> Iterator[str]:
    before, now = ({client.name: client for client in one.clients} for one in (old, new))
    yield from (f"lets in client {name}" for name in now if name not in before)
    yield from (f"lacks client {name}" for name in before if name not in now)
    for name, client in now.items():
        yield from _of_client(before.get(name, client), client)
    if old.server_set != new.server_set:
        yield f"has other servers, with b={new.b} and t={new.t}"
    elif old.resize != new.resize:
        yield "has no resize under way" if new.resize is None else "begins a resize"
    for one, other in zip(old.servers, new.servers if old.server_set == new.server_set else (), strict=False):
        if one.replacement != other.replacement:
            yield f"has another server {one.index}"
        elif (one.certificate_der, one.mac_public) != (other.certificate_der, other.mac_public):
            yield f"has other keys for server {one.index}"
    if old.protocol != new.protocol:
        yield f"has protocol {new.protocol} instead of {old.protocol}"
    if old.n != new.n:
        yield f"has {new.n} servers instead of {old.n}"
    if old.key_fingerprint != new.key_fingerprint:
        yield "has replicated contents under a new key" if new.replicates_contents else "has no replicated contents"
    for key in TIME_KEYS:
        if old.times.text_of(key) != new.times.text_of(key):
            yield f"has {key} {new.times.text_of(key)} instead of {old.times.text_of(key)}"
    if old.snapshots.schedule != new.snapshots.schedule:
        yield "has another schedule of snapshots"
    if old.snapshots.drops != new.snapshots.drops:
        yield "drops other snapshots"


def _of_client(old: Client, new: Client) -> Iterator[str]:
    if old.certificate_der != new.certificate_der:
        yield f"has other keys for client {new.name}"
    for field in ("index", "rights", "squash", "uids", "gids", "quota_bytes"):
        was, now = getattr(old, field), getattr(new, field)
        if was != now:
            yield f"gives client {new.name} {field} {_shown(now)} instead of {_shown(was)}"


def _shown(value: Any) -> str:
    return "-".join(map(str, value)) if isinstance(value, tuple) else str(value).lower()
