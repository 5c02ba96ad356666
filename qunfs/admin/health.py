"""``qunfs status --check`` gives one verdict, with the exit codes of monitoring plug-ins."""

import traceback
from collections.abc import Iterator
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

import trio

from qunfs import cluster
from qunfs.admin import links, upkeep_health
from qunfs.admin.asking import status_through
from qunfs.admin.block_news import BlockNews
from qunfs.admin.cluster_status import ClusterStatus
from qunfs.admin.disks import are_too_full
from qunfs.admin.older import forked, newest
from qunfs.admin.probing import probe_blocks, probe_names
from qunfs.admin.rebuilding import STARTING
from qunfs.admin.resize_status import ResizeStatus, Stage, in_use
from qunfs.admin.suspects import suspects
from qunfs.base.exception_groups import main_error
from qunfs.base.system_errors import is_expected
from qunfs.base.words import counted, in_words
from qunfs.blocks.placing import copies
from qunfs.cluster import FILE_NAME, Client, Cluster
from qunfs.driver.client import open_client
from qunfs.driver.registers import open_registers
from qunfs.host import mounts
from qunfs.objects import REGISTRY
from qunfs.protocol.client.passes import View
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.upkeep import records
from qunfs.upkeep.schedule import Record


class Health(IntEnum):
    """The health is also the exit code."""

    HEALTHY = 0
    DEGRADED = 1
    DOWN = 2
    UNKNOWN = 3


class Verdict(NamedTuple):
    """A verdict says what a check has found."""

    health: Health
    summary: str
    problems: tuple[str, ...] = ()


def verdict(directory: Path, client: str | None, seconds: float) -> Verdict:
    """Check a cluster.  Whatever goes wrong in the check itself gives UNKNOWN."""
    try:
        loaded = in_use(cluster.load(directory), client)
        return trio.run(_Check(loaded, loaded.client(client), seconds).run)
    except Exception as error:  # even a bug must not end with 1, which says that the cluster works
        return Verdict(Health.UNKNOWN, _why_unknown(main_error(error)))


def _why_unknown(error: BaseException) -> str:
    if not is_expected(error):
        traceback.print_exception(error)
    return in_words(error)


class _Check:
    """A check asks, reads and writes all at once, so that the time-outs do not add up."""

    def __init__(self, loaded: Cluster, client: Client, seconds: float) -> None:
        if client.rights != "rw":
            raise LocalError(f"{client.name} may only read: check with a --client that may write")
        self._loaded, self._client, self._seconds = loaded, client, seconds
        self._failure: str | None = None
        self._block_faults: dict[int, str] = {}
        self._upkeep: dict[str, Record] = {}
        self._news = BlockNews(loaded)

    async def run(self) -> Verdict:
        async with trio.open_nursery() as nursery:
            if self._loaded.replicates_contents:
                nursery.start_soon(self._try_blocks)
                nursery.start_soon(self._read_upkeep)
                nursery.start_soon(self._news.ask, self._client.name, self._seconds)
            status, liars = await self._try_replicas()
        problems = tuple(self._problems(status, liars))
        if self._failure and self._loaded.resize is not None:
            resize = await trio.to_thread.run_sync(ResizeStatus, status, self._client.name)
            if resize.stage is Stage.SEALED:
                return Verdict(Health.DOWN, resize.line())
        if failure := self._failure or self._what_cannot_be_written(status):
            return Verdict(Health.DOWN, failure, problems)
        if problems:
            return Verdict(Health.DEGRADED, f"reads and writes work; {counted(len(problems), 'problem')}", problems)
        blocks = f" and {counted(self._loaded.n, 'block server')}" if self._loaded.replicates_contents else ""
        return Verdict(Health.HEALTHY, f"reads and writes work, with {counted(self._loaded.n, 'replica')}{blocks}")

    async def _try_blocks(self) -> None:
        self._block_faults = await probe_blocks(self._loaded, self._client, self._seconds)

    async def _read_upkeep(self) -> None:
        """Read the records of upkeep.  A failure is ignored, since its cause shows as another problem."""
        async with open_registers(self._loaded, client=self._client.name) as registers:
            with trio.move_on_after(self._seconds), suppress(QunfsError):
                for job in upkeep_health.jobs_on(self._loaded):
                    self._upkeep[job] = await records.current(registers, job, self._client.name)

    async def _try_replicas(self) -> tuple[ClusterStatus, set[int]]:
        """Return the replicas' status, and those of them that are proven to lie."""

        async def probe() -> None:
            self._failure = await probe_names(core, self._client, self._seconds)

        async with (
            open_client(self._loaded, self._client.name, REGISTRY, view=View.REPLICAS, follows=False) as core,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(probe)
            status = await status_through(core, self._seconds)
        known = suspects(status, mounts.records(self._loaded))
        seen = {finding.server for finding in core.findings() if finding.proof}
        return status, seen | {suspect["server"] for suspect in known if suspect["proof"]}

    def _what_cannot_be_written(self, status: ClusterStatus) -> str | None:
        quorums, working = self._loaded.quorums, self._loaded.n - len(self._block_faults)
        if are_too_full(status):
            return "nothing can be created: too few replicas have free space"
        if self._block_faults and working < copies(quorums):
            return f"a block was stored by {counted(working, 'block server')}, and needs {copies(quorums)}"
        return None

    def _problems(self, status: ClusterStatus, liars: set[int]) -> Iterator[str]:
        latest, forks = newest(status), forked(status)
        for server in range(self._loaded.n):
            if cause := status.cause(server):
                yield f"replica {server}: {cause}"
            if one := status.replicas.get(server):
                faults = {
                    "is learning its data from the others": one.is_rebuilding,
                    STARTING: one.is_starting,
                    "serves, but too few others have noted how recent its data is": one.is_unnoted,
                    "disk full": one.is_full,
                    "has damaged data": one.count("damaged_objects"),
                    "goes by an older cluster.toml": (one.file_version or latest) < latest,
                    "goes by a fork of this machine's cluster.toml": server in forks,
                }
                yield from (f"replica {server}: {text}" for text, is_so in faults.items() if is_so)
        if self._loaded.resize is not None and self._loaded.is_new_set:
            yield f"this machine lacks the last {FILE_NAME} of a resize, so upkeep and commands fail; see: qunfs status"
        yield from links.complaints(status)
        yield from (f"block server {server}: {fault}" for server, fault in self._block_faults.items())
        yield from (f"server {server}: proven to lie" for server in sorted(liars))
        up_s = sorted([0] * len(status.silent()) + [one.count("uptime_s") for one in status.replicas.values()])
        yield from upkeep_health.complaints(self._loaded, self._upkeep, up_s[len(up_s) // 2])
        yield from self._news.complaints(up_s[len(up_s) // 2])
