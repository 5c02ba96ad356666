"""The proofs that clients publish for other machines, each client in a register that only it may write.

Nobody can verify them, and a client may lie.  So they are shown, but make no server count as faulty.
"""

from collections.abc import Sequence
from contextlib import suppress

import trio

from qunfs.admin.health.replicas import PROOF_FIELDS, Suspect, hearsay, identity_of
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Cluster
from qunfs.maintenance.upkeep import notices
from qunfs.protocol.model.errors import QunfsError
from qunfs.registers.variants import u_dissemination


async def publish(cluster: Cluster, client: str, incarnations: Sequence[int], proofs: Sequence[Suspect]) -> None:
    """Add proofs to a client's register, which its other machines may use too.  May raise QunfsError."""
    registers = Registers(cluster, u_dissemination(cluster.t), client)
    async with registers.running(connect_s=0):
        there = await _read(registers, client, incarnations)
        known = {server: one["incarnation"] for server, one in there.items()}
        if new := [one for one in proofs if one["incarnation"] > known.get(one["server"], -1)]:
            told = there | {one["server"]: notices.shaped(one, PROOF_FIELDS) for one in new}
            await notices.post(registers, _register(client), client, {"proofs": list(told.values())})


async def collect(
    cluster: Cluster, client: str, incarnations: Sequence[int], seconds: float, last_empty: Sequence[int] = ()
) -> list[Suspect]:
    """Return the accusations of all clients that can be read in time.

    Omit those from before the incarnation in which a server was last empty, which by default is the present one.
    """
    since = last_empty or incarnations
    registers = Registers(cluster, u_dissemination(cluster.t), client)
    found = list[Suspect]()

    async def read(name: str) -> None:
        with move_on_if_stalled(seconds), suppress(QunfsError):
            told = (await _read(registers, name, incarnations)).values()
            found.extend(hearsay([one for one in told if one["incarnation"] >= since[one["server"]]], f"client {name}"))

    async with registers.running(connect_s=0), trio.open_nursery() as nursery:
        for one in cluster.clients:
            nursery.start_soon(read, one.name)
    return sorted(found, key=lambda one: one["told_by"])


async def _read(registers: Registers, client: str, incarnations: Sequence[int]) -> dict[int, Suspect]:
    """Return a client's well-formed accusations of the servers' present and earlier incarnations, by server."""
    notice = await notices.read(registers, _register(client), {"proofs": list})
    told = notice["proofs"] if notice and notice["client"] == client else ()
    present = {(server, identity_of(registers.cluster, server)): number for server, number in enumerate(incarnations)}
    return {
        one["server"]: one
        for one in (notices.shaped(one, PROOF_FIELDS) for one in told)
        if one
        and 0 <= one["incarnation"] <= present.get((one["server"], one["identity"]), -1)
        and notices.is_past(max(one["first"], one["last"]))
    }


def _register(client: str) -> str:
    return f"mounts/{client}/proofs"
