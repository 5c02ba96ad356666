"""Upgrade a cluster: find out which release each server and client runs, and restart the servers one at a time.

Replicas may lie about themselves and about clients.  A lying replica can delay an upgrade until the operator forces it,
but it can neither hide an old client nor invent one.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from qunfs.admin.health import stop_safety
from qunfs.admin.health.codes import Problem
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.direct_queries import keys_here, status_as
from qunfs.admin.health.replicas import OTHER_RELEASE, ClusterStatus, is_upgrading, protocol_of
from qunfs.admin.health.view import ClusterView
from qunfs.admin.membership_changes import require_newest_of
from qunfs.admin.server_start import start
from qunfs.admin.servers import of_this_machine, running_here
from qunfs.base.formatting import named, quoted, size
from qunfs.client.driver.base import REDIAL_MAX_S
from qunfs.cluster import Cluster
from qunfs.host import disks, processes, serve_options, systemd_units
from qunfs.net.version_negotiation import RELEASE
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL
from qunfs.protocol.model.quorum import mask_of

_POLL_S: Final = 0.3


class ConnectedProgram(NamedTuple):
    """A connected mount, NFS server or command, which supports protocols up to ``newest_protocol``."""

    client: str
    release: str
    newest_protocol: int


class RunningReleases:
    """The releases of the servers and their connected clients, as reported by the replicas."""

    def __init__(self, status: ClusterStatus) -> None:
        self.status = status
        self.protocol = protocol_of(status)
        reporters: dict[ConnectedProgram, list[int]] = {}
        names = {client.index: client.name for client in status.cluster.clients}
        for server, replica in status.replicas.items():
            for newest, release, client in set(replica.client_releases):
                if client in names:
                    reporters.setdefault(ConnectedProgram(names[client], release, newest), []).append(server)
        self.programs = sorted(program for program, servers in reporters.items() if status.is_believed(servers))

    def old_servers(self) -> list[int]:
        """Return the servers that do not speak this program's protocol."""
        return self.status.those(lambda one: one.newest_protocol < PROTOCOL)

    def newer_servers(self) -> list[int]:
        """Return the servers that speak a later protocol than this program."""
        return self.status.those(lambda one: one.newest_protocol > PROTOCOL)

    def old_programs(self) -> list[ConnectedProgram]:
        """Return the connected programs that do not speak this program's protocol."""
        return [one for one in self.programs if one.newest_protocol < PROTOCOL]

    def against_finishing(self) -> Iterator[str]:
        """Yield a phrase for each server or client that may be locked out if the cluster's protocol is raised."""
        for server in self.status.silent():
            yield f"server {server} does not answer ({self.status.cause(server)})"
        for server in self.old_servers():
            yield f"server {server} runs {self.status.replicas[server].release}"
        for one in self.old_programs():
            yield f"client {one.client} runs {one.release}"

    def as_object(self) -> dict[str, Any]:
        """Return the releases in ``--json`` form."""
        servers = []
        for server in range(self.status.cluster.n):
            replica = self.status.replicas.get(server)  # For a silent one, all values are None.
            reported = {key: replica and getattr(replica, key) for key in ("release", "protocol", "newest_protocol")}
            needed = replica and int(replica.count("conversion_bytes"))  # Only replicas of protocol 18 report any.
            servers.append({"server": server, **reported, "conversion_bytes": needed})
        clients = [program._asdict() for program in self.programs]
        unfinished = is_upgrading(self.status)
        return {"protocol": self.protocol, "unfinished": unfinished, "servers": servers, "clients": clients}


def require_may_finish(cluster: Cluster, client: str | None, force: bool) -> str | None:
    """Raise LocalError unless the cluster may move to this program's protocol.  Return a warning if that is forced."""
    if cluster.protocol < OLDEST and force:  # This release cannot query the servers of so old a cluster.
        if running := running_here(cluster):
            raise LocalError(
                f"nothing changed: to skip a protocol, first stop {named('server', running)} and all others"
            )
        return None
    releases = RunningReleases(status_as(cluster, keys_here(cluster, client), range(cluster.n)))
    require_newest_of(releases.status)
    if cluster.protocol == PROTOCOL:
        ahead = releases.newer_servers()
        if cluster.quorums.exceeds_malevolent(mask_of(ahead)):
            raise LocalError(f"nothing changed: run this command with the newer release of {named('server', ahead)}")
        return None
    old = "; ".join(releases.against_finishing())
    if not old:
        return None
    if not force:
        raise LocalError(f"nothing changed: {old}. Upgrade or start these first; --force locks out the old ones")
    upgraded = releases.status.those(lambda replica: replica.newest_protocol >= PROTOCOL)
    if cluster.quorums.contains_quorum(mask_of(upgraded)):
        return f"until they run this release, these are locked out: {old}"
    return f"until they run this release, these are locked out, and all operations wait: {old}"


def next_step(releases: RunningReleases, release: str, directory: str) -> str:
    """Return the operator's next step in upgrading the cluster to ``release``, which is this program's release."""
    status = releases.status
    behind = status.those(lambda one: one.protocol < releases.protocol)
    other = status.those(lambda one: one.release != release)
    if shut_out := [server for server in status.silent() if status.cause(server) == OTHER_RELEASE]:
        return f"on the machine of {named('server', shut_out)}, run with the newest release: qunfs down, and qunfs up"
    if status.silent():
        return f"check {named('server', status.silent())}; on its machine: qunfs up {directory}"
    if behind:
        return f"on the machine of {named('server', behind)}, review the newest cluster.toml: qunfs accept {directory}"
    if status.cluster.protocol < releases.protocol:
        return f"get the newest cluster.toml from the servers: qunfs accept {directory}"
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


class RollingRestart:
    """A rolling restart of this machine's servers.

    Each wait times out after ``seconds``.  ``show`` displays what is being waited for, and ``warn`` prints warnings.
    """

    def __init__(
        self,
        cluster: Cluster,
        client: str | None,
        seconds: float,
        show: Callable[[str], None],
        warn: Callable[[str], None],
    ) -> None:
        self._cluster = cluster
        self._client = client
        self._seconds = seconds
        self._show = show
        self._warn = warn
        self._directory = quoted(cluster.directory)

    def servers_here(self, wanted: Sequence[int]) -> list[int]:
        """Return the ``wanted`` servers, or all on this machine.  Raises LocalError if one cannot be restarted here."""
        here, running = of_this_machine(self._cluster)
        servers = list(dict.fromkeys(wanted or here))
        for server in servers:
            if server not in here:
                raise LocalError(f"server {server} is not on this machine; choose from {', '.join(map(str, here))}")
            if server not in running:
                raise LocalError(f"server {server} is not running; first start it: qunfs up {self._directory}")
            self._require_restartable(server)
        view = collect_servers(self._cluster, self._client)  # This fails if this release cannot serve the protocol.
        for server in servers:
            self._require_disks(server, view)
        return servers

    def await_others(self, server: int | None = None, action: stop_safety.Action = stop_safety.Action.STOP) -> None:
        """Wait until ``server``, or any one server if it is None, can safely stop.  Raises LocalError on timeout.

        With the action JOIN, problems of block servers do not prolong the wait, and only cause a warning.
        """
        view = self._await("no server may stop", lambda view: stop_safety.obstacles(view, action, server))
        if action is stop_safety.Action.STOP:
            for one in running_here(self._cluster) if server is None else [server]:
                self._require_disks(one, view)
        for problem in stop_safety.obstacles(view, stop_safety.Action.STOP, server):
            self._warn(f"stop no other server yet: {problem}; {problem.remedy}")

    def await_back(self, server: int) -> ClusterView:
        """Wait until a restarted server is back, and its clients have had time to reconnect.  Raises LocalError."""
        now = self._await(f"server {server} is not back", lambda view: stop_safety.still_restarting(view, server))
        time.sleep(REDIAL_MAX_S)
        return now

    def stop(self, server: int) -> list[str]:
        """Stop a server, adopt its environment variables, and return the options with which to start it again."""
        self._require_restartable(server)
        options = serve_options.adopt(self._cluster, server)
        self._show(f"server {server} restarts")
        systemd_units.stop(self._cluster, [server])
        return options

    def restart(self, server: int) -> None:
        """Stop a server, start it with this release and its old options, and wait for it.  Raises LocalError."""
        options = self.stop(server)
        renew = f"qunfs deploy systemd {self._directory} -o /etc/systemd/system --force && systemctl daemon-reload"
        try:
            start(self._cluster, [server], options, lambda _: None, self._warn)
            release = self.await_back(server).status.replicas[server].release
        except LocalError as error:
            again = serve_options.up_command(self._cluster, options)
            first = f"{renew}; then " if systemd_units.are_installed(self._cluster) else ""
            raise LocalError(
                f"{error}; no further server was stopped. Until --finish, you can go back with the old release: {first}"
                f"--restart if the server runs, and otherwise: {again}"
            ) from error
        if release != RELEASE:
            raise LocalError(
                f"server {server} has come back with {release}, since its unit names another installation; run: {renew}"
            )

    def _require_disks(self, server: int, view: ClusterView | None = None) -> None:
        replica = view.status.replicas.get(server) if view else None
        try:
            disks.require_present(self._cluster, *disks.directories_of(self._cluster, server))
            if replica and (needed := replica.count("conversion_bytes")) > replica.count("bytes_free"):
                raise LocalError(f"its database needs {size(int(needed))} of free space to get checksums; free that")
        except LocalError as error:
            raise LocalError(f"server {server} must not stop, because it would not start again: {error}") from error

    def _require_restartable(self, server: int) -> None:
        self._require_disks(server)
        found = processes.replica(self._cluster, server)
        processes.require_in_reach(found)
        is_started_by_up = " ".join(found.record.launch[:2]) == processes.SERVE
        if not is_started_by_up and not systemd_units.are_installed(self._cluster):
            raise LocalError(
                f"server {server} was started neither by qunfs up nor by its unit; restart it in your own way, "
                f"between two runs of: qunfs upgrade {self._directory} --wait"
            )

    def _await(self, failure: str, obstacles: Callable[[ClusterView], list[Problem]]) -> ClusterView:
        """Poll the cluster until ``obstacles`` returns none, and return that view.  Raises LocalError on timeout."""
        end = time.monotonic() + self._seconds
        while True:
            view = collect_servers(self._cluster, self._client)
            obstacle = stop_safety.describe(obstacles(view))
            if not obstacle:
                return view
            if time.monotonic() > end:
                raise LocalError(
                    f"{failure} after {self._seconds:g} s: {obstacle}; see: qunfs status {self._directory}"
                )
            self._show(f"{failure} yet: {obstacle}")
            time.sleep(_POLL_S)
