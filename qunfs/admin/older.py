"""Who goes by an older cluster.toml than others, and who cannot reach a server because of that.

Replicas and mounts say which version they have.  Of clients on other machines only the replicas know something: who is
connected to some and not to others does not know the others' new keys, or cannot reach them for another reason.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from qunfs.protocol.model.quorum import mask_of, servers_of

if TYPE_CHECKING:
    from qunfs.cluster import Cluster
    from qunfs.host.mounts import MountRecord

Answers = Sequence[Mapping[str, Any] | None]
"""What each replica says about itself, None for those that say nothing."""


@dataclass(frozen=True, slots=True)
class Older:
    """Somebody who is to get the newest file; ``version`` is None when nobody knows which one it has."""

    who: str
    version: int | None
    text: str


def version_of(answer: Mapping[str, Any] | None) -> int | None:
    """The version of the file that a replica says it goes by."""
    version = None if answer is None else answer.get("file_version")
    return version if type(version) is int and version > 0 else None


def newest(loaded: "Cluster", answers: Answers) -> int:
    """The newest version that there is for certain: this machine's, or one that more replicas have than can lie."""
    found, tellers = loaded.version, 0
    told = [(version, server) for server, answer in enumerate(answers) if (version := version_of(answer)) is not None]
    for version, server in sorted(told, reverse=True):
        tellers |= 1 << server
        if loaded.quorums.exceeds_malevolent(tellers):
            return max(found, version)
    return found


def forked(loaded: "Cluster", answers: Answers) -> list[int]:
    """The replicas that go by another file than the one which has their version in this machine's history."""
    from qunfs.cluster.history import link_of

    known = {*loaded.history, link_of(loaded)}
    versions = {version for version, _ in known}
    return [
        server
        for server, answer in enumerate(answers)
        if answer is not None
        and (version := version_of(answer)) in versions
        and isinstance(told := answer.get("file_hash"), str)
        and (version, told) not in known
    ]


def older(loaded: "Cluster", answers: Answers, records: "Sequence[MountRecord]") -> list[Older]:
    """All of them."""
    latest = newest(loaded, answers)
    found = []
    if loaded.version < latest:
        found.append(Older("this machine", loaded.version, f"{loaded.directory} has version {loaded.version}"))
    forks = forked(loaded, answers)
    for server, answer in enumerate(answers):
        version = version_of(answer)
        if server in forks:
            text = f"replica {server} has another version {version}, a fork: first compare with qunfs client list"
            found.append(Older(f"replica {server}", version, text))
        elif version is not None and version < latest:
            found.append(Older(f"replica {server}", version, f"replica {server} uses version {version}"))
    names = {client.name for client in loaded.clients}
    for record in records:
        if record.file_version < latest and record.client in names:  # others were removed, and never go by it
            text = f"{record.mountpoint} uses version {record.file_version}"
            found.append(Older(record.mountpoint, record.file_version, text))
    for client, missed in cut_off(loaded, answers):
        which = f"replica{'s' if missed & missed - 1 else ''} {', '.join(map(str, servers_of(missed)))}"
        text = f"client {client} does not reach {which}, as if its cluster.toml were older"
        found.append(Older(f"client {client}", None, text))
    return found


def cut_off(loaded: "Cluster", answers: Answers) -> Iterator[tuple[str, int]]:
    """The clients that some replicas serve, more than can lie, and the bitmap of those that answer but not to them."""
    serving: dict[int, int] = {}
    for server, answer in enumerate(answers):
        told = None if answer is None else answer.get("clients")
        for client in told if isinstance(told, list | tuple) else ():
            if type(client) is int:
                serving[client] = serving.get(client, 0) | 1 << server
    answering = mask_of([server for server, answer in enumerate(answers) if answer is not None])
    for client in loaded.clients:
        served = serving.get(client.index, 0)
        if answering & ~served and loaded.quorums.exceeds_malevolent(served):
            yield client.name, answering & ~served
