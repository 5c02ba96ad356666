"""Replay PostMark's actions as the MetadataService calls that a mount would make, without kernel or file data."""

import os
import secrets
import time
from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from typing import ClassVar, Final

from qunfs.bench.cells.monitor import observed
from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.postmark import PostMark, case_of, record
from qunfs.bench.jobs.postmark_program import Counts, Phase, Result, require_size
from qunfs.bench.jobs.postmark_trace import Action, ActionKind
from qunfs.bench.jobs.service_calls import require_ok
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter, Timed
from qunfs.bench.measure.usage import rss_mb
from qunfs.bench.rows import Case, Kind
from qunfs.bench.system import scratch_name
from qunfs.client.driver.client import QuClient, open_client
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfs_fh3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

_PROGRESS_EVERY: Final = 200
_STORE: Final = bytes(range(16))
"""Dummy id of the local contents folder that supposedly holds the files' data.  SETATTR sends it with each size."""


@dataclass
class DirectPostMark(Job):
    """PostMark's operations on names and attributes, replayed through the client library without a mount."""

    kinds: ClassVar[frozenset[Kind]] = frozenset({Kind.QUNFS})

    files: int = PostMark.files
    transactions: int = PostMark.transactions

    @property
    def case(self) -> Case:
        return replace(case_of(self.files, self.transactions), variant="direct")

    @property
    def needs(self) -> Needs:
        return Needs(is_temporary=True)

    def check(self) -> None:
        require_size(self.files, self.transactions)
        postmark_trace.counts(self.files, self.transactions)

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        if system.cluster.replicates_contents:
            raise LocalError("the replay stores no data, and so needs --contents local")
        trace = [*postmark_trace.actions(self.files, self.transactions)]
        name = scratch_name().encode()
        with observed(system, open_client(system.cluster, system.clients[-1], REGISTRY)) as client:
            replayer = PostmarkReplayer(client.core, client.n)
            client.run(lambda _: replayer.enter(name))

            async def replay(phase: Phase, timed: Timed, core: QuClient) -> None:
                steps = groupby((action for action in trace if action.phase is phase), lambda one: one.transaction)
                counters = core.statistics()
                cpu_s = time.thread_time()
                timed.latencies_ns = latencies_ns = []
                for number, actions in steps:
                    if not (number or 0) % _PROGRESS_EVERY:
                        meter.progress(f"{phase} {number / self.transactions:.0%}" if number else phase)
                    began = time.monotonic_ns()
                    for action in actions:
                        await replayer.do(action)
                    latencies_ns.append(time.monotonic_ns() - began)
                timed.client_cpu_s = time.thread_time() - cpu_s
                timed.counters = {name: count - counters.get(name, 0) for name, count in core.statistics().items()}
                timed.seconds = sum(latencies_ns) / 1e9

            client.run(partial(replay, Phase.CREATION, creation := Timed()))
            with meter.timed() as timed:
                client.run(partial(replay, Phase.TRANSACTIONS, timed))
            client.run(partial(replay, Phase.DELETION, deletion := Timed()))
            client.run(lambda _: replayer.leave(name))
        seconds = creation.seconds, timed.seconds, deletion.seconds
        result = Result(self.files, self.transactions, replayer.counts(), *seconds, errors=())
        result.check(postmark_trace.counts(self.files, self.transactions))
        record(timed, result)
        timed.client_mb = rss_mb(os.getpid())


class PostmarkReplayer:
    """A directory, at first the root, in which PostMark's actions are replayed.  Its methods raise LocalError."""

    def __init__(self, core: QuClient, servers: int) -> None:
        self._service = MetadataService(core, servers, secrets.randbits)
        self._credentials = Credentials(os.getuid(), os.getgid())
        self._directory: nfs_fh3 = ROOT
        self._files: dict[str, nfs_fh3] = {}
        self._done = Counter[ActionKind]()

    def counts(self) -> Counts:
        """Return the number of actions of each kind so far, as in PostMark's report."""
        return postmark_trace.as_counts(self._done)

    async def enter(self, name: bytes) -> nfs_fh3:
        """Go on in a new directory below the root, and return it."""
        reply = await self._service.mkdir(self._credentials, ROOT, name, sattr3(mode=0o755))
        require_ok(reply.status, "MKDIR")
        self._directory = reply.obj
        return reply.obj

    async def leave(self, name: bytes) -> None:
        """Remove that directory, which must be empty."""
        require_ok((await self._service.rmdir(self._credentials, ROOT, name)).status, "RMDIR")

    async def names(self) -> list[str]:
        """Return the first of the names in the directory."""
        listing = await self._service.page(self._credentials, self._directory, 0, 4096)
        require_ok(listing.status, "READDIR")
        return [entry.name.decode() for entry in listing.entries if entry.name not in (b".", b"..")]

    async def do(self, action: Action) -> int | None:
        """Make the calls that a mount would make for an action.  For a read or append, return the size seen at open."""
        self._done[action.kind] += 1
        name = action.name.encode()
        if action.kind is ActionKind.CREATE:
            reply = await self._service.create(
                self._credentials, self._directory, name, createmode3.GUARDED, sattr3(mode=0o644)
            )
            require_ok(reply.status, "CREATE")
            self._files[action.name] = reply.obj
            await self._wrote(action)
        elif action.kind is ActionKind.DELETE:
            file = self._files.pop(action.name)
            require_ok((await self._service.remove(self._credentials, self._directory, name, file)).status, "REMOVE")
        else:
            opened = await self._service.getattr(self._credentials, self._files[action.name])
            require_ok(opened.status, "GETATTR")
            if action.kind is ActionKind.APPEND:
                await self._wrote(action)
            return opened.obj_attributes.size if opened.obj_attributes else None
        return None

    async def _wrote(self, action: Action) -> None:
        wrote = sattr3(size=action.size, wrote=True, store=_STORE)
        require_ok((await self._service.setattr(self._credentials, self._files[action.name], wrote)).status, "SETATTR")
