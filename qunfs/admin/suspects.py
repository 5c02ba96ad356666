"""This module gathers the evidence that mounts and replicas have against replicas.

Mounts of this machine are believed.  A replica may lie about others, so what it tells is proof only if more replicas
tell it than can lie.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from qunfs.admin.cluster_status import ClusterStatus
from qunfs.base.words import named
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.evidence import Finding, Ground, is_vouched_for, text_of

Suspect = dict[str, Any]
_UNLESS: Final = "; unless who tells it lies"
_LATEST_NS: Final = 1 << 62
_GROUNDS: Final = {ground.value: ground for ground in (Ground.WRONG_DATA, Ground.MALFORMED)}
"""A replica can see these things of another."""


def as_suspect(finding: Finding) -> Suspect:
    """Return a finding as mounts publish it, with times in seconds since the epoch."""
    return {
        "server": finding.server,
        "evidence": finding.ground.value,
        "proof": finding.proof,
        "count": finding.times,
        "first": finding.first_ns / 1e9,
        "last": finding.last_ns / 1e9,
        "text": finding.text,
    }


def of_blocks(finding: Finding) -> Finding:
    """Reword a finding against a block server, so that nobody takes it for one against the replica beside it."""
    return finding._replace(text=f"its block server: {finding.text}")


def hearsay(told: Sequence[Suspect], teller: str) -> list[Suspect]:
    """Return what a client has published, but not as proof, since that client may be malevolent itself."""
    return [{**one, "proof": False, "text": one["text"] + _UNLESS, "told_by": teller} for one in told]


def suspects(status: ClusterStatus, records: Sequence[MountRecord], others: Sequence[Suspect] = ()) -> list[Suspect]:
    """Return what mounts and replicas hold against replicas, each with its teller.

    The list is sorted by replica, with proof first.
    """
    told = [{**suspect, "told_by": record.mountpoint} for record in records for suspect in record.suspects]
    told += [*_told_by_replicas(status), *others]
    return sorted(told, key=lambda suspect: (suspect["server"], not suspect["proof"]))


def _told_by_replicas(status: ClusterStatus) -> Iterator[Suspect]:
    stories: dict[tuple[int, Ground], dict[int, tuple[int, int, int]]] = {}
    for teller, one in status.replicas.items():
        for server, name, times, first, last in one.suspects:
            if name in _GROUNDS and 0 <= server < status.cluster.n and times > 0 and 0 <= first <= last < _LATEST_NS:
                stories.setdefault((server, _GROUNDS[name]), {})[teller] = (times, first, last)
    for (server, ground), by_teller in stories.items():
        proof = is_vouched_for(status.cluster.quorums, server, by_teller)
        counts, firsts, lasts = zip(*by_teller.values(), strict=True)
        text = text_of(ground, max(counts), (), "") + ("" if proof else _UNLESS)
        finding = Finding(server, ground, proof, max(counts), min(firsts), max(lasts), text)
        yield {**as_suspect(finding), "told_by": named("replica", sorted(by_teller))}
