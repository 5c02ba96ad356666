"""How versions of cluster.toml are chained.

A file lists the hashes of all versions that it was made from, so that a machine may skip some.  A command lists the
version that it writes as well: whoever edits that file and increments its version has named the predecessor thereby.

A hash is of who takes part, what they may do, the protocol, and the times that are not the defaults; not of the text.
It guards against mistakes, and is no signature.
"""

import hashlib
import json
from dataclasses import replace
from typing import Any

from qunfs.cluster.model import Cluster, Link
from qunfs.protocol.model.protocols import FIRST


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
