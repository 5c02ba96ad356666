"""Query the servers and inspect this machine, and return the results as a :class:`ClusterView`.

The rules in :mod:`.problems` judge the view afterwards.  It is filled in three rounds:

1. The replicas, the block servers and the records that clients have published are queried, and the probe (a test read
   and write) runs.  All this happens at once, so that the timeouts of a broken cluster do not add up.
2. What depends on those answers follows: which proofs against servers still hold, and whether the newest snapshot is
   consistent.  Reads that need a quorum are skipped if the first round has shown none.
3. This machine's files and processes show its mounts, and why a server that should run here does not.

A server that does not answer is a result, not an error.  An error means that this machine cannot judge the cluster,
for example because it has no usable keys.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio
from msgspec import structs

from qunfs.admin import folders
from qunfs.admin.health import accusations, direct_queries, proofs
from qunfs.admin.health.disk_agreement import disks_disagree
from qunfs.admin.health.probe import run_probe
from qunfs.admin.health.replicas import (
    CLOSED,
    NOT_RUNNING,
    SEALED,
    ClusterStatus,
    cut_off,
    require_admitted,
    require_name_service,
    suspects,
    what_is_missing,
)
from qunfs.admin.health.view import (
    BlockServerStatus,
    ClusterView,
    ProbeResult,
    PublishedRecords,
    ResizeProgress,
    ResizeStage,
)
from qunfs.base import lookups
from qunfs.base.exception_groups import ungrouped
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.driver.base import REDIAL_MAX_S
from qunfs.client.driver.registers import Registers, open_registers
from qunfs.client.driver.timeouts import ROUND_TRIPS, move_on_if_stalled
from qunfs.cluster import Cluster, load
from qunfs.host import deaths, disks, mounts, processes
from qunfs.host.daemon_records import Cause, Daemon
from qunfs.maintenance.snapshots.catalog import CatalogEntry, parse_head_untrusted
from qunfs.maintenance.snapshots.schedule import JOB as SNAPSHOT
from qunfs.maintenance.upkeep import (
    garbage_collection,
    job_progress,
    job_records,
    missing_blocks,
    mount_heartbeats,
    notices,
    scrubbing,
)
from qunfs.maintenance.upkeep.job_clock import SKEW_NS
from qunfs.maintenance.upkeep.schedule import JOBS, jobs_on
from qunfs.net.blocks import messages
from qunfs.net.tls import TlsIdentity
from qunfs.protocol.model.errors import LocalError, MalformedMessage, Moved, QunfsError
from qunfs.protocol.model.in_flight import usual_time
from qunfs.server.blocks.supervisor import given_up


def collect(
    cluster: Cluster,
    client: str | None = None,
    seconds: float = 0.0,
    probe: bool = False,
    on_progress: Callable[[str], None] = lambda _: None,
) -> ClusterView:
    """Return all that this machine can find out about the active servers.  With ``probe``, also try to read and write.

    Raises LocalError if the machine has no usable keys.
    """
    try:
        view = _collect_once(cluster, client, seconds, probe)
    except Moved:  # A resize has switched to the new servers during the queries.
        view = _collect_once(load(cluster.directory), client, seconds, probe)
    view.disks_disagree = disks_disagree(view.status, on_progress)
    return view


def _collect_once(cluster: Cluster, client: str | None, seconds: float, probe: bool) -> ClusterView:
    if client is None and not lookups.is_dir(cluster.client_directory(cluster.client().name)):
        view = _collect_with_server_keys(cluster, seconds)
        if view is not None:
            return view

    # During a resize, describe the set of servers that clients use now.
    new = None if cluster.resize is None else new_servers(cluster, client, seconds)
    status = ClusterStatus(cluster, ())
    if new is not None and new.is_believed(new.replicas):
        status = new
    view = ClusterView(status, time.time(), probe=ProbeResult() if probe else None)
    view.client = cluster.client(client)
    _fill(view, view.cluster.client_tls(client), seconds, view.client.name)
    if new is not None:
        view.resize = _resize_progress(view.status, new)
    return view


def _collect_with_server_keys(cluster: Cluster, seconds: float) -> ClusterView | None:
    """Return what a machine without a client's keys can see, or None if it has no server's keys either."""
    for servers in cluster.sets():
        if direct_queries.server_keys(servers) is not None:
            view = collect_servers(servers, None, seconds)
            view.has_client_keys = False
            if cluster.resize:
                view.resize = ResizeProgress(ResizeStage.UNKNOWN, [])
            return view
    return None


def _resize_progress(in_use: ClusterStatus, new: ClusterStatus) -> ResizeProgress:
    """Infer the stage of a resize from which servers admit an ordinary client, and from why the others refuse it.

    ``in_use`` is the status of the servers that clients use now, and ``new`` that of the new servers.
    """
    sealed = [server for server in in_use.silent() if in_use.cause(server) == SEALED]
    if new.is_believed(new.replicas):
        stage = ResizeStage.SWITCHED
    elif in_use.is_believed(sealed):
        stage = ResizeStage.SEALED
    else:
        stage = ResizeStage.COPYING
    absent = [server for server in new.silent() if new.cause(server) != CLOSED]
    return ResizeProgress(stage, absent)


def collect_servers(cluster: Cluster, client: str | None = None, seconds: float = 0.0) -> ClusterView:
    """Return the part of :func:`collect` that needs no quorum: enough to decide whether a server may be stopped."""
    view = ClusterView(ClusterStatus(cluster, ()), time.time())
    _fill(view, direct_queries.keys_here(cluster, client), seconds, None)
    return view


def new_servers(cluster: Cluster, client: str | None = None, seconds: float = 0.0) -> ClusterStatus:
    """Return the status of the new servers of a resize.  They reply to ordinary clients only once they take over."""
    new = cluster.sets()[-1]
    return direct_queries.status_as(new, new.client_tls(client), range(new.n), seconds)


def _fill(view: ClusterView, keys: TlsIdentity, seconds: float, client: str | None) -> None:
    """Query the servers, and fill in ``view``.  Without ``client``, skip job and mount records, and snapshot checks."""
    cluster = view.cluster
    seconds = seconds or direct_queries.TIMEOUT_S
    if view.probe and cluster.client(client).rights != "rw":
        raise LocalError(f"{client} may only read: check with a --client that may write")

    direct_queries.look_up_servers(cluster)

    async def query_all() -> None:
        await _query_servers(view, keys, seconds, client)
        await _collect_evidence(view, seconds, client)
        if client is not None and cluster.client(client).may_act_for_root:
            await _check_newest_snapshot(view, seconds, client)

    with ungrouped():
        trio.run(query_all)

    view.rows = view.status.rows()
    view.mounts, killed = mounts.running_and_abandoned(cluster)
    view.killed_mounts = [(record, mounts.ending(Path(record.mountpoint))) for record in killed]
    for server in range(cluster.n):
        _inspect_server(view, server)


async def _query_servers(view: ClusterView, keys: TlsIdentity, seconds: float, client: str | None) -> None:
    """Run the queries that do not depend on each other.  The direct ones block, so each gets a thread."""
    cluster = view.cluster

    async def query_block_servers() -> None:
        view.blocks = await trio.to_thread.run_sync(block_servers, cluster, keys, seconds, abandon_on_cancel=True)

    async with trio.open_nursery() as nursery:
        if view.probe:
            nursery.start_soon(run_probe, cluster, cluster.client(client), seconds, view.probe)
        if cluster.replicates_contents:
            nursery.start_soon(query_block_servers)
            if client is not None:
                nursery.start_soon(_read_records, cluster, client, seconds, view.records, bool(view.probe))
        await trio.to_thread.run_sync(_query_replicas, view, keys, seconds, abandon_on_cancel=True)
    await trio.to_thread.run_sync(_ask_again_if_slow, view, keys, seconds, abandon_on_cancel=True)


def _query_replicas(view: ClusterView, keys: TlsIdentity, seconds: float) -> None:
    """Fetch the replicas' status.  Raise LocalError if their silence is caused by this machine or this client."""
    cluster = view.cluster
    fetch = partial(direct_queries.status_as, cluster, keys, range(cluster.n), seconds)
    # The new servers of a resize may have answered already.
    view.status = direct_queries.settled(view.status if view.status.replicas else fetch(), fetch)
    require_admitted(cluster, view.status.why)
    require_name_service(view.status)
    # A client that is connected to only some replicas may be starting, exiting or reconnecting.
    end = time.monotonic() + 3 * REDIAL_MAX_S
    while any(cut_off(view.status)) and time.monotonic() < end:
        time.sleep(REDIAL_MAX_S / 4)
        view.status = fetch()


async def _collect_evidence(view: ClusterView, seconds: float, client: str | None) -> None:
    """Record this machine's proofs against servers and, given a quorum, the accusations and lost folders of clients."""
    cluster = view.cluster
    incarnations = view.status.incarnations()
    proofs.remember(cluster, incarnations, suspects(view.status, ()))  # Replicas forget theirs when they restart.
    view.proofs = proofs.load(cluster, proofs.last_empty_of(view.status))
    if client is None or what_is_missing(view.status):
        return

    async def find_lost_folders() -> None:
        view.lost_folders = await folders.collect(cluster, client, seconds)

    # Accusations are never deleted, so those of a silent server may be from before a rebuild.
    last_empty = proofs.last_empty_of(view.status, incarnations)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(find_lost_folders)
        view.accusations = await accusations.collect(cluster, client, incarnations, seconds, last_empty)


async def _check_newest_snapshot(view: ClusterView, seconds: float, client: str) -> None:
    """Inspect the newest snapshot, if there is one and the block servers answer in time."""
    listings = view.snapshots()
    if not listings:
        return
    try:
        with move_on_if_stalled(seconds):
            await _inspect_snapshots(view, client, listings)
    except* QunfsError:  # A resize can cause this error, and has a problem code of its own.
        pass


def _inspect_server(view: ClusterView, server: int) -> None:
    """Record in ``view`` whether a replica or block server of this machine is down because of its disk or a signal."""
    cluster = view.cluster
    last = processes.replica(cluster, server)
    is_stopped = view.rows[server]["state"] == NOT_RUNNING
    failure = last.record.failure if is_stopped else None
    is_without_blocks = last.pid is not None and server in view.blocks and not view.blocks[server].is_up
    if is_stopped or is_without_blocks:
        for directory in disks.directories_of(cluster, server):
            if why := disks.why_missing(cluster, directory):
                view.missing_disks.setdefault(server, why)
    data = cluster.data_directory(server)
    if failure in (Cause.UNREADABLE, Cause.NEWEST_LOST) and _is_unchanged_since(data, last):
        view.unreadable[server] = last.record.message
        view.only_lost_newest[server] = failure is Cause.NEWEST_LOST

    if view.rows[server]["pid"] and (death := given_up(cluster, server)):
        view.deaths_of_blocks[server] = death
    if is_stopped and (death := deaths.death_of(last)):
        # A replica that crashes at each start is taken to have unreadable data, until somebody changes that data.
        if death.is_chronic and death.cause != deaths.OUT_OF_MEMORY:
            if not _is_unchanged_since(data, last):
                return
            view.unreadable[server] = str(death)
        view.deaths[server] = death


def _is_unchanged_since(data: Path, last: Daemon) -> bool:
    """Return whether the record of a failure still applies, because nobody has touched the data since."""
    try:
        return all(path.stat().st_ctime <= last.state.written_at for path in (data, *data.iterdir()))
    except OSError:
        return False


def _ask_again_if_slow(view: ClusterView, keys: TlsIdentity, seconds: float) -> None:
    """Query the replicas or the block servers again, if hardly any have answered and the link has proved slow.

    A congested link may drop the first packets of all connections to one kind of server.  No round trip is then
    measured by which their timeout could be extended, so the round trips to the other kind of server are used.
    """
    cluster = view.cluster
    block_round_trips_s = {server: state.round_trip_s for server, state in view.blocks.items() if state.round_trip_s}
    # Each is the timeout that its round trips justify, or 0 if so few servers have answered that all could be faulty.
    replicas_s = ROUND_TRIPS * usual_time(cluster.quorums, view.status.round_trips_s)
    blocks_s = ROUND_TRIPS * usual_time(cluster.quorums, block_round_trips_s)
    if not replicas_s and blocks_s > seconds:
        view.status = direct_queries.status_as(cluster, keys, range(cluster.n), blocks_s)
    elif view.blocks and not blocks_s and replicas_s > seconds:
        view.blocks = block_servers(cluster, keys, replicas_s)


def block_servers(cluster: Cluster, keys: TlsIdentity, seconds: float = 0.0) -> dict[int, BlockServerStatus]:
    """Ask each block server for its disk usage, its number of lost blocks, and its snapshots."""
    verbs = messages.STATUS_VERBS
    question = messages.pack_question()

    def parse(server: int, payload: bytes) -> Any:
        kind, status, body = messages.parse_reply_untrusted(payload)
        if (kind, status) != (messages.QUESTION, messages.BlockStatus.OK):
            raise MalformedMessage(f"the reply to a status query is {messages.BlockStatus(status).name}")
        verb = verbs[len(calls.replies[server])]  # A server replies in the order of the requests.
        return messages.parse_answer_untrusted(verb, question, body)

    def result(server: int) -> BlockServerStatus:
        if len(calls.replies[server]) == len(verbs):
            usage, condition, catalog = calls.replies[server]
            return BlockServerStatus(True, None, usage, condition.losses, catalog, calls.round_trips_s[server])
        return BlockServerStatus(False, calls.why.get(server))

    calls = direct_queries.RequestBatch([bytes((messages.QUESTION, verb)) + question for verb in verbs], parse, seconds)
    calls.run(cluster, keys, range(cluster.n), to_blocks=True)
    return {server: result(server) for server in range(cluster.n)}


async def _inspect_snapshots(view: ClusterView, client: str, listings: list[CatalogEntry]) -> None:
    """Record in ``view`` whether the newest snapshot is crash-consistent."""
    blocks = BlockClient(view.cluster, client)
    cipher = ContentsCipher(view.cluster.contents_key(client))
    blocks.fail_fast()
    past = [listing for listing in listings if listing.at_ns < view.now * 1e9 + SKEW_NS]
    newest = max(past, default=listings[-1])
    async with blocks.running():
        with suppress(OSError):  # A scrub reports snapshots whose descriptor (head) block is lost.
            encrypted = (await blocks.get([newest.name]))[0]
            head = parse_head_untrusted(cipher.open(encrypted))
            if head is not None and not head.moment:
                view.inconsistent_snapshot = newest


async def _read_job_outcomes(cluster: Cluster, registers: Registers, records: PublishedRecords) -> None:
    """Read the outcomes of the last scrub and gc.  If this is cancelled, ``records`` stays marked as incomplete."""
    scrub = await notices.read(registers, scrubbing.REGISTER, scrubbing.ScrubNotice)
    if scrub:
        records.scrub = structs.replace(scrub, suspects=mount_heartbeats.plausible(scrub.suspects, cluster.n))
    records.missing_cause = (await missing_blocks.read(registers)).cause
    records.gc = await notices.read(registers, garbage_collection.REGISTER, garbage_collection.GcNotice) or None
    for job in jobs_on(cluster):
        record = await job_records.read(registers, job)
        if record and record.at:
            records.upkeep[job] = record
    has_begun = any(record.has_run or record.failures or record.runner for record in records.upkeep.values())
    records.lacks_upkeep = bool(jobs_on(cluster)) and not has_begun and processes.upkeep(cluster).pid is None
    records.is_scrub_unverified = scrub is False
    records.is_complete = not records.is_scrub_unverified


async def _read_records(
    cluster: Cluster, client: str, seconds: float, records: PublishedRecords, is_check: bool
) -> None:
    """Read the scrub, gc, upkeep and mount records that clients publish in registers on the replicas.

    With ``is_check`` (for ``status --check``), skip the mounts, and create the record of each upkeep job that has none,
    starting its first period.
    """
    unread = {one.name for one in cluster.clients if one.rights == "rw"}

    async def read_mounts(name: str) -> None:
        with move_on_if_stalled(seconds), suppress(QunfsError):
            listed = await mount_heartbeats.mounts_of(registers, name)
            records.mounts += [mount for mount in listed if not mount_heartbeats.is_here(cluster, mount)]
            unread.remove(name)

    async with open_registers(cluster, client=client) as registers, trio.open_nursery() as nursery:
        if not is_check:
            for name in unread:
                nursery.start_soon(read_mounts, name)
        with move_on_if_stalled(seconds), suppress(QunfsError):
            await _read_job_outcomes(cluster, registers, records)
            if is_check:
                for job in set(jobs_on(cluster)).difference(records.upkeep):
                    await job_records.current(registers, job, client)
            else:
                for job in (*JOBS, SNAPSHOT):
                    if progress := await job_progress.running(registers, job):
                        records.running[job] = progress
    records.has_all_mounts = not unread
    records.mounts.sort(key=lambda mount: (mount.host, mount.mountpoint))
