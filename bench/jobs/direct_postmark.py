"""Replay PostMark's actions as the MetadataService calls that a mount would make, without kernel or file data."""

import secrets
import time
from array import array
from collections.abc import Iterable
from dataclasses import asdict
from itertools import groupby
from typing import Final

from qunfs.bench.harness.metered_service import MeteredService, require_ok, step
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.jobs import postmark_trace
from qunfs.bench.jobs.postmark_program import Counts, Phase
from qunfs.bench.jobs.postmark_trace import Action, ActionKind
from qunfs.nfs.types import createmode3, nfs_fh3, sattr3
from qunfs.objects.ids import ROOT

STEP_EVERY: Final = 200
_STORE: Final = bytes(range(16))
"""Dummy id of the local contents folder that supposedly holds the files' data.  SETATTR sends it with each size."""


class PostmarkReplayer:
    """A directory in which PostMark's actions are replayed as MetadataService calls."""

    def __init__(self, bench: MeteredService, directory: nfs_fh3) -> None:
        self._service = bench.service
        self._credentials = bench.credentials
        self._directory = directory
        self._files: dict[str, nfs_fh3] = {}
        self.done = dict.fromkeys(ActionKind, 0)

    def counts(self) -> Counts:
        """Return the number of actions of each kind so far, as in PostMark's report."""
        return Counts(
            *(self.done[kind] for kind in (ActionKind.CREATE, ActionKind.READ, ActionKind.APPEND, ActionKind.DELETE))
        )

    async def do(self, action: Action) -> int | None:
        """Make the calls that a mount would make for an action.  For a read or append, return the size seen at open."""
        self.done[action.kind] += 1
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


async def run_postmark(bench: MeteredService) -> Figures:
    """Replay all PostMark phases.  Return the transactions' results, the phase durations and the action counts."""
    task = bench.task
    name = f"mail-{secrets.token_hex(6)}".encode()
    reply = await bench.service.mkdir(bench.credentials, ROOT, name, sattr3(mode=0o755))
    require_ok(reply.status, "MKDIR")
    mailbox = PostmarkReplayer(bench, reply.obj)
    figures: Figures = {}
    times = dict.fromkeys((Phase.CREATION, Phase.TRANSACTIONS, Phase.DELETION), 0.0)
    for phase, actions in groupby(postmark_trace.actions(task.files, task.transactions), lambda action: action.phase):
        step(f"PostMark, direct: {phase}")
        began = time.monotonic()
        if phase is Phase.TRANSACTIONS:
            figures = await _transactions(bench, mailbox, actions)
        else:
            for action in actions:
                await mailbox.do(action)
        times[phase] = time.monotonic() - began
    require_ok((await bench.service.rmdir(bench.credentials, ROOT, name)).status, "RMDIR")
    counts = mailbox.counts()
    return {**figures, **{f"{phase}_s": round(seconds, 3) for phase, seconds in times.items()}, **asdict(counts)}


async def _transactions(bench: MeteredService, mailbox: PostmarkReplayer, actions: Iterable[Action]) -> Figures:
    """Run and time the transactions, each of which is one or two actions."""
    latencies: array[int] = array("Q")
    clock = time.monotonic_ns
    start = await bench.begin()
    for number, of_transaction in groupby(actions, lambda action: action.transaction):
        began = clock()
        for action in of_transaction:
            await mailbox.do(action)
        latencies.append(clock() - began)
        if number is not None and number % STEP_EVERY == 0:
            step(f"PostMark, direct: {number} of {bench.task.transactions} transactions")
    return await bench.end(start, latencies)
