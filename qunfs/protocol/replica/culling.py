"""Which of the histories in a request a replica cannot believe (Figure 3, lines 1001-1002).

The paper culls them and goes on.  Here the request is refused: docs/internals/protocol.md, "Views of exactly a quorum".
"""

from qunfs.protocol.model.authenticator import MAC_BYTES, Authenticator
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.messages import Culled
from qunfs.protocol.model.quorum import servers_of


def invalid_in(request: Request, column: bytes, authenticator: Authenticator, time_max: int) -> tuple[Culled, ...]:
    """Check views and evidence alike; ``column`` holds this replica's MAC of each history, in order."""
    culled: list[Culled] = []
    at = 0
    for histories in (*request.views, *request.evidence) if request.evidence else request.views:
        for history, mask in histories.groups:
            macs = column[at : at + MAC_BYTES * mask.bit_count()]
            at += len(macs)
            _check(authenticator, time_max, histories.obj, history, mask, macs, culled)
    return tuple(culled)


def _check(
    authenticator: Authenticator,
    time_max: int,
    obj: int,
    history: ReplicaHistory,
    issuers: int,
    macs: bytes,
    culled: list[Culled],
) -> None:
    """Add to ``culled`` the issuers whose MAC fails, and the others too if the history's time is beyond the bound."""
    invalid = authenticator.invalid(obj, history, issuers, macs)
    if invalid:
        culled += [Culled(obj, server, False) for server in invalid]
    if history.latest.lt.time > time_max:
        culled += [Culled(obj, server, True) for server in servers_of(issuers) if server not in invalid]
