"""Reduce a cluster's problems to their causes, and give each a command that works as printed.

This is for text only.  JSON and ``status --check`` keep every problem, with a more general remedy.
"""

import os
import time
from dataclasses import replace
from typing import Final

from qunfs.admin.health.advice import possible_steps
from qunfs.admin.health.codes import Code, Problem, problem_about
from qunfs.admin.health.problems import problems
from qunfs.admin.health.replicas import OTHER_RELEASE, REFUSED, REMEDIES, TIMED_OUT, cause_of, newest, what_is_missing
from qunfs.admin.health.view import ClusterView
from qunfs.admin.servers import upkeep_pid
from qunfs.admin.upgrade import RunningReleases, next_step
from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.steps import OR, Do, Step, Steps, actions_of, note
from qunfs.host import processes, systemd_units, thread_status
from qunfs.net.blocks.messages import BlockStatus
from qunfs.net.version_negotiation import RELEASE
from qunfs.server.blocks.supervisor import block_pid

_FOLLOWS_FROM: Final = {
    Code.BLOCKS_UNWRITABLE: {Code.BLOCK_SERVER_DOWN, Code.BLOCK_DISK_FULL},
    Code.BLOCK_SPACE_LOW: {Code.BLOCK_DISK_FULL},
    Code.COPIES_MISSING: {Code.BLOCK_SERVER_DOWN, Code.BLOCKS_LOST},
    Code.MOUNT_WAITING: {Code.UNAVAILABLE, Code.BLOCKS_UNWRITABLE},
    Code.REPLICA_STARTING: {Code.REPLICA_DOWN, Code.DATA_MISSING},
    Code.SCRUB_UNKNOWN: {Code.UNAVAILABLE},
    Code.UNAVAILABLE: {Code.UNAVAILABLE},  # Its causes are always listed, and the headline says that operations wait.
    Code.UPGRADE_UNFINISHED: {Code.CONFIG_OUTDATED},
}
"""Map from a problem's code to the codes of its possible causes.  The problem is left out if a cause is present."""


def causes(view: ClusterView) -> list[Problem]:
    """Return the problems that do not follow from others, each with the most specific remedy for this machine."""
    found = problems(view)
    codes = {problem.code for problem in found}
    silent = view.status.silent()
    if Code.RESIZE_PAUSED in codes:
        return found[:1]
    return [
        _with_command(view, problem)
        for problem in found
        if codes.isdisjoint(_FOLLOWS_FROM.get(problem.code, ()))
        and not (problem.code is Code.BLOCK_SERVER_DOWN and problem.server in silent)
    ]


def _with_command(view: ClusterView, problem: Problem) -> Problem:
    problem = _shortened(view, problem)
    problem = view.with_remedy(problem, _specific_steps(view, problem))
    return view.with_remedy(problem, possible_steps(view, problem), time.strftime("rescue-%Y%m%d-%H%M%S.dump"))


def _shortened(view: ClusterView, problem: Problem) -> Problem:
    """Return a problem in words that let servers with the same problem share a line."""
    server = problem.server or 0
    match problem.code:
        case Code.CONFIG_OUTDATED:
            state = "loaded" if view.cluster.has_keys(server) else "accepted yet"
            text = f"version {newest(view.status)} of cluster.toml is not {state}"
            short = problem_about(problem.code, "replica", server, text)
            return replace(problem, detail=short.summary, clause=short.clause)
        case Code.BLOCK_SERVER_DOWN if BlockStatus.DISK_FAILED.name in (view.blocks[server].reason or ""):
            steps = Code.BLOCK_SERVER_FAILING.steps
            return problem_about(problem.code, "block server", server, "cannot read its disk", steps=steps)
        case Code.BLOCK_SERVER_DOWN:
            noun = "block server"
            cause = cause_of(view.blocks[server].reason)
        case Code.REPLICA_DOWN:
            noun = "replica"
            cause = cause_of(view.status.why.get(server))
        case _:
            return problem
    if cause not in REMEDIES or cause == OTHER_RELEASE:  # Here the connection error says more than its cause.
        return problem
    return problem_about(problem.code, noun, server, cause, steps=problem.steps)


def _specific_steps(view: ClusterView, problem: Problem) -> Steps:
    """Return a better remedy than the general one, if this machine's files and processes show what to do."""
    cluster = view.cluster
    server = problem.server or 0
    actions = actions_of(problem.steps)
    is_here = cluster.is_here(server)
    cause = view.status.cause(server)
    run = "run:" if is_here else "run on its machine:"
    row = view.rows[server] if view.rows else {}
    match problem.code:
        case Code.REPLICA_DOWN if server in view.missing_disks:
            pass  # Keep the advice to mount the disk, which the cases below would replace.
        case Code.REPLICA_DOWN if "lacks_data" in row and not what_is_missing(view.status):
            return note("its data is gone"), note("mount it first", "its disk is only unmounted"), Step(Do.REBUILD, run)
        case Code.REPLICA_DOWN if cause == TIMED_OUT and row.get("pid"):
            return _for_silent_process(row["pid"])
        case Code.REPLICA_DOWN if cause == REFUSED and not is_here:
            return note("nothing listens at its address"), Step(Do.UP, run)
        case Code.BLOCK_SERVER_DOWN if cause_of(view.blocks[server].reason) == TIMED_OUT:
            if pid := block_pid(cluster, server):
                return _for_silent_process(pid)
        case Code.DATA_DELETED:
            dump = Step(Do.DUMP, f"to save the names and rebuild it, {run}")
            return note("restart no server yet"), dump, Step(Do.FROM_NOTHING, joint=" && ")
        case Code.SERVER_LIES:
            intruder = Step(Do.READ_HELP, "after a break-in, see", argument="server replace")
            return intruder, Step(Do.FROM_NOTHING, f"otherwise check its disk, and {run}")
        case Code.DISK_FULL | Code.DISK_SPACE_LOW if is_here:
            data = cluster.data_directory(server).resolve()
            disk = quoted(next(filter(os.path.ismount, (data, *data.parents))))
            usage = Step(Do.SHOW_USAGE, "to see what fills it:", argument=disk)
            return note("free space on its disk, but keep its files"), usage
        case Code.BLOCKS_LOST if lookups.exists(processes.server_log(cluster, server)):
            return (Step(Do.SCRUB, f"see its log in {processes.log_directory(cluster)}, and run:", argument="--quick"),)
        case Code.CONFIG_OUTDATED if is_here and cluster.has_keys(server) and cluster.version == newest(view.status):
            return (Step(Do.RELOAD, "to load this machine's:"),)
        case Code.CONFIG_FORKED if is_here:  # An edit that kept the version number looks like a fork too.
            return note("to load this machine's"), Step(Do.RELOAD, "see what prevents that:", joint=OR)
        case Code.CLIENT_OUTDATED if cluster.version < newest(view.status):
            return (Step(Do.ACCEPT, "to review the servers' file, run:"),)
        case Code.UPKEEP_LATE | Code.SNAPSHOT_MISSED if Do.UPKEEP in actions and has_upkeep_exited(view):
            return note("upkeep has exited"), Step(Do.UP, "start it:")
        case Code.UPGRADE_UNFINISHED if not view.status.silent():
            where = quoted(cluster.directory)
            return (Step(Do.CONTINUE_UPGRADE, next_step(RunningReleases(view.status), RELEASE, where)),)
        case Code.RESIZE_RUNNING:
            return (Step(Do.RESIZE, "continue it on its machine:", "qunfs resize has exited"),)
        case Code.MOUNT_KILLED:
            (unmount,) = problem.steps
            record = next(record for record, command in view.killed_mounts if command == unmount.argument)
            if record.contents != str(cluster.contents_directory(record.client)):
                return (unmount._replace(words="unmount it, and then mount it as before:"),)
            mount = Step(Do.MOUNT, argument=f"{quoted(record.mountpoint)} --client {record.client}")
            return unmount._replace(words="mount it again, adding any -o options that it had:"), mount
    return problem.steps


def _for_silent_process(pid: int) -> Steps:
    """Return the remedy for a process of this machine that exists but does not answer."""
    if thread_status.status_of(pid, thread_status.PROC).get(b"State", [])[:1] == [b"T"]:
        return note("its process is suspended"), Step(Do.RESUME, "resume it:", argument=str(pid))
    kill = Step(Do.KILL, "restart it:", "that lasts", argument=str(pid))
    return note("its process hangs or is overloaded"), kill, Step(Do.UP)


def has_upkeep_exited(view: ClusterView) -> bool:
    """Return whether the upkeep process that ``qunfs up`` has started is gone, although a server runs here."""
    cluster = view.cluster
    was_started = os.path.exists(cluster.run_directory / "upkeep.pid") and not systemd_units.are_installed(cluster)
    return was_started and upkeep_pid(cluster) is None and any(row["pid"] for row in view.rows)
