"""This module tells whose clock is off and how far.  Beyond a bound, a correct replica refuses a client's changes."""

from typing import Final

from qunfs.admin.asking import answers_of, with_client
from qunfs.admin.cluster_status import REFUSED_S, ClusterStatus
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient
from qunfs.protocol.model.errors import LocalError, ahead_or_behind
from qunfs.protocol.model.quorum import mask_of

WORTH_TELLING_S: Final = 5.0
"""Clocks that are set over the network differ by milliseconds, and a busy machine replies some seconds late."""
ANSWER_SECONDS_MAX: Final = 1.0


def complaints(status: ClusterStatus) -> list[str]:
    """Return a line for every clock that differs from those of most replicas.  This machine's comes first."""
    usual, told = status.clock_ahead_s, []
    if abs(usual) > WORTH_TELLING_S:
        refused = "; replicas refuse what is changed from here" if abs(usual) > REFUSED_S else ""
        told.append(f"this machine's clock is {ahead_or_behind(-usual)} those of the replicas{refused}: set it")
    for server, off in status.clocks_off_s.items():
        if abs(off) > WORTH_TELLING_S:
            refuses = "; it refuses updates, and counts as faulty" if server in status.wrong_clocks else ""
            told.append(f"replica {server}'s clock is {ahead_or_behind(off)} the others'{refuses}: set it")
    wrong, silent = len(status.wrong_clocks), len(status.silent())
    if wrong and status.cluster.quorums.lacking(mask_of(list(status.replicas)) & ~mask_of(status.wrong_clocks)):
        told.append(
            f"{wrong} with a wrong clock and {silent} that do not answer are {wrong + silent} faults, more than "
            f"this cluster tolerates (t={status.cluster.t}): updates wait"
        )
    return told


async def ask_for_clocks(core: QuClient) -> list[str]:
    """Return those lines, judging by the replicas that are reached and answer soon."""
    reached = set(range(core.cluster.n)).difference(core.unreached())
    return complaints(ClusterStatus(core.cluster, await answers_of(core, reached, ANSWER_SECONDS_MAX)))


def clocks_of(loaded: Cluster) -> list[str]:
    """Return those lines for a command that has no client, or none if no client's keys are here."""
    try:
        return with_client(loaded, None, ask_for_clocks)
    except LocalError:
        return []
