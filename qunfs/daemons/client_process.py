"""Code shared by mount and NFS server processes: signals, the wait for a quorum, and the file that status reads."""

import dataclasses
import logging
import math
import os
import signal
import socket
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

import trio

from qunfs.admin.config_following import ConfigFollower, follow_file
from qunfs.admin.health import proofs
from qunfs.admin.health.replicas import as_suspect, of_blocks
from qunfs.admin.health.status_queries import status_through
from qunfs.admin.session import cancel_on_signal, read_root
from qunfs.base.concurrency import tick
from qunfs.base.exception_groups import main_error
from qunfs.base.formatting import in_words
from qunfs.base.paths import make_logs_private
from qunfs.cluster import FILE_NAME, Cluster, fork_check, load
from qunfs.cluster.credentials import missing_volume
from qunfs.daemons.config_versions import ConfigVersionTracker
from qunfs.daemons.mount_reports import FAILED, WAITING
from qunfs.host import directory_tracking, mounts, processes
from qunfs.host.log_file import log_to_standard_error
from qunfs.host.throttle import QUIET_SECONDS, Throttle
from qunfs.net.unix_sockets import is_trusted
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.protocol.model.evidence import Finding, SuspicionReason

if TYPE_CHECKING:
    from qunfs.client.blocks.client import BlockClient
    from qunfs.client.driver.client import QuClient

RECORD_SECONDS: Final = 1.0
"""Interval between updates of the record that ``qunfs status`` reads, and so its delay in showing stalls."""
_SHARE_AGAIN_S: Final = 30.0
"""Time after which a failed attempt to publish the proofs against lying servers is repeated."""

log = logging.getLogger("qunfs.mount")
Announce = Callable[..., None]
"""A function that reports progress, given a keyword from :mod:`.mount_reports` and optionally a text."""


@contextmanager
def client_daemon(cluster: Cluster, announce: Announce) -> Iterator[Throttle]:
    """Wrap the ``trio.run`` of a mount or an NFS server.

    Set up logging, and reduce an exception group to one error for the user.  On exit, remove the process's record for
    ``qunfs status``.
    """
    throttle = log_to_standard_error()
    directory_tracking.hold(cluster.run_directory)
    make_logs_private(processes.log_directory(cluster))  # Under systemd, nothing else opens a log there.
    try:
        yield throttle
    except BaseExceptionGroup as group:  # except* would wrap the LocalError in a group again.
        error = expected_error(group)
        announce(FAILED, str(error))
        raise error from group
    finally:
        throttle.log_counts(at_the_end=True)
        mounts.remove_record(cluster)


def expected_error(group: BaseExceptionGroup[BaseException]) -> LocalError:
    """Return the group's main error as a LocalError for the user.  Re-raise the group if it has an unexpected error."""
    expected, others = group.split(lambda error: isinstance(error, LocalError | OSError | MemoryError))
    if expected is None or others is not None:
        raise group
    return LocalError(in_words(main_error(expected)))


async def stop_on_signals(scope: trio.CancelScope, doing: str, *, on_hangup: bool = True) -> None:
    """Cancel ``scope`` at the first termination signal, and ignore later ones so that shutdown can finish.

    A closing terminal, for example, sends several.
    """
    hangs_up = on_hangup and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN  # nohup(1) ignores SIGHUP.
    ending = [signal.SIGTERM, signal.SIGINT]
    if hangs_up:
        ending.append(signal.SIGHUP)
    for number in ending:  # The signal receiver restores these handlers when it exits.
        signal.signal(number, signal.SIG_IGN)
    log.info("%s: %s", (await cancel_on_signal(scope, *ending)).name, doing)


async def serve_trusted(address: str, serve: Callable[[trio.SocketStream], Awaitable[None]], failure: str) -> None:
    """Serve this user and root on a Unix socket, until cancelled.  Log ``failure`` if that cannot listen."""

    async def serve_if_trusted(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            if is_trusted(cast(socket.socket, stream.socket)):
                await serve(stream)

    # trio would bind in a thread, so a mount could announce itself before it listens.
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            listener.bind(address)
            listener.listen()
        except OSError as error:
            log.warning("%s: %s", failure, error.strerror)
            return
        await trio.serve_listeners(serve_if_trusted, [trio.SocketListener(trio.socket.from_stdlib_socket(listener))])


async def keep_record(
    cluster: Cluster,
    core: QuClient,
    own: Callable[[], mounts.MountRecord],
    blocks: BlockClient | None = None,
    metrics: str | None = None,
) -> None:
    """Keep the process's record for ``qunfs status`` up to date: stalled operations, suspected servers and counters.

    ``own`` returns the rest of the record.  The client logs stalled operations itself.  With replicated contents, the
    record is also published to other machines.  ``metrics`` is the address at which to serve it to Prometheus.

    The same poll of the replicas lets both clients follow the servers' cluster.toml.
    """
    latest = own()
    exporter = None
    if metrics is not None:
        from qunfs.admin.metrics.client import ClientMetrics

        exporter = ClientMetrics(core, latest, metrics)

    def note(record: mounts.MountRecord) -> None:
        nonlocal latest
        latest = record
        if exporter is not None:
            exporter.note(record)

    versions = ConfigVersionTracker(core)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(follow_file, core, blocks, poll=versions.poll))
        if blocks is not None:
            from qunfs.maintenance.upkeep.mount_heartbeats import publish

            nursery.start_soon(publish, core, lambda: latest)
        try:
            await _keep_local_record(cluster, core, own, blocks, note, versions)
        finally:
            await proofs.keep(core, latest.mountpoint, [*core.findings(), *_against_block_servers(core, blocks)])


def _against_block_servers(core: QuClient, blocks: BlockClient | None) -> list[Finding]:
    # The two clients reload cluster.toml separately, so a server's number may briefly mean different servers.
    if blocks is None or blocks.cluster.servers != core.cluster.servers:
        return []
    return core.still_valid(map(of_blocks, blocks.findings()))


async def _keep_local_record(
    cluster: Cluster,
    core: QuClient,
    own_record: Callable[[], mounts.MountRecord],
    blocks: BlockClient | None,
    on_record: Callable[[mounts.MountRecord], None],
    versions: ConfigVersionTracker,
) -> None:
    """Once a second, bring the record up to date, write it if it has changed, and save and publish any new proofs."""
    last_record = None
    could_write = True
    share_at = 0.0
    volume = core.volume
    logged = set[tuple[int, SuspicionReason, bool]]()
    while True:
        _follow_move(directory_tracking.now(cluster.run_directory).parent, core, blocks)
        findings = await versions.judged(core.findings())
        of_block_servers = _against_block_servers(core, blocks)
        findings += of_block_servers
        waiting = core.waiting()
        statistics = core.statistics()
        if blocks is not None:
            waiting = waiting or blocks.stalled()
            statistics = {**blocks.statistics(), **statistics}
        if core.volume != volume:
            statistics[mounts.VOLUME_CHANGED] = 1
        _log_suspects(findings, logged)
        suspects = list(map(as_suspect, findings))
        record = own_record()
        contents = _moved(record.contents, cluster.directory, core.cluster.directory)
        statistics[mounts.FOLDER_FULL] = int(mounts.is_full(contents))
        new_record = dataclasses.replace(
            record,
            contents=contents,
            log=_moved(record.log, cluster.directory, core.cluster.directory),
            waiting=waiting,
            statistics={**statistics, **record.statistics},
            suspects=suspects,
            file_version=core.cluster.version,
            unreached=core.unreached(),
        )
        on_record(new_record)
        if new_record != last_record:
            try:
                mounts.write_record(cluster, new_record)
            except OSError as error:  # A full disk must not end the mount.
                if could_write:
                    log.warning("%s: status will show outdated information: %s", cluster.run_directory, error)
                could_write = False
            else:
                could_write = True
        last_record = new_record
        # ``versions.judged`` may have waited for the replicas, and a server may have been replaced meanwhile.  So keep
        # only the proofs that the client still has.  Disputed MACs count only if cluster.toml has not changed since the
        # start, because new keys could explain them.
        proven = {(one.server, one.reason) for one in findings if one.proof}
        present = [one for one in core.findings() if (one.server, one.reason) in proven]
        if proofs.note(core, record.mountpoint, present + of_block_servers, core.cluster.version == cluster.version):
            share_at = 0.0
        if time.monotonic() >= share_at:
            share_at = math.inf if await proofs.share(core) else time.monotonic() + _SHARE_AGAIN_S
        await tick(RECORD_SECONDS)


def _follow_move(directory: Path, *clients: QuClient | BlockClient | None) -> None:
    """Make clients take cluster.toml and their keys from the present place of the cluster's directory."""
    for client in clients:
        if client is not None and os.path.realpath(client.cluster.directory) != os.path.realpath(directory):
            with suppress(LocalError, OSError):  # It may have been moved again, or deleted.
                if load(directory).identity == client.cluster.identity:
                    client.take_over(dataclasses.replace(client.cluster, directory=directory))


def _moved(path: str, old: Path, new: Path) -> str:
    """Return where a path is now, after the directory ``old`` may have been moved to ``new``."""
    if Path(path).is_relative_to(old):
        return str(new / Path(path).relative_to(old))
    return path


async def log_counts(throttle: Throttle) -> None:
    """Periodically log the repeat counts of suppressed log lines that have stopped recurring."""
    while True:
        await trio.sleep(QUIET_SECONDS)
        throttle.log_counts()


def _log_suspects(findings: Sequence[Finding], logged: set[tuple[int, SuspicionReason, bool]]) -> None:
    """Log each kind of evidence against a server once, and once more when it becomes proof."""
    for finding in findings:
        kind = (finding.server, finding.reason, finding.proof)
        if kind not in logged:
            logged.add(kind)
            verdict = "is malevolent" if finding.proof else "is under suspicion"
            log.warning("server %d %s (%s): %s", finding.server, verdict, finding.reason.value, finding.text)


async def await_quorum(
    core: QuClient, service: MetadataService, client: str, seconds: float, announce: Announce
) -> None:
    """Read the root directory before serving, so that a mount without a quorum fails instead of hanging."""
    fork_check.take(core.cluster)
    core.follow_clocks()  # Otherwise only close(2) would fail for a wrong clock, which many programs ignore.
    status = None
    while status is None:
        version = core.cluster.version
        own = service.ids.own()
        try:
            status = await read_root(core, service, own, seconds, partial(announce, WAITING))
        except* OperationRefused as error:
            # The client's rights may have changed while it was switched off.
            await ConfigFollower(client).update(core, partial(status_through, core))
            if core.cluster.version == version:
                raise LocalError(
                    f"the replicas do not let client {client} act for user {own.uid} and group {own.gid}: compare its "
                    f'rights in their {FILE_NAME} and in this one, with "qunfs status" and "qunfs client list"'
                ) from error
    if status == nfsstat3.NFS3ERR_STALE and core.volume:
        raise missing_volume(client)
    if status == nfsstat3.NFS3ERR_STALE:
        raise LocalError("there is no root directory before a dump is loaded: wait for qunfs load, or run it again")
    if status != nfsstat3.NFS3_OK:
        raise LocalError(f"the root directory cannot be read: {status.name}")
