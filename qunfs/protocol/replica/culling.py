"""Find the histories in a request that have a bad MAC or an impossible timestamp (Figure 3, lines 1001-1002).

The paper drops ("culls") such histories and continues.  Here the whole request is refused; see
docs/internals/protocol.md, "Views of exactly a quorum".
"""

from qunfs.protocol.model.authenticator import MAC_BYTES, Authenticator
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.messages import Culled
from qunfs.protocol.model.quorum import servers_of


def invalid_in(request: Request, column: bytes, authenticator: Authenticator, time_max: int) -> tuple[Culled, ...]:
    """Return the invalid histories among a request's views and evidence.

    A history comes with one MAC for each replica.  ``column`` holds those for this replica: one for each server that
    issued a history, in the order of the request.  ``time_max`` is the highest logical time that is possible now.
    """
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
    """Append to ``culled`` the issuers whose MAC is bad, and all other issuers if the history is after ``time_max``."""
    invalid = authenticator.invalid(obj, history, issuers, macs)
    if invalid:
        culled += [Culled(obj, server, False) for server in invalid]
    if history.latest.lt.time > time_max:
        culled += [Culled(obj, server, True) for server in servers_of(issuers) if server not in invalid]
