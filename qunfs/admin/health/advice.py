"""Keep ``status`` from advising a command that would be refused, or would wait for ever.

Each step of a remedy is put to the check that its command makes.  If that fails, the remedy says what has to come
first.  The rules look only at the actions of steps, never at their words.
"""

from collections.abc import Set
from typing import Final

from qunfs.admin.health.codes import Code, Problem
from qunfs.admin.health.problems import problems
from qunfs.admin.health.replicas import NOT_RUNNING, beyond_rebuilding, what_is_missing
from qunfs.admin.health.stop_safety import Action, obstacles
from qunfs.admin.health.view import ClusterView
from qunfs.base.formatting import named
from qunfs.base.steps import Do, Step, Steps, actions_of, note
from qunfs.net.blocks.placing import copies
from qunfs.protocol.model.quorum import mask_of

_NEED_QUORUM: Final = {Do.SCRUB, Do.GC, Do.FSCK, Do.TAKE_SNAPSHOT, Do.DUMP}
_REBUILDS: Final = {Do.REBUILD, Do.FROM_NOTHING}


def advised(view: ClusterView) -> list[Problem]:
    """Return all problems, the worst first, with remedies that can be followed now."""
    return [view.with_remedy(problem, possible_steps(view, problem)) for problem in problems(view)]


def possible_steps(view: ClusterView, problem: Problem) -> Steps:
    """Return the steps of a problem's remedy, or replacements if one of those steps would fail now."""
    replacement = _other_steps(view, problem)
    if replacement and problem.code is Code.REPLICA_DOWN and problem.server in view.deaths:
        # Keep the notes on how the replica has died.
        return *(step for step in problem.steps if step.action is Do.OTHER), *replacement
    return replacement or problem.steps


def failing_to_start(view: ClusterView) -> list[int]:
    """Return the servers for which ``qunfs up`` would fail on this machine."""
    dying = [server for server, death in view.deaths.items() if death.is_chronic]
    return sorted({*view.missing_disks, *view.unreadable, *dying, *_stuck(view)})


def _stuck(view: ClusterView) -> set[int]:
    """Return this machine's stopped replicas that have no usable data, if the others are too few to rebuild them."""
    without_data = {*view.stopped_without_data(), *view.unreadable}
    return without_data if beyond_rebuilding(view.status, without_data) else set()


def _other_steps(view: ClusterView, problem: Problem) -> Steps:
    """Return the steps that must replace a problem's own, or none if those can be followed now."""
    server = problem.server
    actions = actions_of(problem.steps)
    if server is not None:
        if actions & {Do.MOUNT_DISK, Do.GIVE_UP_DISK}:
            return _instead_of_giving_up(view, problem, server)
        if server in _stuck(view) and server in view.unreadable:
            return _last_resort(view, server)
        if actions & {*_REBUILDS, Do.REPLACE}:
            steps = _instead_of_rebuilding(view, problem, server)
            if steps:
                return steps
        if Do.UP in actions:
            return _instead_of_up(view, server)
    if actions & _NEED_QUORUM and what_is_missing(view.status):
        return (note("first bring back the servers that operations wait for"),)
    if Do.SCRUB in actions:
        warning = _before_scrubbing(view, problem)
        if warning:
            return (note(warning),)
    return ()


def _last_resort(view: ClusterView, server: int) -> Steps:
    """Return what is left to do for a replica that cannot use its data, and cannot be rebuilt either."""
    if not view.may_accept_loss(server):
        return (note("it cannot use its data, and too few servers can rebuild it; see its log"),)
    lost = "its newest operations"
    if view.missing_disks:  # The same option also starts servers without their disks.
        lost += ", and every disk that is still not mounted"
    if ruined := [other for other in view.unreadable if not view.may_accept_loss(other)]:
        lost += f" (expect an error about {named('server', ruined)})"
    salvage = ", so only a dump with --salvage helps unless the disks prove to agree" if view.cluster.t else ""
    return note(f"too few servers can rebuild it{salvage}"), Step(Do.ACCEPT_LOSS, f"to give up {lost}:")


def _instead_of_giving_up(view: ClusterView, problem: Problem, server: int) -> Steps:
    """Return only the step that mounts a missing disk, if the server could not be rebuilt now.  Otherwise return ()."""
    if (
        problem.code is Code.REPLICA_DOWN
        and view.cluster.t
        and _before_rebuilding(view, server, actions_of(problem.steps))
    ):
        mount = (step for step in problem.steps if step.action is Do.MOUNT_DISK)
        return (next(mount, Step(Do.MOUNT_DISK, "its disk is missing: mount it")),)
    return ()


def _instead_of_rebuilding(view: ClusterView, problem: Problem, server: int) -> Steps:
    """Return what to do if the rebuild or replacement of a server cannot run now."""
    is_deleted = problem.code is Code.DATA_DELETED
    if not view.cluster.t:
        save = Step(Do.DUMP if is_deleted else Do.STOP_AND_SALVAGE, "save the names for a new cluster:")
        return note("no other server can rebuild it"), save
    if not (awaited := _before_rebuilding(view, server, actions_of(problem.steps))):
        return ()
    wait = note(f"its rebuild must wait for {awaited}")
    is_liar = problem.code is Code.SERVER_LIES and server not in view.missing_disks
    if is_liar and not _before_rebuilding(view, server, {Do.REPLACE}):  # It may be refusing its peers.
        return wait, Step(Do.REPLACE, condition="it may have been broken into")
    if is_deleted:
        dump = () if what_is_missing(view.status) else (Step(Do.DUMP, "save the names now:"),)
        return note("do not restart it"), wait, *dump
    return (wait,)


def _before_scrubbing(view: ClusterView, problem: Problem) -> str:
    """Return what must come first if a scrub could take blocks for lost that are only out of reach."""
    down = [server for server, state in view.blocks.items() if not state.is_up]
    doubtful_servers = len(down) + sum(bool(state.losses) for state in view.blocks.values())
    if down and (doubtful_servers >= copies(view.cluster.quorums) or problem.code is Code.FILES_UNREADABLE):
        return f"remove nothing yet; first bring back {named('block server', down)}, which may have the last copies"
    return ""


def _before_rebuilding(view: ClusterView, server: int, actions: Set[Do]) -> str:
    """Return what the rebuild or replacement in a remedy has to wait for, or "" if it can run now."""
    blocking = []
    if Do.REPLACE in actions:
        blocking += obstacles(view, Action.REPLACE, server)
    if Do.FROM_NOTHING in actions:
        blocking += obstacles(view, Action.REBUILD, server)
    elif server in view.status.those(lambda replica: replica.has_deleted_files):
        return f"the remedy of {Code.DATA_DELETED.name}"
    if blocking:
        codes = set(map(_code_and_server, blocking))
        return f"the remedy of {', '.join(sorted(codes))}"
    if actions & _REBUILDS and server in view.missing_disks:
        return "its disk"
    ready = set(view.status.those(lambda replica: replica.is_ready)) - {server}
    if view.cluster.quorums.lacking(mask_of(list(ready))):
        return named("server", [other for other in range(view.cluster.n) if other != server and other not in ready])
    return ""


def _code_and_server(problem: Problem) -> str:
    if problem.server is None:
        return problem.code.name
    return f"{problem.code.name} on server {problem.server}"


def _instead_of_up(view: ClusterView, server: int) -> Steps:
    """Return other steps if ``qunfs up`` would fail for any of this machine's servers, since it starts them all.

    Return none if ``qunfs up`` would succeed, or if ``server`` is not a stopped server of this machine.
    """
    failing = failing_to_start(view)
    if not failing or view.rows[server]["state"] != NOT_RUNNING:
        return ()
    if server in failing:
        return (note("its data is gone; bring back its own disk"),)
    if "lacks_data" in view.rows[server]:
        awaited = _before_rebuilding(view, server, set())
        if awaited:
            return (note(f"its data is gone; its rebuild must wait for {awaited}"),)
    with_data = [server, *view.status.those(lambda replica: not replica.lacks_data)]
    if view.cluster.quorums.lacking(mask_of(with_data)):  # qunfs rebuild would wait for a quorum.
        return (Step(Do.UP, f"start it, and expect an error about {named('server', failing)}:"),)
    return (Step(Do.REBUILD, "start it alone:"),)
