"""This machine's memory of the servers that were proven to lie: a file for each, in the run directory.

A proof holds until the server has been rebuilt, and so has a later incarnation, or until another server has taken its
place.  New keys alone do not end it.  See docs/internals/protocol.md, "Evidence".
"""

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from qunfs.base.paths import creating, give_to_owner, make_folder, read_small, replacing
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient
from qunfs.driver.timeouts import move_on_if_stalled
from qunfs.health.replicas import PROOF_FIELDS, Suspect, as_suspect, identity_of
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.evidence import Finding

_PUBLISH_S: Final = 3.0


def recall(cluster: Cluster, incarnations: Sequence[int]) -> list[Suspect]:
    """Return the proofs that still hold, given each server's incarnation, and delete those of rebuilt servers."""
    found = []
    for server, incarnation in enumerate(incarnations):
        with suppress(OSError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
            stored = json.loads(read_small(path := _path(cluster, server)))
            proof = {name: kind(stored[name]) for name, kind in PROOF_FIELDS.items()}
            if proof["incarnation"] < incarnation:
                path.unlink()
            elif proof["identity"] == identity_of(cluster, server):
                found.append(proof | {"server": server, "proof": True})
    return found


def remember(cluster: Cluster, incarnations: Sequence[int], suspects: Iterable[Suspect]) -> bool:
    """Store the first proof against each server, and return whether any was new.  Write errors are ignored."""
    new = {one["server"]: one for one in suspects if one["proof"]}
    for known in recall(cluster, incarnations) if new else ():
        new.pop(known["server"], None)
    for server, suspect in list(new.items()):
        proof = suspect | {"identity": identity_of(cluster, server), "incarnation": incarnations[server]}
        try:
            make_folder(cluster.run_directory)
            with replacing(_path(cluster, server)) as draft, creating(draft, 0o644) as file:
                file.write(json.dumps({name: kind(proof[name]) for name, kind in PROOF_FIELDS.items()}).encode())
                give_to_owner(draft)
        except OSError:
            del new[server]
    return bool(new)


def note(core: QuClient, teller: str, findings: Iterable[Finding], with_macs: bool = False) -> bool:
    """Remember a client's proofs, and return whether any was new.

    Servers with different keys also dispute each other's MACs.  Give ``with_macs`` only if that was ruled out.
    """
    current = [one for one in core.still_valid(findings) if with_macs or not one.others]
    return remember(core.cluster, core.incarnations(), [as_suspect(one) | {"told_by": teller} for one in current])


async def share(core: QuClient) -> bool:
    """Publish this machine's proofs for the other machines.  Return False if that should be tried again."""
    cluster, incarnations = core.cluster, core.incarnations()
    if not (proofs := recall(cluster, incarnations)) or core.principal.rights != "rw":
        return True
    from qunfs.health import accusations  # It is slow to load, and most processes never need it.

    is_done = False
    try:
        # Shield it, or a mount that ends just after it has found a proof would tell nobody.
        with trio.CancelScope(shield=True), move_on_if_stalled(_PUBLISH_S):
            await accusations.publish(cluster, core.principal.name, incarnations, proofs)
            is_done = True
    except* (QunfsError, OSError):
        pass
    return is_done


async def keep(core: QuClient, teller: str, findings: Iterable[Finding]) -> None:
    """Remember and publish the proofs of a client that is about to end, even if it is being cancelled."""
    if note(core, teller, findings):
        await share(core)


def _path(cluster: Cluster, server: int) -> Path:
    return cluster.run_directory / f"proof-{cluster.label(server)}.json"
