"""This module tells how far a resize is, and what it waits for."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from typing import Any

from qunfs.admin.asking_as_server import silent_block_servers, status_as
from qunfs.admin.causes import CLOSED, SEALED
from qunfs.admin.cluster_status import ClusterStatus
from qunfs.base.words import counted, named
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of


class Stage(StrEnum):
    """A client sees these stages of a resize."""

    COPYING = "copying"
    SEALED = "sealed"
    SWITCHED = "switched"
    """The new servers are open, and this machine lacks the file that has them alone."""


def level_of(cluster: Cluster) -> str:
    """Return a fault level as people read it."""
    return f"b={cluster.b}, t={cluster.t} ({counted(cluster.n, 'server')})"


def has_switched(cluster: Cluster, client: str | None = None) -> bool:
    """Return whether the new servers of a resize admit a client of this machine."""
    with suppress(LocalError):
        return cluster.resize is not None and _is_open(_new_status(cluster, client))
    return False


def is_closed(cluster: Cluster) -> bool:
    """Return whether every new server of a resize tells a client of this machine that it is not open yet."""
    with suppress(LocalError):
        new = _new_status(cluster, None)
        return not new.replicas and all(new.cause(server) == CLOSED for server in new.silent())
    return False


def in_use(cluster: Cluster, client: str | None) -> Cluster:
    """Return the cluster with the servers that clients use, even if this machine lacks the last file of a resize."""
    return cluster.sets()[-1] if has_switched(cluster, client) else cluster


def _new_status(cluster: Cluster, client: str | None) -> ClusterStatus:
    new = cluster.sets()[-1]
    return status_as(new, new.client_tls(client), range(new.n))


def _is_open(new: ClusterStatus) -> bool:
    return new.cluster.quorums.exceeds_malevolent(mask_of(list(new.replicas)))


class ResizeStatus:
    """This is what a client finds when it calls both sets of servers."""

    def __init__(self, status: ClusterStatus, client: str | None) -> None:
        """``status`` is that of the servers in use."""
        self._old, self._new = status.cluster.sets()
        new = _new_status(status.cluster, client)
        self.absent = [server for server in new.silent() if new.cause(server) != CLOSED]
        """These new servers do not run, or cannot be reached."""
        sealed = [server for server in status.silent() if status.cause(server) == SEALED]
        self.stage = Stage.SEALED if self._old.quorums.exceeds_malevolent(mask_of(sealed)) else Stage.COPYING
        if _is_open(new):
            self.stage = Stage.SWITCHED

    def line(self) -> str:
        """Return the stage with what is to be done."""
        where, old, new = shlex.quote(str(self._old.directory)), level_of(self._old), level_of(self._new)
        what = "names and contents have" if self._old.replicates_contents else "names have"
        if self.stage is Stage.SWITCHED:
            return (
                f"a resize has switched to the new servers, so {what} {new}; bring its last {FILE_NAME} here, or if "
                f"there is none yet, run where it began: qunfs resize {where}"
            )
        if self.stage is Stage.SEALED:
            return (
                f"the servers are sealed for a resize to {new}, and all operations wait; if its command has ended, run "
                f"where it began: qunfs resize {where}, or with --cancel"
            )
        absent = f"; no answer from new {named('server', self.absent)}" if self.absent else ""
        return f"a resize to {new} is under way; until the switch, {what} {old}{absent}; see: qunfs resize {where}"

    def as_object(self) -> dict[str, Any]:
        """Return the resize as ``--json`` has it."""
        old, new = ({"b": one.b, "t": one.t, "n": one.n} for one in (self._old, self._new))
        now = new if self.stage is Stage.SWITCHED else old
        levels = {"names": now, "contents": now if self._old.replicates_contents else None}
        return {"stage": self.stage.value, "from": old, "to": new, **levels, "absent": self.absent}


def _by_host(cluster: Cluster, servers: Sequence[int]) -> list[tuple[str, list[int]]]:
    hosts = dict.fromkeys(cluster.servers[server].host for server in servers)
    return [(host, [server for server in servers if cluster.servers[server].host == host]) for host in hosts]


def as_key(cluster: Cluster, name: str) -> Cluster:
    """Return the cluster with a key of its resize as its only client.  Such a client heeds no other file."""
    assert cluster.resize is not None
    return replace(cluster, clients=tuple(key for key in cluster.resize.keys if key.name == name), stamp=None)


class Readiness:
    """This is one look at both sets of servers, with the key that copies."""

    def __init__(self, cluster: Cluster) -> None:
        self._sets = [as_key(one, "copy") for one in cluster.sets()]
        self.old, self.new = (status_as(one, one.client_tls(), range(one.n)) for one in self._sets)

    def can_work(self) -> bool:
        """Return whether each set has a quorum that knows of the resize."""
        ready = [(one.cluster, mask_of(one.those(lambda told: told.is_ready))) for one in (self.old, self.new)]
        return all(cluster.quorums.contains_quorum(servers) for cluster, servers in ready)

    def steps(self) -> Iterator[str]:
        """Yield what is to be done before the servers are sealed, and where."""
        cluster = self.old.cluster
        where, file = shlex.quote(str(cluster.directory)), cluster.directory / FILE_NAME
        for host, some in _by_host(self.new.cluster, self.new.silent()):
            options = " ".join(f"--new-server {server}" for server in some)
            yield (
                f"start new {named('server', some)} on {host}, with DIR as the cluster's directory there: "
                f"qunfs bundle {where} {options} -o - | ssh {host} 'mkdir -p DIR && tar -xC DIR && qunfs up DIR'"
            )
        behind = [server for server in self.old.silent() if self.old.cause(server) == "another cluster.toml"]
        for host, some in _by_host(cluster, behind):
            yield f"bring {file} to {host}, and run there for old {named('server', some)}: qunfs reload DIR"
        for host, some in _by_host(cluster, sorted(set(self.old.silent()).difference(behind))):
            yield f"start old {named('server', some)} on {host}, or see why there is no answer: qunfs up DIR"
        if behind:  # These servers cannot tell yet which clients lack the file.
            yield f"bring {file} to all machines with clients"
        for age, status in (("old", self.old), ("new", self.new)):
            silent = set(silent_block_servers(status.cluster, status.cluster.client_tls())) & status.replicas.keys()
            faults = {
                "starting or rebuilding": status.those(lambda one: not one.is_ready),
                "without a block server": sorted(silent),
                "with damaged data": status.those(lambda one: one.count("damaged_objects")),
            }
            yield from (f"see to {age} {named('server', some)}: {why}" for why, some in faults.items() if some)
        if lacking := self.new.those(lambda one: self._types() - set(one.types)):
            yield f"give new {named('server', lacking)} the types {', '.join(sorted(self._types()))}, and restart"

    def older_clients(self) -> list[int]:
        """Return the connected clients that do not know the new servers, as more replicas say than can lie."""
        told = {client for one in self.old.replicas.values() for client in one.older_clients}
        return sorted(c for c in told if self._is_believed(lambda one, c=c: c in one.older_clients))

    def _types(self) -> set[str]:
        told = {name for one in self.old.replicas.values() for name in one.types}
        return {name for name in told if self._is_believed(lambda one, name=name: name in one.types)}

    def _is_believed(self, test: Callable[..., bool]) -> bool:
        return self.old.cluster.quorums.exceeds_malevolent(mask_of(self.old.those(test)))
