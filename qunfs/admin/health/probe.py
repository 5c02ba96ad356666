"""Test the cluster with a real read and write, for ``qunfs status --check``.

A monitor may run this every minute for years, so it must not accumulate data.  It increments one shared counter at the
replicas, and stores one small block at each block server, which is either deleted or always the same.
"""

import errno
import os
from contextlib import suppress
from typing import Final

import msgpack
import trio

from qunfs.admin.health import proofs, replicas
from qunfs.admin.health.view import ProbeResult
from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import QuClient, open_client
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Client, Cluster
from qunfs.cluster.credentials import credentials_of, missing_volume
from qunfs.cluster.model import is_upkeep_client
from qunfs.maintenance.scan.stragglers import deadline_for_rest
from qunfs.net.blocks.names import SEALED_BYTES_MAX, name_of
from qunfs.nfs.calls import parse_answer, query_call
from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE, DIRECTORY_TYPE, RESERVED_MAX, ROOT
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, NoSpace, OutcomeUnknown, Unrepairable, cause_of
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID
from qunfs.protocol.model.quorum import mask_of

COUNTER: Final = RESERVED_MAX
"""Id of the counter object that all health probes increment.  A temporary file per probe would leave records."""
_BLOCK: Final = b"qunfs status --check"


async def run_probe(cluster: Cluster, client: Client, seconds: float, result: ProbeResult) -> None:
    """Probe the replicas and the block servers concurrently, and store the outcome in ``result``."""
    try:
        if cluster.replicates_contents:
            cluster.contents_key(client.name)
    except LocalError as error:
        result.key_failure = str(error)

    async def blocks() -> None:
        result.block_failures = await probe_blocks(cluster, client, seconds)

    async with trio.open_nursery() as nursery:
        if cluster.replicates_contents:
            nursery.start_soon(blocks)
        async with open_client(cluster, client.name, REGISTRY, view=View.REPLICAS, follows=False) as core:
            try:
                result.failure = await probe_names(core, client, seconds)
            except (Unrepairable, OutcomeUnknown) as error:
                cause = cause_of(error)
                if not isinstance(cause, Unrepairable):
                    raise
                result.failure = str(cause)
            if result.failure:
                replicas.require_admitted(cluster, core.why_unreached())
            result.liars = {finding.server for finding in core.findings() if finding.proof}
            proofs.note(core, "status --check", core.findings())
            if not result.failure:
                await proofs.share(core)


async def probe_names(core: QuClient, client: Client, seconds: float) -> str | None:
    """Read the root, increment a counter and read it back.  Return the failure, if any.  Raises OperationRefused."""
    who = credentials_of(client)
    counter = ((COUNTER, COUNTER_TYPE),)
    step = "read"
    with move_on_if_stalled(seconds):
        (root,) = await core.query(query_call(who, "attr.getattr", client.volume or ROOT))
        if not parse_answer(root.value).ok:
            if client.volume:
                raise missing_volume(client.name)
            return "there is no root directory; is a dump being loaded?"
        step = "write"
        if top := client.volume:  # The counter is outside the volume, so send a no-op update of its top instead.
            with suppress(NoSpace):  # This is how a completed VOID is reported.
                await core.update(Call(VOID, ((top, DIRECTORY_TYPE),), NO_ARGUMENT, who, top, everyone=True))
            return None
        try:
            written = await core.update(Call("counter.increment", counter, NO_ARGUMENT, who, COUNTER, everyone=True))
        except NoSpace:
            return "a write was refused: the disks are full"
        (read,) = await core.query(Call("counter.fetch", counter, NO_ARGUMENT, who))
        if msgpack.unpackb(read.value) >= msgpack.unpackb(written):  # Other probes may have raised it further.
            return None
        return "a write was not read back"
    return f"a {step} did not finish in {seconds:g} s"


async def probe_blocks(cluster: Cluster, client: Client, seconds: float) -> dict[int, str]:
    """Write and read a block at each block server, and return the failures by server.  Raises LocalError.

    Each server's timeout restarts with every step that succeeds, so that a distant one is not failed.  A liar could use
    that to drag the check out.  So once all unfinished servers could be faulty, they share one last deadline.
    """
    blocks = BlockClient(cluster, client.name)
    faults: dict[int, str | None] = dict.fromkeys(range(cluster.n), "time-out")
    over_quota = []
    unfinished = set(faults)
    block = _BLOCK
    if is_upkeep_client(client):  # It deletes its block afterwards.  Other clients may not, so they reuse one.
        block += os.urandom(16)

    async def probe(server: int) -> None:
        with move_on_if_stalled(seconds, server):
            # Retry, because the client's own timeouts may be shorter than ``seconds``.
            while faults[server] == "time-out":
                try:
                    faults[server] = await _probe_server(blocks, server, block)
                except OSError as error:
                    is_silent = error.errno == errno.EHOSTUNREACH
                    reason = blocks.why_unreached().get(server)
                    faults[server] = replicas.cause_of(reason) if is_silent else str(error.strerror)
                    if error.errno == errno.EDQUOT:
                        over_quota.append(server)
                    if server not in blocks.unreached() and trio.current_time() > began + seconds:
                        break  # Its replies to the first requests would restart the timeout for ever.
                    await trio.sleep(0.1)
            if faults[server] is None and is_upkeep_client(client):
                with suppress(OSError):  # The next gc deletes what is left.
                    await blocks.condemn(server, [name_of(block)], (await blocks.usage(server)).now_ns + 1)
                    await blocks.delete(server, [name_of(block)], (await blocks.usage(server)).now_ns + 1)
        unfinished.remove(server)
        # If all unfinished servers could be faulty, they get one last deadline.
        if not cluster.quorums.exceeds_faulty(mask_of(list(unfinished))):
            scope.deadline = min(scope.deadline, max(began + total_s, deadline_for_rest(began, 0.0)))

    async with blocks.running(), trio.open_nursery() as nursery:
        scope = nursery.cancel_scope
        began = trio.current_time()
        total_s = 2 * seconds if blocks.unreached() else seconds  # A handshake has its own time, as in a status query.
        for server in range(cluster.n):
            nursery.start_soon(probe, server)
    if len(over_quota) > cluster.b:
        raise LocalError(f"the quota of {client.name} is used up: check with another --client")
    return {server: fault for server, fault in faults.items() if fault}


async def _probe_server(blocks: BlockClient, server: int, block: bytes) -> str | None:
    """Write and read a block at one server, and return the failure, if any."""
    if (await blocks.usage(server)).free < SEALED_BYTES_MAX:
        return "disk full"
    name = name_of(block)
    await blocks.put_to(server, {name: block})
    (back,) = await blocks.get_from(server, [name])
    return "did not return the block that it took" if back is None else None
