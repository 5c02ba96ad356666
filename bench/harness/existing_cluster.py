"""Run benchmarks on a user's existing cluster, confined to a scratch directory that is removed afterwards."""

import contextlib
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from qunfs.admin.health.codes import FAULT, Code
from qunfs.admin.health.collect import collect
from qunfs.admin.health.problems import problems
from qunfs.admin.health.status_queries import ask
from qunfs.base.formatting import quoted
from qunfs.base.trees import remove_tree
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.system import GuestAccess, System, scratch_name, stop_all, temporary_directory, uninterrupted
from qunfs.cluster import Cluster, load
from qunfs.daemons.mount_request import MountRequest
from qunfs.host import mounts
from qunfs.host.fuse_checks import require_fuse
from qunfs.protocol.model.errors import LocalError


@contextlib.contextmanager
def existing_system(
    directory: Path, client: str | None, where: Path | None, on_step: OnProgress, *, to_mount: bool = True
) -> Iterator[System]:
    """Yield an unmounted System for the existing cluster that is configured in ``directory``.

    Local temporary files go below ``where``.  Raises LocalError if the client is in use or may not write, or if too few
    servers reply.  Use this inside :func:`qunfs.bench.system.interruptible`.
    """
    cluster = load(directory.absolute())
    name = free_client(cluster, client)
    on_step("querying the servers")
    durability = _durability(cluster, name)
    guest = GuestAccess(name, scratch_name())
    _note_problems(cluster, guest)
    with temporary_directory(where) as temporary:
        system = System(temporary, cluster, temporary / "mnt", temporary / "scratch", durability, guest=guest)
        system.mountpoint.mkdir()
        system.scratch.mkdir()
        with _scratch_directory(system, on_step) if to_mount else contextlib.nullcontext():
            yield system
            _note_problems(cluster, guest)


def _note_problems(cluster: Cluster, guest: GuestAccess) -> None:
    """Add to ``guest`` those of the cluster's present problems that may keep a server from doing its share."""
    known = {(problem["code"], problem["server"]) for problem in guest.problems}
    for problem in problems(collect(cluster, guest.client)):
        # Count accusations too.  Only the machine that caught a server lying has the proof, and other machines see just
        # an accusation.
        matters = problem.code.impact & FAULT or problem.code is Code.SERVER_ACCUSED
        if matters and (problem.code.name, problem.server) not in known:
            guest.problems.append(problem.as_object())


def free_client(cluster: Cluster, wanted: str | None) -> str:
    """Return the name of a client that may write and is not in use on this machine.

    Servers divide their time fairly by client, so a client in use would have to split its share with the benchmark.
    Raises LocalError if ``wanted`` is unsuitable, or if no client is suitable.
    """
    local_clients = [client for client in cluster.clients if cluster.client_directory(client.name).is_dir()]
    candidates = local_clients if wanted is None and local_clients else [cluster.client(wanted)]
    reasons = {mount.client: f"is in use ({mount.is_still})" for mount in mounts.records(cluster)}
    reasons |= {client.name: "may not write" for client in candidates if client.rights != "rw"}
    for client in candidates:
        if client.name not in reasons:
            return client.name
    name = candidates[0].name
    raise LocalError(f"client {name} {reasons[name]}; name another with --client, or make one: qunfs client add")


def further_clients(system: System, count: int) -> Sequence[str]:
    """Return ``count`` clients for mounts beside the system's first.  Raises LocalError if too few are free."""
    cluster = system.cluster
    taken = {system.clients[0], *(mount.client for mount in mounts.records(cluster))}
    writers = [client.name for client in cluster.clients if client.rights == "rw" and client.name not in taken]
    free = [name for name in writers if cluster.client_directory(name).is_dir()]
    if len(free) < count:
        raise LocalError(f"--mounts needs {count + 1} free clients here, not {len(free) + 1}; use: qunfs client add")
    return free[:count]


def _durability(cluster: Cluster, client: str) -> str:
    """Return the durability mode (sync or async) that most servers report.  Raises LocalError if no quorum replies."""
    are_async = [status.get("durability") == "async" for status in ask(cluster, client) if status is not None]
    if len(are_async) < cluster.quorums.q:
        raise LocalError(
            f"{len(are_async)} of {cluster.n} servers answer, and {cluster.quorums.q} are needed; "
            f"see: qunfs status {quoted(cluster.directory)}"
        )
    return "async" if Counter(are_async).most_common(1)[0][0] else "sync"


@contextlib.contextmanager
def _scratch_directory(system: System, on_step: OnProgress) -> Iterator[None]:
    """Create the benchmark's directory at the root of the cluster's file system, and remove it on exit."""
    assert system.guest is not None
    require_fuse()
    client = system.guest.client
    name = system.guest.subdir
    root_system = replace(system, guest=GuestAccess(client, "/"))
    path = system.mountpoint / name
    log = MountRequest(system.cluster, system.mountpoint.resolve(), client, system.scratch, {}, 0).log
    # ``may_exist``: the directory may have been created, and must be removed.  ``needs_log``: the mount's log may
    # explain an error, and must be kept.
    may_exist = needs_log = False
    try:
        on_step(f"making the scratch directory /{name}")
        with mounted_with(root_system, "soft"):
            try:
                may_exist = True
                path.mkdir(mode=0o700)
            except OSError as error:
                may_exist = os.path.lexists(path)
                raise LocalError(
                    f"client {client} cannot make a directory at the top of the tree: {error.strerror}; "
                    "run this as a user, and with a --client, that may write there"
                ) from error
        yield
    except LocalError as error:
        needs_log = may_exist or str(log) in str(error)
        raise
    finally:
        with uninterrupted():
            stop_all(system.directory)
            if may_exist:
                on_step(f"removing /{name}")
                _remove(root_system, path)
            if not needs_log:
                for log_file in (log, *log.parent.glob(f"mount-*{system.directory.name}-rank-*.log")):
                    log_file.unlink(missing_ok=True)


def _remove(root_system: System, path: Path) -> None:
    try:
        with mounted_with(root_system, "soft"):
            if path.name in os.listdir(path.parent):
                remove_tree(path)
    except (LocalError, OSError) as error:
        raise LocalError(f"/{path.name} could not be removed from the cluster; remove it yourself: {error}") from error
