"""Publish and read *accusations*: the proofs against servers that clients claim to have.

Each client publishes them for other machines in a register (a small named value on the replicas) that only it may
write.  A reader cannot verify them, and a client may lie.  So they are shown, but make no server count as faulty.
:mod:`.proofs` explains incarnations, and keeps the proofs that this machine has found itself.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import trio
from msgspec import structs

from qunfs.admin.health.replicas import Suspect, hearsay, identity_of
from qunfs.base import records
from qunfs.base.records import Natural
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Cluster
from qunfs.maintenance.upkeep import notices
from qunfs.protocol.model.errors import QunfsError
from qunfs.registers.variants import u_dissemination


class Proof(notices.Printable, frozen=True):
    """A stored or published proof against a server.  Times are seconds since the epoch."""

    server: Natural
    incarnation: Natural
    count: Natural
    first: Natural
    last: Natural
    identity: str
    evidence: str
    text: str
    told_by: str


class _Notice(notices.Notice, frozen=True):
    proofs: list[Any]
    """Unchecked, so that one bad entry does not hide the others."""


async def publish(registers: Registers, incarnations: Sequence[int], proofs: Sequence[Suspect]) -> None:
    """Add proofs to the client's register, which its other machines may use too.  May raise QunfsError."""
    client = registers.principal.name
    published = await _read(registers, client, incarnations)
    known = {server: proof.incarnation for server, proof in published.items()}
    own = records.valid_items(Proof, proofs)
    if new := {proof.server: proof for proof in own if proof.incarnation > known.get(proof.server, -1)}:
        await notices.post(registers, _register(client), client, _Notice(list((published | new).values())))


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
            current = [structs.asdict(proof) for proof in published if proof.incarnation >= since[proof.server]]
            found.extend(hearsay(current, f"client {name}"))

    async with registers.running(connect_s=0), trio.open_nursery() as nursery:
        for one in cluster.clients:
            nursery.start_soon(read, one.name)
    return sorted(found, key=lambda one: one["told_by"])


async def _read(registers: Registers, client: str, incarnations: Sequence[int]) -> dict[int, Proof]:
    """Return a client's well-formed accusations of the servers' present and earlier incarnations, by server."""
    notice = await notices.read(registers, _register(client), _Notice)
    published = notice.proofs if notice and notice.client == client else ()
    present = {(server, identity_of(registers.cluster, server)): number for server, number in enumerate(incarnations)}
    proofs = {}
    for proof in records.valid_items(Proof, published):
        # An accusation of a future incarnation would outlast every rebuild of the server.
        latest = present.get((proof.server, proof.identity), -1)
        if proof.incarnation <= latest and notices.is_past(max(proof.first, proof.last)):
            proofs[proof.server] = proof
    return proofs


def _register(client: str) -> str:
    return f"mounts/{client}/proofs"
