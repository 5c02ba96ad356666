"""The safety rule for commands that stop or wipe a server: at most t servers may be faulty, including that one.

A server counts as faulty if one of its problems (:mod:`.problems`) has an impact on something that the action needs
from the other servers.  :func:`obstacles` has the exceptions, without which some clusters could never be repaired.

A lying server can report problems that it does not have, so each such command also has ``--force``.

The recording rule ``qunfs:server_fit`` in ``deploy/monitoring/alerts.yml`` is :func:`faults` for Prometheus.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Final

from qunfs.admin.health.codes import CONFIG, FAULT, METADATA, VOTES, Code, Impact, Problem
from qunfs.admin.health.problems import problems
from qunfs.admin.health.view import ClusterView
from qunfs.base.formatting import quoted
from qunfs.protocol.model.errors import LocalError

_STILL_SERVING: Final = (Code.SERVER_LIES, Code.DATA_DELETED, Code.DATA_DAMAGED)
"""The problems of running servers that a rebuild cures, in the order in which such servers are rebuilt."""


class Action(Enum):
    """An operation on a server.

    Each has the text with which it is refused, the duties that the other servers must be fit for, and the problems that
    it ignores.
    """

    # A type is changed by restarting the servers in turn.
    STOP = "cannot stop now", FAULT, Code.TYPES_DIFFER
    ROTATE = "cannot get other keys now", FAULT | CONFIG
    REBUILD = "cannot start empty now", FAULT
    REPLACE = "cannot be replaced now", FAULT | CONFIG
    # A resize tolerates lying servers, and is a way to get rid of one.
    RESIZE = "cannot be retired now", FAULT, Code.SERVER_LIES
    # Wait for a newly started server.  Ignore its blocks, because only a client can restore them, and only afterwards.
    JOIN = "is not ready", VOTES | METADATA, Code.TYPES_DIFFER

    def __init__(self, refusal: str, needs: Impact, *ignored: Code) -> None:
        self.refusal = refusal
        self.needs = needs
        self.ignored = ignored


def faults(view: ClusterView, action: Action = Action.REBUILD) -> list[Problem]:
    """Return the problems that make a server count as faulty for an action.  A server without any is fit."""
    return [one for one in problems(view) if one.code.impact & action.needs and one.code not in action.ignored]


def obstacles(view: ClusterView, action: Action, server: int | None = None) -> list[Problem]:
    """Return the problems that forbid an action on a server, or on a healthy one if ``server`` is None.

    If the cluster tolerates no fault (t = 0), operations stall in any case, so it is enough that nothing else is wrong.
    A resize tolerates no other fault, because it retires all servers at once.
    """
    others = [problem for problem in faults(view, action) if server is None or problem.server != server]
    # If several servers need a rebuild, each would wait for the others.  So one may go first, and copy from those that
    # still serve.  Only that one is excused, or concurrent commands for different servers would all pass this check.
    if action in (Action.REBUILD, Action.REPLACE) and server is not None and server == _first_to_rebuild(view):
        others = [problem for problem in others if problem.code not in _STILL_SERVING]
    # A rebuild keeps the blocks, and a scrub cannot reach them until this replica runs.
    if action is Action.REBUILD and server in view.unreadable:
        others = [problem for problem in others if problem.code is not Code.BLOCKS_LOST]
    # A server that stays needs its links.  One that is replaced must not be able to prevent that by refusing its peers.
    if action is Action.REPLACE:
        others = [problem for problem in others if not _is_only_link_to(server, problem)]
    return others if action is Action.RESIZE or not faults_left(view, others) else []


def _is_only_link_to(server: int | None, problem: Problem) -> bool:
    """Return whether a problem is a broken link to this server, and to no other."""
    return problem.peers == (server,)


def _first_to_rebuild(view: ClusterView) -> int | None:
    """Return the faulty server to rebuild first: the one whose data is of least use to the others.

    A server that is merely stopped, and still has its data, is no candidate.
    """
    down = [row for row in view.rows if row["state"] != "running" and not row["pid"]]
    gone = [row["server"] for row in down if row["state"] == "silent" or "lacks_data" in row]
    found = problems(view)
    serving = [one.server for code in _STILL_SERVING for one in found if one.code is code]
    running_empty = view.status.those(lambda replica: replica.lacks_data)
    candidates = [*view.unreadable, *gone, *running_empty, *serving]
    return candidates[0] if candidates else None


def require(view: ClusterView, action: Action, server: int) -> None:
    """Raise LocalError if anything forbids an action."""
    if found := obstacles(view, action, server):
        status = f"qunfs status {quoted(view.cluster.directory)}"
        raise LocalError(f"server {server} {action.refusal}: {describe(found)}. See: {status}; --force does it anyway")


def faults_left(view: ClusterView, found: Sequence[Problem] | None = None) -> int:
    """Return how many more servers may fail, or lose their disks, given all faults or only those in ``found``.

    None may while a client misses a server, whatever t is: the servers cannot see what else that client lacks.
    """
    found = faults(view) if found is None else found
    if any(one.server is None or one.code is Code.CLIENT_CUT_OFF for one in found):
        return 0
    return max(0, view.cluster.t - len({one.server for one in found}))


def still_restarting(view: ClusterView, server: int) -> list[Problem]:
    """Return the problems that show that a server has not finished restarting.  Ignore those that no restart cures."""
    lasting = {Code.DISK_FULL, Code.DATA_DAMAGED, Code.CLOCK_WRONG, Code.SERVER_LIES}
    lasting |= {Code.TYPE_MISSING, Code.CLIENT_CUT_OFF}
    return [one for one in faults(view, Action.JOIN) if one.server == server and one.code not in lasting]


def describe(found: Sequence[Problem]) -> str:
    """Join problems into one line.  A client that is in the way gets its remedy, since waiting may never help."""
    return "; ".join(f"{one} ({one.remedy})" if one.code is Code.CLIENT_CUT_OFF else str(one) for one in found)
