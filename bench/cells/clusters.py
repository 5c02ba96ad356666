"""Cells that a cluster serves.  A *site* is a running cluster, which several targets may share."""

import time
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from qunfs import cluster as clusters
from qunfs.bench.cells.faults import FaultInjector
from qunfs.bench.cells.launcher import LocalLauncher
from qunfs.bench.cells.monitor import ReplicaMonitor, observed
from qunfs.bench.cells.mounting import Mountable
from qunfs.bench.cells.target import Access, Needs, OnStep, Strike
from qunfs.bench.rows import Cell, Facts, Kind
from qunfs.bench.system import System, mount_command, run_checked, storage_of, system_in, temporary_directory, unmount
from qunfs.client.vfs.folder_record import TEMPORARY
from qunfs.daemons.mount_options import parse_options, typed_options
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
lazy from qunfs.bench.baselines.pbft import driver, keys
lazy from qunfs.bench.cells.hosts.controller import HostsLauncher, require_usable

_PBFT_SERVE: Final = "qunfs.bench.baselines.pbft.serve"
_MEET_SECONDS_MAX: Final = 60.0


class Site:
    """A running cluster.  ``faults`` is None for one that must not be struck."""

    def __init__(
        self,
        servers: ReplicaMonitor,
        mount_clients: list[str],
        faults: FaultInjector | None = None,
        hosts: HostsLauncher | None = None,
    ) -> None:
        self._hosts = hosts
        self.servers = servers
        self.system = servers.system
        self.faults = faults
        self.mount_clients = mount_clients
        self._mounted: set[str] = set()
        cluster = self.system.cluster
        addresses = {server.host for server in cluster.servers}
        # The file system under the servers' data is unknown if they are on other machines.
        places = filter(Path.exists, map(cluster.data_directory, range(cluster.n)))
        self.facts = Facts(
            n=cluster.n,
            q=cluster.quorums.q,
            shares_hosts=len(addresses) < cluster.n or any(map(cluster.is_here, range(cluster.n))),
            round_trip_ms=servers.round_trip_ms(),
            **next(map(storage_of, places), {}),
        )

    def take_client(self, stack: ExitStack) -> str:
        """Return the first client that no mount uses, and reserve it until ``stack`` ends.  Raises LocalError."""
        for name in self.mount_clients:
            if name not in self._mounted:
                self._mounted.add(name)
                stack.callback(self._mounted.remove, name)
                return name
        remedy = "compare fewer at once" if self.system.is_temporary else "make more: qunfs client add"
        raise LocalError(f"each mount needs a free client, and there are only {len(self.mount_clients)}; {remedy}")

    def prepare_mounts(self) -> str:
        """Get ready to be mounted, and return the options that every mount must have."""
        return ""

    def contents_flags(self, client: str) -> list[str]:  # noqa: ARG002
        """Return the flags for the contents folder that a client keeps from one mount to the next."""
        return []

    def found(self, cell: Cell, silent: Set[int]) -> tuple[Cell, Facts]:
        """Do what :meth:`Target.found` says."""
        victims = self.faults.victims(cell.fault) if self.faults else ()
        facts = self._hosts.described(self.facts) if self._hosts else self.facts
        return cell, structs.replace(facts, struck=tuple(sorted({*victims, *silent})))


def temporary_site(stack: ExitStack, cell: Cell, needs: Needs, access: Access, on_step: OnStep) -> Site:
    """Run a new cluster of qunfs or PBFT until ``stack`` ends.  Raises LocalError."""
    is_pbft = cell.kind is Kind.PBFT
    directory = stack.enter_context(temporary_directory(access.place, on_step))
    hosts = None
    if cell.hosts:
        on_step(f"{cell.name}: connecting to the hosts")
        require_usable(cell.hosts)
        hosts = HostsLauncher(stack, cell.hosts, threshold(cell.b or 0, cell.t).n)
    on_step(f"{cell.name}: making keys and certificates")
    if is_pbft:
        made = keys.create(directory / "cluster", cell.b or 0, needs.clients)
    else:
        count = needs.clients + cell.mounts + needs.mounts
        made = clusters.create(
            directory / "cluster",
            b=cell.b or 0,
            t=cell.t,
            addresses=hosts.addresses(has_blocks=cell.contents == "replicated") if hosts else None,
            clients=count,
            contents=cell.contents or "local",
            times=needs.times,
        )
    names = [client.name for client in made.clients]
    durability = cell.durability or "sync"
    allowed = names[: needs.clients]
    system = system_in(directory, made, durability, delay_ms=cell.delay_ms, allowed_clients=allowed)
    on_step(f"{cell.name}: starting the replicas, {made.n} of them")
    if hosts:
        hosts.install(system, access.place)
    launcher = hosts or LocalLauncher(system, _PBFT_SERVE if is_pbft else needs.module, needs.arguments)
    launcher.start(range(made.n))
    servers = stack.enter_context(observed(system, driver.open_client(made) if is_pbft else None))
    if is_pbft:
        _await_meeting(servers)
        servers.q = servers.n  # In PBFT, all replicas handle each operation.
        return Site(servers, [])
    return Site(servers, names[needs.clients :], FaultInjector(servers, launcher), hosts)


def _await_meeting(group: ReplicaMonitor) -> None:
    """Wait until PBFT's replicas are all connected to each other."""
    end = time.monotonic() + _MEET_SECONDS_MAX
    while not all(status and status["replicas_connected"] == group.n - 1 for status in group.ask()):
        if time.monotonic() > end:
            raise LocalError(f"the replicas have not connected to each other after {_MEET_SECONDS_MAX:.0f} s")
        time.sleep(0.1)


def contents_in(folder: Path) -> list[str]:
    """Return the flags that give a mount a contents folder which nobody will miss, and make that."""
    folder.mkdir(exist_ok=True)
    (folder / TEMPORARY).touch()
    return ["--contents", str(folder)]


class ClusterTarget(Mountable):
    """A cell on a site."""

    def __init__(self, cell: Cell, directory: Path, line: int | None, site: Site) -> None:
        super().__init__(cell, directory, line)
        self._site = site
        seconds = cell.kernel_timeout_s
        timeouts = "" if seconds is None else f"attr_timeout={seconds},entry_timeout={seconds}"
        self._options = [timeouts, cell.mount_options]

    @property
    def system(self) -> System:
        return self._site.system

    @property
    def servers(self) -> ReplicaMonitor:
        return self._site.servers

    def _mounter(self, mountpoint: Path, options: str, stack: ExitStack) -> Callable[[], Path]:
        if self.cell.kind is Kind.PBFT:
            raise LocalError("PBFT serves only counters, and cannot be mounted")
        site = self._site
        each = [*self._options, self.cell.also, options, site.prepare_mounts()]
        client = site.take_client(stack)
        # With replicated contents, the folder is only a cache of blocks.  Otherwise it holds the files.
        is_cold = self._blocks and self.system.cluster.replicates_contents
        folder = contents_in(mountpoint.with_name("contents")) if is_cold else site.contents_flags(client)

        def mount() -> Path:
            run_checked([*self._prefix, *mount_command(self.system, mountpoint, each, client), *folder])
            return mountpoint

        return mount

    def _unmount(self, mountpoint: Path) -> None:
        unmount(replace(self.system, mountpoint=mountpoint))

    def found(self, silent: Set[int]) -> tuple[Cell, Facts]:
        cell, facts = self._site.found(structs.replace(self.cell, copy=0), silent)
        if cell.kernel_timeout_s is not None:  # -o overrides --timeout.
            seconds = typed_options(parse_options(self._options, later_wins=True))["attr_timeout"]
            cell = structs.replace(cell, kernel_timeout_s=seconds)
        if cell.delay_line and facts.round_trip_ms is not None:  # The monitor is not behind the line.
            facts = structs.replace(facts, round_trip_ms=facts.round_trip_ms + cell.delay_ms)
        return cell, facts

    def faulted(self, *, strikes_during: bool) -> AbstractContextManager[Strike]:
        faults = self._site.faults
        return faults.faulted(self.cell.fault, strikes_during=strikes_during) if faults else nullcontext(Strike())

    def server_pids(self) -> Sequence[int]:
        return self.servers.pids()

    def statuses(self) -> Sequence[Mapping[str, Any] | None]:
        return self.servers.ask()
