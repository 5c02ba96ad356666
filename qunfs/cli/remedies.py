"""Reduce a cluster's problems to their causes, and give each a command that works as printed.

This is for text only.  JSON and ``status --check`` keep every problem, with a more general remedy.
"""

import os
import shlex
import time
from dataclasses import replace
from typing import Final

from qunfs.admin.servers import upkeep_pid
from qunfs.admin.upgrade import RunningReleases, next_step
from qunfs.block_server.supervisor import block_pid
from qunfs.blocks.messages import Status
from qunfs.health.advice import checked
from qunfs.health.codes import Code, Problem
from qunfs.health.problems import problems
from qunfs.health.replicas import OTHER_RELEASE, REMEDIES, newest, what_is_missing
from qunfs.health.view import ClusterView, advice_for
from qunfs.host import processes, systemd_units, thread_status
from qunfs.net.version_negotiation import RELEASE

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


def causes(view: ClusterView) -> list[Problem]:
    """Return the problems that do not follow from others, each with the most specific remedy for this machine."""
    found = problems(view)
    codes, silent = {one.code for one in found}, view.status.silent()
    if Code.RESIZE_PAUSED in codes:
        return found[:1]
    return [
        _with_command(view, one)
        for one in map(_with_disk_errors, found)
        if codes.isdisjoint(_FOLLOWS_FROM.get(one.code, ()))
        and not (one.code is Code.BLOCK_SERVER_DOWN and one.server in silent)
    ]


def _with_command(view: ClusterView, one: Problem) -> Problem:
    one = checked(view, replace(one, detail=_detail(view, one), remedy=advice_for(view.client, _remedy(view, one))))
    dump = f"qunfs dump {shlex.quote(str(view.cluster.directory))} "
    return replace(one, remedy=one.remedy.replace(dump + "FILE", dump + time.strftime("rescue-%Y%m%d-%H%M%S.dump")))


def _with_disk_errors(one: Problem) -> Problem:
    """Return a problem, reworded if it is that of a block server that replied with a disk error."""
    if one.code is Code.BLOCK_SERVER_DOWN and one.detail.endswith(Status.DISK_FAILED.name):
        text = f"block server {one.server}: cannot read its disk"
        return replace(one, summary=text, detail="", remedy=Code.BLOCK_SERVER_FAILING.remedy)
    return one


def _detail(view: ClusterView, one: Problem) -> str:
    """Return a problem's detail, worded so that servers with the same problem can share a line."""
    if one.code is Code.CONFIG_OUTDATED:
        return f"replica {one.server}: version {newest(view.status)} of cluster.toml is not loaded"
    cause = one.summary.partition(": ")[2]
    return "" if cause in REMEDIES and cause != OTHER_RELEASE else one.detail


def _remedy(view: ClusterView, one: Problem) -> str:
    cluster, server = view.cluster, one.server or 0
    where, is_here, cause = shlex.quote(str(cluster.directory)), cluster.is_here(server), view.status.cause(server)
    run, rebuild = "run" if is_here else "run on its machine", f"qunfs rebuild {where} --server {server}"
    dump = f"qunfs dump {where} FILE"
    row = view.rows[server] if view.rows else {}
    match one.code:
        case Code.REPLICA_DOWN if server in view.missing_disks:
            pass
        case Code.REPLICA_DOWN if "lacks_data" in row and not what_is_missing(view.status):
            return f"its data is gone; if its disk is only unmounted, mount it first; run: {rebuild}"
        case Code.REPLICA_DOWN if cause == "time-out" and row.get("pid"):
            return _for_silent_process(row["pid"], where)
        case Code.REPLICA_DOWN if cause == "refused" and not is_here:
            return f"nothing listens at its address; {run}: qunfs up {where}"
        case Code.BLOCK_SERVER_DOWN if one.summary.endswith("time-out") and (pid := block_pid(cluster, server)):
            return _for_silent_process(pid, where)
        case Code.DATA_DELETED:
            return f"restart no server yet; to save the names and rebuild it, {run}: {dump} && {rebuild} --from-nothing"
        case Code.DATA_DAMAGED if one.remedy.endswith("--from-nothing"):
            return f"check its disk, and {run}: {rebuild} --from-nothing"
        case Code.SERVER_LIES:
            intruder = "after a break-in, see qunfs server replace --help"
            return f"{intruder}; otherwise check its disk, and {run}: {rebuild} --from-nothing"
        case Code.DISK_FULL | Code.DISK_SPACE_LOW if is_here:
            data = cluster.data_directory(server).resolve()
            disk = shlex.quote(str(next(filter(os.path.ismount, (data, *data.parents)))))
            return f"free space on its disk, but keep its files; to see what fills it: du -ahx {disk} | sort -h | tail"
        case Code.BLOCKS_LOST if processes.server_log(cluster, server).exists():
            return one.remedy.replace("its log", f"its log in {processes.log_directory(cluster)}")
        case Code.CONFIG_OUTDATED if is_here and cluster.version == newest(view.status):
            return f"to load this machine's: qunfs reload {where}"
        case Code.CONFIG_FORKED if is_here:  # An edit that kept the version looks like this.  Reload refuses a fork.
            return f"to load this machine's, or see what prevents that: qunfs reload {where}"
        case Code.CLIENT_OUTDATED if cluster.version < newest(view.status):
            return f"copy a server's cluster.toml to new.toml here, and run: qunfs accept {where} new.toml"
        case Code.UPKEEP_LATE | Code.SNAPSHOT_MISSED if "qunfs upkeep" in one.remedy and has_upkeep_exited(view):
            return f"upkeep has exited; start it: qunfs up {where}"
        case Code.UPGRADE_UNFINISHED if not view.status.silent():
            return next_step(RunningReleases(view.status), RELEASE, where)
        case Code.RESIZE_RUNNING:
            return f"if qunfs resize has exited, continue it on its machine: qunfs resize {where}"
        case Code.MOUNT_KILLED:
            record, umount = next(pair for pair in view.killed_mounts if one.remedy.endswith(pair[1]))
            if record.contents != str(cluster.contents_directory(record.client)):
                return f"unmount it, and then mount it as before: {umount}"
            mount = f"qunfs mount {where} {shlex.quote(record.mountpoint)} --client {record.client}"
            return f"mount it again, adding any -o options that it had: {umount}; {mount}"
    return one.remedy


def _for_silent_process(pid: int, where: str) -> str:
    if thread_status.status_of(pid, thread_status.PROC).get(b"State", [])[:1] == [b"T"]:
        return f"its process is suspended; resume it: kill -CONT {pid}"
    return f"its process hangs or is overloaded; if that lasts, restart it: kill -9 {pid}; sleep 1; qunfs up {where}"


def has_upkeep_exited(view: ClusterView) -> bool:
    """Return whether the upkeep process that ``qunfs up`` has started is gone, although a server runs here."""
    cluster = view.cluster
    was_started = os.path.exists(cluster.run_directory / "upkeep.pid") and not systemd_units.are_installed(cluster)
    return was_started and upkeep_pid(cluster) is None and any(row["pid"] for row in view.rows)
