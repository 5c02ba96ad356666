"""Run benchmarks on a user's existing cluster, confined to a scratch directory that is removed afterwards."""

import os
from collections import Counter
from collections.abc import Iterator, Set
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from msgspec import structs

from qunfs.admin.health.codes import FAULT, Code
from qunfs.admin.health.collect import collect
from qunfs.admin.health.problems import problems
from qunfs.admin.health.status_queries import ask
from qunfs.base.formatting import quoted
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.clusters import Site, contents_in
from qunfs.bench.cells.monitor import observed
from qunfs.bench.cells.target import Access, OnStep
from qunfs.bench.rows import Cell, Facts, Fault
from qunfs.bench.system import (
    mount_command,
    run_checked,
    scratch_name,
    stop_all,
    system_in,
    temporary_directory,
    uninterrupted,
    unmount,
)
from qunfs.cluster import Cluster, load
from qunfs.host import mounts, processes
from qunfs.host.fuse_checks import require_fuse
from qunfs.protocol.model.errors import LocalError


class ExistingSite(Site):
    """A user's cluster.  Nothing here starts, stops or signals a server."""

    def __init__(self, stack: ExitStack, directory: Path, access: Access, on_step: OnStep) -> None:
        """Connect until ``stack`` ends.  Raises LocalError if no client will do, or if too few servers reply."""
        cluster = load(directory.absolute())
        clients = _free_clients(cluster, access.client)
        on_step("querying the servers")
        durability = _durability(cluster, clients[0])
        own = stack.enter_context(temporary_directory(access.place))
        system = system_in(own, cluster, durability, is_temporary=False, allowed_clients=clients[:1])
        super().__init__(stack.enter_context(observed(system)), clients)
        self._stack = stack.enter_context(ExitStack())
        self._on_step = on_step
        self._subdir = ""
        self._problems: dict[tuple[Code, int | None], dict[str, Any]] = {}
        self._note_problems()

    def prepare_mounts(self) -> str:
        if not self._subdir:
            self._subdir = self._stack.enter_context(self._scratch_directory())
        return f"subdir={self._subdir}"

    def contents_flags(self, client: str) -> list[str]:
        """Name a separate folder, because the client's own may hold its files and unsent updates."""
        return contents_in(self.system.directory / f"contents-{client}")

    def found(self, cell: Cell, silent: Set[int]) -> tuple[Cell, Facts]:
        """Describe the cluster as it is, with the problems that it has had since the benchmark began."""
        self._note_problems()
        dead = sorted({*silent, *(server for server, status in enumerate(self.servers.ask()) if status is None)})
        fault = Fault.DEAD if dead else Fault.DEGRADED if self._problems else Fault.HEALTHY
        if any(code is Code.SERVER_LIES for code, _ in self._problems):
            fault = Fault.LYING
        cluster = self.system.cluster
        contents = "replicated" if cluster.replicates_contents else "local"
        return (
            structs.replace(
                cell, b=cluster.b, t=cluster.t, fault=fault, durability=self.system.durability, contents=contents
            ),
            structs.replace(self.facts, struck=tuple(dead), problems=tuple(self._problems.values())),
        )

    def _note_problems(self) -> None:
        """Note those of the cluster's present problems that may keep a server from doing its share."""
        for problem in problems(collect(self.system.cluster, self.system.clients[0])):
            # Count accusations too.  Only the machine that caught a server lying has the proof, and other machines see
            # just an accusation.
            if problem.code.impact & FAULT or problem.code is Code.SERVER_ACCUSED:
                self._problems.setdefault((problem.code, problem.server), problem.as_object())

    @contextmanager
    def _scratch_directory(self) -> Iterator[str]:
        """Create the benchmark's directory at the root of the cluster's file system, and remove it on exit."""
        require_fuse()
        system = self.system
        path = system.mountpoint / scratch_name()
        logs = processes.log_directory(system.cluster)
        # ``may_exist``: the directory may have been created, and must be removed.  ``needs_logs``: a mount's log may
        # explain an error, and must be kept.
        may_exist = needs_logs = False
        try:
            self._on_step(f"making the scratch directory /{path.name}")
            with self._root_mounted():
                try:
                    may_exist = True
                    path.mkdir(mode=0o700)
                except OSError as error:
                    may_exist = os.path.lexists(path)
                    raise LocalError(
                        f"client {system.clients[0]} cannot make a directory at the top of the tree: {error.strerror}; "
                        "run this as a user, and with a --client, that may write there"
                    ) from error
            yield path.name
        except LocalError as error:
            needs_logs = may_exist or str(logs) in str(error)
            raise
        finally:
            with uninterrupted():
                stop_all(system.directory)
                if may_exist:
                    self._remove(path)
                for log in () if needs_logs else logs.glob(f"mount-*{system.directory.name}-*.log"):
                    log.unlink(missing_ok=True)

    def _remove(self, path: Path) -> None:
        self._on_step(f"removing /{path.name}")
        try:
            with self._root_mounted():
                if path.name in os.listdir(path.parent):
                    remove_tree(path)
        except (LocalError, OSError) as error:
            raise LocalError(f"cannot remove /{path.name} from the cluster; remove it yourself: {error}") from error

    @contextmanager
    def _root_mounted(self) -> Iterator[None]:
        system = self.system
        client = system.clients[0]
        run_checked([*mount_command(system, system.mountpoint, ["soft"], client), *self.contents_flags(client)])
        with checked_run(system.mountpoint):
            yield
        unmount(system)


def _free_clients(cluster: Cluster, wanted: str | None) -> list[str]:
    """Return the names of the clients that may write and are not in use on this machine, ``wanted`` first.

    Servers divide their time fairly by client, so a client in use would have to split its share with the benchmark.
    Raises LocalError if ``wanted`` is unsuitable, or if no client is suitable.
    """
    local_clients = [client.name for client in cluster.clients if cluster.client_directory(client.name).is_dir()]
    candidates = local_clients if wanted is None and local_clients else [cluster.client(wanted).name]
    reasons = {mount.client: f"is in use ({mount.is_still})" for mount in mounts.records(cluster)}
    reasons |= {client.name: "may not write" for client in cluster.clients if client.rights != "rw"}
    if all(name in reasons for name in candidates):
        name = candidates[0]
        raise LocalError(f"client {name} {reasons[name]}; name another with --client, or make one: qunfs client add")
    return [name for name in dict.fromkeys([*candidates, *local_clients]) if name not in reasons]


def _durability(cluster: Cluster, client: str) -> str:
    """Return the durability mode (sync or async) that most servers report.  Raises LocalError if no quorum replies."""
    are_async = [status.get("durability") == "async" for status in ask(cluster, client) if status is not None]
    if len(are_async) < cluster.quorums.q:
        raise LocalError(
            f"{len(are_async)} of {cluster.n} servers answer, and {cluster.quorums.q} are needed; "
            f"see: qunfs status {quoted(cluster.directory)}"
        )
    return "async" if Counter(are_async).most_common(1)[0][0] else "sync"
