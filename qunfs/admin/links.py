"""This module tells which replica cannot reach which, by what they say.

A link has two ends, so one liar can neither hide that it is broken nor make up one between others.  Where only one end
tells of it, that end is named as the teller.  Whether operations run does not follow from this, but from what the
client sees.
"""

from collections.abc import Iterator
from typing import NamedTuple

from qunfs.admin.cluster_status import ClusterStatus
from qunfs.base.words import named


class BrokenLink(NamedTuple):
    """This link is broken between two replicas that both answer this client."""

    server: int
    cannot_reach: int
    cause: str
    confirmed: bool
    """This is true if the other end says so too."""


def broken_links(status: ClusterStatus) -> list[BrokenLink]:
    """Return a link for each end that tells of it.  Links to a silent replica are left out, since they are no news."""
    causes = {
        (server, other): cause
        for server in status.replicas
        for other, cause in status.unreached(server).items()
        if other in status.replicas
    }
    return [BrokenLink(one, other, cause, (other, one) in causes) for (one, other), cause in causes.items()]


def complaints(status: ClusterStatus) -> Iterator[str]:
    """Yield a line for each replica and cause."""
    alike: dict[tuple[int, str, bool], list[int]] = {}
    for link in broken_links(status):
        alike.setdefault((link.server, link.cause, link.confirmed), []).append(link.cannot_reach)
    for (server, cause, confirmed), others in alike.items():
        cannot = "cannot" if confirmed else "says that it cannot"
        yield f"replica {server}: {cannot} reach {named('replica', others)} ({cause})"
