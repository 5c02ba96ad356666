"""Remember on this machine which servers were proven to lie, in one file for each in the run directory.

Clients and replicas lose their evidence when they exit, but a liar must count as faulty until its data is replaced.
Each proof names the server's *incarnation*, a number that grows when the server has lost some of its data.  It holds
until the server has been empty in a later incarnation, or until another server has taken its place.  New keys and
repairs of single objects do not end it.

A resize that is under way or cancelled ends no proof.  The new servers of a finished one are successors, even on the
same machines, since they have new keys and got their data from quorums.

A client that may write also publishes its machine's proofs, in a register that no other client may write.  It does so
again at each mount and check, in case the register was overwritten.  Others cannot verify such a claim, so it makes no
server count as faulty.  The register is void once its client has new keys or is removed.

A liar can end a proof, until its next lie, by beginning an incarnation and claiming that it was empty.  While a server
does not reply, only stored proofs outlast its repairs.  ``fsck`` cannot judge a version that fewer than b+1 other
replicas have as their newest.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Final

import trio
from msgspec import structs

from qunfs.admin.health import accusations
from qunfs.admin.health.accusations import Proof
from qunfs.admin.health.replicas import ClusterStatus, Suspect, as_suspect, identity_of
from qunfs.base import records
from qunfs.base.paths import make_folder, read_small
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.client.vfs.folder_registers import connected
from qunfs.cluster import Cluster, keys
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.evidence import Finding

_PUBLISH_S: Final = 3.0


def load(cluster: Cluster, incarnations: Sequence[int]) -> list[Suspect]:
    """Return the stored proofs that still hold, and delete those that a rebuild has ended.

    ``incarnations`` has the incarnation in which each server was last empty.  With all zeros, no proof is deleted.
    """
    found = []
    for server, incarnation in enumerate(incarnations):
        with suppress(OSError, records.BadRecord):
            path = _path(cluster, server)
            proof = records.load(Proof, read_small(path))
            if proof.incarnation < incarnation:
                path.unlink()
            elif proof.identity == identity_of(cluster, server):
                found.append(structs.asdict(proof) | {"server": server, "proof": True})
    return found


def last_empty_of(status: ClusterStatus, unknown: Sequence[int] | None = None) -> list[int]:
    """Return the incarnation in which each server was last empty.

    For a server that is silent or cannot tell, the result is its entry in ``unknown``, or 0 without that list.
    """
    last_empty = list(unknown or [0] * status.cluster.n)
    for server, incarnation in enumerate(status.incarnations()):
        if server in status.replicas:
            empty_in = status.replicas[server].empty_in(incarnation)
            if empty_in is not None:
                last_empty[server] = empty_in
    return last_empty


def remember(cluster: Cluster, incarnations: Sequence[int], suspects: Iterable[Suspect]) -> bool:
    """Store the first proof against each server's latest incarnation, and return whether any was new.

    A suspect that names no incarnation is about the one in ``incarnations``.  Write errors are ignored.
    """
    proven = [{"incarnation": incarnations[suspect["server"]]} | suspect for suspect in suspects if suspect["proof"]]
    if not proven:
        return False
    # Keep only the proof against each server's latest incarnation, and only if the stored one is older.
    new = {proof["server"]: proof for proof in sorted(proven, key=lambda proof: proof["incarnation"])}
    for stored in load(cluster, [0] * cluster.n):
        server = stored["server"]
        if server in new and stored["incarnation"] >= new[server]["incarnation"]:
            del new[server]
    for server, suspect in list(new.items()):
        times = {"first": int(suspect["first"]), "last": int(suspect["last"])}
        try:
            proof = records.convert(Proof, suspect | times | {"identity": identity_of(cluster, server)})
            make_folder(cluster.run_directory)
            keys.replace(_path(cluster, server), records.save(proof), 0o644, writer=os.urandom(4).hex())
        except OSError, records.BadRecord:
            del new[server]
    return bool(new)


def note(core: QuClient, reporter: str, findings: Iterable[Finding], with_macs: bool = False) -> bool:
    """Remember a client's proofs, and return whether any was new.

    Some findings rest on servers rejecting each other's MACs, which also happens when correct servers use different
    versions of cluster.toml.  They count only with ``with_macs``, which says that the caller has ruled that out.
    """
    current = [finding for finding in core.still_valid(findings) if with_macs or not finding.others]
    suspects = [
        as_suspect(finding) | {"told_by": reporter, "incarnation": core.incarnation_of(finding)} for finding in current
    ]
    return remember(core.cluster, core.incarnations(), suspects)


async def share(core: QuClient) -> bool:
    """Publish this machine's proofs for the other machines.  Return False if that should be tried again."""
    cluster = core.cluster
    incarnations = core.incarnations()
    proofs = load(cluster, [0] * cluster.n)
    if not proofs or core.principal.rights != "rw":
        return True
    is_done = False
    try:
        # Without the shield, a mount that ends just after it has found a proof would tell nobody.
        with trio.CancelScope(shield=True), move_on_if_stalled(_PUBLISH_S):
            # Some commands use only the block servers, and never connect ``core``.
            opened = nullcontext(core.registers()) if core.is_running else connected(cluster, core.principal.name)
            async with opened as registers:
                await accusations.publish(registers, incarnations, proofs)
            is_done = True
    except* QunfsError, OSError:
        pass
    return is_done


async def keep(core: QuClient, reporter: str, findings: Iterable[Finding]) -> None:
    """Remember and publish the proofs of a client that is about to end, even if it is being cancelled."""
    if note(core, reporter, findings):
        await share(core)


def _path(cluster: Cluster, server: int) -> Path:
    return cluster.run_directory / f"proof-{cluster.label(server)}.json"
