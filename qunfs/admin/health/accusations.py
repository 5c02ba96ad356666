"""Publish and read *accusations*: the proofs against servers that clients claim to have.

Each client publishes them for other machines in a register (a small named value on the replicas) that only it may
write.  A reader cannot verify them, and a client may lie.  So they are shown, but make no server count as faulty.
:mod:`.proofs` explains incarnations, and keeps the proofs that this machine has found itself.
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


async def publish(registers: Registers, incarnations: Sequence[int], proofs: Sequence[Suspect]) -> None:
    """Add proofs to the client's register, which its other machines may use too.  May raise QunfsError."""
    client = registers.principal.name
    published = await _read(registers, client, incarnations)
    known = {server: proof["incarnation"] for server, proof in published.items()}
    if new := [proof for proof in proofs if proof["incarnation"] > known.get(proof["server"], -1)]:
        merged = published | {proof["server"]: notices.shaped(proof, PROOF_FIELDS) for proof in new}
        await notices.post(registers, _register(client), client, {"proofs": list(merged.values())})


async def collect(
    cluster: Cluster, client: str, incarnations: Sequence[int], seconds: float, last_empty: Sequence[int] = ()
) -> list[Suspect]:
    """Return the accusations of all clients that can be read in time.

    ``incarnations`` has each server's present incarnation, and ``last_empty`` the one in which it last started without
    data (by default the present one).  Accusations from before that start concern discarded data, and are omitted.
    """
    since = last_empty or incarnations
    registers = Registers(cluster, u_dissemination(cluster.t), client)
    found = list[Suspect]()

    async def read(name: str) -> None:
        with move_on_if_stalled(seconds), suppress(QunfsError):
            published = (await _read(registers, name, incarnations)).values()
            current = [proof for proof in published if proof["incarnation"] >= since[proof["server"]]]
            found.extend(hearsay(current, f"client {name}"))

    async with registers.running(connect_s=0), trio.open_nursery() as nursery:
        for one in cluster.clients:
            nursery.start_soon(read, one.name)
    return sorted(found, key=lambda one: one["told_by"])


async def _read(registers: Registers, client: str, incarnations: Sequence[int]) -> dict[int, Suspect]:
    """Return a client's well-formed accusations of the servers' present and earlier incarnations, by server."""
    notice = await notices.read(registers, _register(client), {"proofs": list})
    published = notice["proofs"] if notice and notice["client"] == client else ()
    present = {(server, identity_of(registers.cluster, server)): number for server, number in enumerate(incarnations)}
    proofs = {}
    for entry in published:
        proof = notices.shaped(entry, PROOF_FIELDS)
        if not proof:
            continue
        # An accusation of a future incarnation would outlast every rebuild of the server.
        latest = present.get((proof["server"], proof["identity"]), -1)
        if 0 <= proof["incarnation"] <= latest and notices.is_past(max(proof["first"], proof["last"])):
            proofs[proof["server"]] = proof
    return proofs


def _register(client: str) -> str:
    return f"mounts/{client}/proofs"
