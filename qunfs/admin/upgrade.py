"""This module tells how far an upgrade is: who runs which release, and whether a server may stop.

Replicas may lie about themselves and about clients.  A liar can so hold an upgrade up, until the operator forces it.
It can neither hide an old client nor make one up.
"""

from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from qunfs.admin import links
from qunfs.admin.asking_as_server import silent_block_servers, status_as
from qunfs.admin.causes import OTHER_RELEASE
from qunfs.admin.cluster_status import ClusterStatus
from qunfs.admin.members import require_newest_of
from qunfs.admin.servers import running_here
from qunfs.base.words import named
from qunfs.cluster import Cluster
from qunfs.net.tls import TlsIdentity
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocols import OLDEST, PROTOCOL
from qunfs.protocol.model.quorum import completing, mask_of


class Program(NamedTuple):
    """A connected program is a mount, an NFS server or a command.  It speaks protocols up to ``newest_protocol``."""

    client: str
    release: str
    newest_protocol: int


class Releases:
    """This is what the replicas say about their own releases and those of their clients."""

    def __init__(self, status: ClusterStatus) -> None:
        self.status, loaded = status, status.cluster
        replicas, is_believed = status.replicas, loaded.quorums.exceeds_malevolent
        teller = completing(is_believed, sorted(replicas, key=lambda server: -replicas[server].protocol))
        self.protocol = max(loaded.protocol, 0 if teller is None else replicas[teller].protocol)
        """This is the cluster's protocol: that of this machine's file, or a later one that correct replicas have."""
        self.is_unfinished = any(one.protocol < max(one.newest_protocol, self.protocol) for one in replicas.values())
        tellers: dict[Program, list[int]] = {}
        names = {client.index: client.name for client in loaded.clients}
        for server, one in replicas.items():
            for newest, release, client in set(one.client_releases):
                if client in names:
                    tellers.setdefault(Program(names[client], release, newest), []).append(server)
        self.programs = sorted(one for one, servers in tellers.items() if is_believed(mask_of(servers)))

    def old_servers(self) -> list[int]:
        """Return the servers that do not speak this program's protocol."""
        return self.status.those(lambda one: one.newest_protocol < PROTOCOL)

    def newer_servers(self) -> list[int]:
        """Return the servers that speak a later protocol than this program."""
        return self.status.those(lambda one: one.newest_protocol > PROTOCOL)

    def old_programs(self) -> list[Program]:
        """Return the connected programs that do not speak this program's protocol."""
        return [one for one in self.programs if one.newest_protocol < PROTOCOL]

    def against_finishing(self) -> Iterator[str]:
        """Yield who would be shut out if the cluster got this program's protocol."""
        for server in self.status.silent():
            yield f"server {server} does not answer ({self.status.cause(server)})"
        for server in self.old_servers():
            yield f"server {server} runs {self.status.replicas[server].release}"
        for one in self.old_programs():
            yield f"client {one.client} runs {one.release}"

    def as_object(self) -> dict[str, Any]:
        """Return the releases as ``--json`` has them."""
        servers = []
        for server in range(self.status.cluster.n):
            one = self.status.replicas.get(server)
            told = {key: one and getattr(one, key) for key in ("release", "protocol", "newest_protocol")}
            servers.append({"server": server, **told})
        clients = [one._asdict() for one in self.programs]
        return {"protocol": self.protocol, "unfinished": self.is_unfinished, "servers": servers, "clients": clients}


class Readiness:
    """This is one look at all servers, which tells whether the others can do without one more."""

    def __init__(self, loaded: Cluster, client: str | None = None) -> None:
        keys = _keys_here(loaded, client)
        self.status = status = status_as(loaded, keys, range(loaded.n))
        self.absent = dict.fromkeys(silent_block_servers(loaded, keys), "has no block server that answers")
        """This maps the servers that are not back from a restart to the reasons."""
        for link in links.broken_links(status):
            self.absent[link.server] = f"cannot reach server {link.cannot_reach} ({link.cause})"
        for server in status.those(lambda one: not one.is_ready or one.is_unnoted):
            self.absent[server] = "is rebuilding" if status.replicas[server].is_rebuilding else "is starting"
        self.absent |= {server: f"does not answer ({status.cause(server)})" for server in status.silent()}
        self._faults = {
            **dict.fromkeys(status.those(lambda one: one.count("damaged_objects")), "has damaged data"),
            **dict.fromkeys(status.those(lambda one: one.is_full), "has a full disk"),
            **dict.fromkeys(status.wrong_clocks, "has a wrong clock"),
            **self.absent,
        }

    def against_stopping(self, server: int | None = None) -> str | None:
        """Return why a server should not stop now, or None.  Without a number, that is about any server.

        Where no fault is tolerated, operations wait during a restart anyway.  It then suffices that nothing is amiss.
        """
        loaded = self.status.cluster
        others = set(self._faults) - {server}
        stopping = range(loaded.n) if server is None else [server]
        if not others or all(self._can_do_without({one, *others}) for one in stopping):
            return None
        return "; ".join(f"server {one} {self._faults[one]}" for one in sorted(others))

    def _can_do_without(self, servers: Collection[int]) -> bool:
        loaded = self.status.cluster
        rest = [server for server in range(loaded.n) if server not in servers]
        return len(servers) <= loaded.t and loaded.quorums.contains_quorum(mask_of(rest))


def require_may_finish(loaded: Cluster, client: str | None, force: bool) -> str | None:
    """Raise LocalError unless the cluster may get this program's protocol.  Return a warning if that is forced."""
    if loaded.protocol < OLDEST and force:  # this release cannot ask the servers of such a cluster
        if running := running_here(loaded):
            raise LocalError(
                f"nothing changed: to skip a protocol, first stop {named('server', running)} and all others"
            )
        return None
    releases = Releases(status_as(loaded, _keys_here(loaded, client), range(loaded.n)))
    require_newest_of(releases.status)
    if loaded.protocol == PROTOCOL:
        if loaded.quorums.exceeds_malevolent(mask_of(ahead := releases.newer_servers())):
            raise LocalError(f"nothing changed: run this command with the newer release of {named('server', ahead)}")
        return None
    old = "; ".join(releases.against_finishing())
    if old and not force:
        raise LocalError(f"nothing changed: {old}. Upgrade or start these first; --force shuts out all that are old")
    new = releases.status.those(lambda one: one.newest_protocol >= PROTOCOL)
    waiting = "" if loaded.quorums.contains_quorum(mask_of(new)) else ", and all operations wait"
    return old and f"until they run this release, these take no part{waiting}: {old}"


def next_step(releases: Releases, release: str, directory: str) -> str:
    """Return what the operator does next to bring the cluster to a release, which is that of this program."""
    status = releases.status
    behind = status.those(lambda one: one.protocol < releases.protocol)
    other = status.those(lambda one: one.release != release)
    if shut_out := [server for server in status.silent() if status.cause(server) == OTHER_RELEASE]:
        return f"on the machine of {named('server', shut_out)}, run with the newest release: qunfs down, and qunfs up"
    if status.silent():
        return f"see to {named('server', status.silent())}; on its machine: qunfs up {directory}"
    if behind:
        return f"bring the newest cluster.toml to {named('server', behind)}, and run there: qunfs reload {directory}"
    if status.cluster.protocol < releases.protocol:
        return "bring the newest cluster.toml to this machine"
    if ahead := releases.newer_servers():
        return f"run this command with the newer release of {named('server', ahead)}"
    if other:
        return (
            f"for {named('server', other)}, install this release and run with it: qunfs upgrade {directory} --restart"
        )
    if old := sorted({one.client for one in releases.programs if one.release != release}):
        return f"restart the mounts, NFS servers and upkeep of these clients with this release: {', '.join(old)}"
    if releases.protocol < PROTOCOL:
        return f"when you no longer want to go back: qunfs upgrade {directory} --finish"
    return "none, since all servers run this release and its protocol"


def _keys_here(loaded: Cluster, client: str | None) -> TlsIdentity:
    """Return a client's keys if this machine has some, since replicas take a server's keys for the server."""
    try:
        return loaded.client_tls(client)
    except LocalError:
        here = [server for server in range(loaded.n) if loaded.server_directory(server).is_dir()]
        if client is not None or not here:
            raise
        return loaded.server_tls(here[0])
