"""Keep ``status`` from advising a command that would be refused, or would wait for ever.

Each command in a remedy is put to the check that the command itself makes.  If that fails, the remedy says what has to
come first.
"""

import re
import shlex
from dataclasses import replace
from typing import Final

from qunfs.base.formatting import named
from qunfs.blocks.placing import copies
from qunfs.health.codes import Code, Problem
from qunfs.health.problems import problems
from qunfs.health.replicas import NOT_RUNNING, beyond_rebuilding, what_is_missing
from qunfs.health.stop_safety import Action, obstacles
from qunfs.health.view import ClusterView, advice_for
from qunfs.protocol.model.quorum import mask_of

_NEEDS_QUORUM: Final = re.compile(r"qunfs (contents (scrub|gc)|fsck|snapshot take|dump(?!.* --salvage)) ")
_SALVAGE: Final = "qunfs down {0} && qunfs dump {0} FILE --salvage"


def advised(view: ClusterView) -> list[Problem]:
    """Return all problems, the worst first, with remedies that can be followed now."""
    return [checked(view, one) for one in problems(view)]


def checked(view: ClusterView, one: Problem) -> Problem:
    """Return a problem with its remedy, or with another if a command in that would fail now."""
    return replace(one, remedy=advice_for(view.client, other)) if (other := _other_remedy(view, one)) else one


def failing_to_start(view: ClusterView) -> list[int]:
    """Return the servers for which ``qunfs up`` would fail on this machine."""
    return sorted({*view.missing_disks, *view.unreadable, *_stuck(view)})


def _stuck(view: ClusterView) -> set[int]:
    """Return this machine's stopped replicas that have no usable data, if the others are too few to rebuild them."""
    empty = [row["server"] for row in view.rows if row["state"] == NOT_RUNNING and "lacks_data" in row]
    return {*empty, *view.unreadable} if beyond_rebuilding(view.status, [*empty, *view.unreadable]) else set()


def _other_remedy(view: ClusterView, one: Problem) -> str:
    where, is_deleted = shlex.quote(str(view.cluster.directory)), one.code is Code.DATA_DELETED
    dump, has_quorum = f"qunfs dump {where} FILE", not what_is_missing(view.status)
    if one.remedy in view.missing_disks.values():
        # Mounting always helps, but only a disk that the others can rebuild may be given up.
        is_needed = one.code is Code.REPLICA_DOWN and _before_rebuilding(view, one.server or 0, one.remedy)
        return one.remedy.rpartition("; if ")[0] if is_needed and view.cluster.t else ""
    if one.server in _stuck(view) and one.server in view.unreadable:
        if "--accept-loss" in view.unreadable[one.server]:
            lost = "its newest operations" + ", and every disk that is still not mounted" * bool(view.missing_disks)
            return f"too few servers can rebuild it; to give up {lost}: qunfs up {where} --accept-loss"
        return "it cannot use its data, and too few servers can rebuild it; see its log"
    if one.server is not None and re.search("qunfs (rebuild|server replace)", one.remedy):
        if not view.cluster.t:
            how = dump if is_deleted else _SALVAGE.format(where)
            return f"no other server can rebuild it; save the names for a new cluster: {how}"
        if first := _before_rebuilding(view, one.server, one.remedy):
            wait, replacement = f"its rebuild must wait for {first}", f"qunfs server replace {where} {one.server}"
            is_liar = one.code is Code.SERVER_LIES and one.server not in view.missing_disks
            if is_liar and not _before_rebuilding(view, one.server, replacement):  # It may be refusing its peers.
                return f"{wait}; if it may have been broken into: {replacement}"
            return f"do not restart it; {wait}" + f"; save the names now: {dump}" * has_quorum if is_deleted else wait
    if one.server is not None and one.remedy.endswith(f"qunfs up {where}"):
        return _instead_of_up(view, one.server, where)
    if _NEEDS_QUORUM.search(one.remedy) and not has_quorum:
        return "first bring back the servers that operations wait for"
    return _before_scrubbing(view, one) if "qunfs contents scrub" in one.remedy else ""


def _before_scrubbing(view: ClusterView, one: Problem) -> str:
    """Return what must come first if a scrub could take blocks for lost that are only out of reach."""
    down = [server for server, state in view.blocks.items() if not state.is_up]
    unsure = len(down) + sum(bool(state.losses) for state in view.blocks.values())
    if down and (unsure >= copies(view.cluster.quorums) or one.code is Code.FILES_UNREADABLE):
        return f"remove nothing yet; first bring back {named('block server', down)}, which may have the last copies"
    return ""


def _before_rebuilding(view: ClusterView, server: int, remedy: str) -> str:
    """Return what the rebuild or replacement in a remedy has to wait for, or "" if it can run now."""
    found = []
    if re.search("qunfs server replace (?!--help)", remedy):
        found += obstacles(view, Action.REPLACE, server)
    if "--from-nothing" in remedy:
        found += obstacles(view, Action.REBUILD, server)
    elif server in view.status.those(lambda one: one.has_deleted_files):
        return f"the remedy of {Code.DATA_DELETED.name}"
    if found:
        codes = {one.code.name + ("" if one.server is None else f" on server {one.server}") for one in found}
        return f"the remedy of {', '.join(sorted(codes))}"
    if "qunfs rebuild" in remedy and server in view.missing_disks:
        return "its disk"
    ready = set(view.status.those(lambda one: one.is_ready)) - {server}
    if view.cluster.quorums.lacking(mask_of(list(ready))):
        return named("server", [other for other in range(view.cluster.n) if other != server and other not in ready])
    return ""


def _instead_of_up(view: ClusterView, server: int, where: str) -> str:
    """Return how to start a server if ``qunfs up``, which starts all of this machine's, would fail for one."""
    if not (failing := failing_to_start(view)) or view.rows[server]["state"] != NOT_RUNNING:
        return ""
    if server in failing:
        return "its data is gone; bring back its own disk"
    if "lacks_data" in view.rows[server] and (first := _before_rebuilding(view, server, "")):
        return f"its data is gone; its rebuild must wait for {first}"
    if view.cluster.quorums.lacking(mask_of([server, *view.status.those(lambda one: not one.lacks_data)])):
        return f"start it, and expect an error about {named('server', failing)}: qunfs up {where}"
    return f"start it alone: qunfs rebuild {where} --server {server}"
