"""Derive a cluster's problems, and one verdict, from its collected state.

:mod:`.collect` has already asked the servers, and put all answers into a ``ClusterView``.  Each rule here is a
generator that looks at one part of that view, and yields a ``Problem`` for each thing that is wrong.  The rules for
block servers are in :mod:`.contents_problems`.  No rule does I/O or reads a clock, so a test can make up any view.

A problem's ``Code`` has two properties, for two kinds of readers.  Its *severity* is for the operator.  The worst one
decides the verdict, which is the exit code of ``qunfs status --check``:

    worst severity    verdict         meaning
    none, or NOTICE   HEALTHY (0)     there is nothing urgent to do
    UNKNOWN           UNKNOWN (3)     this machine cannot check everything
    WARNING           DEGRADED (1)    operations work, but something needs repair
    CRITICAL          DOWN (2)        operations wait or fail

Its *impact* is for commands that stop or wipe a server.  A cluster keeps working with up to ``t`` faulty servers, and
:mod:`.stop_safety` counts the servers whose problems have an impact, to see whether it can spare one more.  So a rule
here does more than print a line: it can forbid an upgrade or a rebuild.

That is why the rules cannot simply repeat what they are told.  Up to ``b`` servers may lie, and so may any client.  If
each report counted, one liar could make all the others look faulty, and so prevent its own replacement.  The weight of
a report therefore depends on whom it is about:

* What a replica says about itself is taken as true.  By lying, it can make only itself count as faulty.
* A replica that says that it cannot reach another is blamed itself, for the same reason.
* What replicas say about another server or about a client counts only if more than ``b`` of them say it, since one of
  those is then correct.  :mod:`.replicas` applies this test.
* A client that connects to only some replicas makes the others count as faulty, since they are of no use to it.  A
  malevolent one can do so on purpose, but only under its own name, and removing it needs no spare server.
* A proof of a lie that was found on this machine is trusted (SERVER_LIES).  One that a client has published cannot be
  verified, so it is shown, but has no impact (SERVER_ACCUSED).

Nor can the replicas' reports show that the cluster works.  ``status --check`` therefore makes a real read and write,
the *probe*, and its outcome then replaces the count of usable replicas.

The list is complete, so one cause may give several problems: too many stopped replicas are also an unavailable cluster.
Problems of equal severity stay in the order of the rules, and the first critical one becomes the verdict's summary.
The remedies are general.  :mod:`.advice` replaces those that would be refused at present, and
:mod:`qunfs.cli.remedies` leaves out the problems that follow from others.
"""

import math
from collections.abc import Collection, Iterator
from dataclasses import replace
from enum import IntEnum
from typing import Final, NamedTuple

from qunfs.admin.health import replicas
from qunfs.admin.health.codes import CRITICAL, UNKNOWN, WARNING, Code, Problem, problem_about
from qunfs.admin.health.contents_problems import contents_problems
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.health.silent_servers import problem_of_silence
from qunfs.admin.health.view import ClusterView, ResizeStage, level_of
from qunfs.base.formatting import counted, named
from qunfs.base.steps import Do, Step, Steps, note
from qunfs.cluster.file import file_hash
from qunfs.host.mounts import EXPIRED, FOLDER_FULL, REFUSED
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.protocol.model.quorum import mask_of, servers_of
from qunfs.protocol.replica import namespace_loss

_GROWTH_MIN: Final = 1 << 20
"""Bytes of metadata that a client may add without being reported, however little space is free."""
_GROWTH_MARGIN: Final = 4
"""A client is reported once its metadata times this factor exceeds a replica's free space.

The margin is needed because metadata takes more space on disk than is counted for the client.
"""
_CANNOT_FINISH: Final = (note("it cannot finish"), Step(Do.SALVAGE, "stop the servers, and run:"))
_GIVE_UP_REGISTERS: Final = (Step(Do.STOP_AND_ACCEPT_LOSS, "to give up what the damage has destroyed:"),)


class Health(IntEnum):
    """The verdict of ``status --check``.  Its value is the exit code, as is usual for monitoring plug-ins."""

    HEALTHY = 0
    DEGRADED = 1
    DOWN = 2
    UNKNOWN = 3


class Verdict(NamedTuple):
    """The result of a check, with a line for each problem."""

    health: Health
    summary: str
    problems: tuple[str, ...] = ()


def problems(view: ClusterView) -> list[Problem]:
    """Return all problems, the worst first.  A problem whose rule gives no remedy gets the general one of its code."""
    found = [
        *_resize_problems(view),
        *_service_problems(view),
        *_replica_problems(view),
        *_liar_problems(view),
        *_link_problems(view.status),
        *_type_problems(view),
        *_client_problems(view),
        *_mount_problems(view),
        *_growth_problems(view),
    ]
    if view.cluster.replicates_contents:
        found += contents_problems(view)
    found = [view.with_remedy(problem, problem.steps or problem.code.steps) for problem in found]
    return sorted(found, key=lambda problem: -problem.code.severity)


def verdict(view: ClusterView, found: list[Problem] | None = None) -> Verdict:
    """Return the verdict that the worst problem implies.

    A caller that has already derived the view's problems, and adjusted their remedies, passes them as ``found``.
    """
    serious = [problem for problem in found or problems(view) if problem.code.severity >= UNKNOWN]
    if not serious:
        servers = counted(view.cluster.n, "replica")
        if view.cluster.replicates_contents:
            servers += f" and {counted(view.cluster.n, 'block server')}"
        return Verdict(Health.HEALTHY, f"reads and writes work, with {servers}")

    worst = serious[0]
    if worst.code is Code.RESIZE_PAUSED:  # Omit the other lines, which only say that each server refuses clients.
        return Verdict(Health.DOWN, _check_line(worst))
    lines = tuple(_check_line(problem) for problem in serious if problem.code.severity is not CRITICAL)
    if worst.code.severity is CRITICAL:
        return Verdict(Health.DOWN, worst.summary, lines)
    health = Health.DEGRADED if worst.code.severity is WARNING else Health.UNKNOWN
    what_works = "reads and writes work" if view.probe else "a quorum answers"
    return Verdict(health, f"{what_works}; {counted(len(lines), 'problem')}", lines)


def _check_line(problem: Problem) -> str:
    """Format a problem for ``status --check``.  Scripts match the lines about one server, so most get no remedy."""
    if problem.server is None or problem.code in (Code.BLOCKS_LOST, Code.DATA_MISSING, Code.DATA_DELETED):
        return f"{problem.summary}; {problem.remedy}"
    return problem.summary


# ---- The cluster as a whole


def _resize_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the stage of an unfinished move to new servers."""
    if view.resize is None:
        return
    stage, absent = view.resize
    old, new = map(level_of, view.cluster.sets())
    what = "names and contents have" if view.cluster.replicates_contents else "names have"
    probe_has_passed = view.probe is not None and not view.probe.failure
    if stage is ResizeStage.SWITCHED:
        text = "this machine lacks the last cluster.toml of a resize, so upkeep and commands fail"
        detail = f"a resize has switched to the new servers, so {what} {new}; {text}"
        yield Problem(Code.RESIZE_UNFINISHED, None, text, detail)
    elif stage is ResizeStage.SEALED and not probe_has_passed:
        text = f"the servers are sealed for a resize to {new}, and all operations wait"
        yield Problem(Code.RESIZE_PAUSED, None, text)
    else:
        text = f"a resize to {new} is under way; until the switch, {what} {old}"
        if absent:
            text += f"; no answer from new {named('server', absent)}"
        yield Problem(Code.RESIZE_RUNNING, None, text)


def _service_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems that concern every operation.  A probe's outcome overrides the replicas' reports."""
    status = view.status
    if view.disks_disagree:
        yield Problem(Code.DISKS_DISAGREE, None, "too many servers have lost updates, and their disks disagree")
    if view.probe is not None:
        if view.probe.key_failure:
            yield Problem(Code.NO_CONTENTS_KEY, None, f"this client can read no file: {view.probe.key_failure}")
        if view.probe.failure:
            yield Problem(Code.UNAVAILABLE, None, view.probe.failure)
    elif waiting := replicas.what_is_missing(status):
        yield Problem(Code.UNAVAILABLE, None, f"operations wait {waiting}")
    elif replicas.lack_files_for_updates(status):
        yield Problem(Code.UNAVAILABLE, None, "changes wait, because too few replicas still have their files")

    if status.has_lost_namespace():
        yield Problem(Code.NAMESPACE_LOST, None, namespace_loss.SUMMARY)

    with_space = status.those(lambda replica: not replica.is_full)
    any_is_full = len(with_space) < len(status.replicas)  # Otherwise only silent replicas can be to blame.
    if any_is_full and view.cluster.quorums.lacking(mask_of(with_space)):
        text = "too few replicas have free space"
        yield Problem(Code.NO_SPACE, None, f"nothing can be created: {text}", text)

    if not view.has_client_keys:
        unseen = "whether reads and writes work"
        if view.cluster.replicates_contents:
            unseen = f"scrubs, upkeep and other mounts, or {unseen}"
        yield Problem(Code.NO_CLIENT_KEYS, None, f"a server's keys do not show {unseen}")

    if replicas.is_upgrading(status):
        yield Problem(Code.UPGRADE_UNFINISHED, None, "an upgrade is unfinished")


# ---- Each replica


def _replica_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems of replicas that lack their data, then of silent ones, then those that replicas report."""
    status = view.status
    stuck = _beyond_rebuilding(view)
    if stuck:
        text = f"too few servers have their data to rebuild {named('server', stuck)}"
        yield Problem(Code.TOO_FEW_DISKS, None, text)

    for server, replica in status.replicas.items():
        if replica.lacks_data:
            what = "is empty" if replica.lacks_data == "empty" else "has an older copy"
            steps = _remedy_for_missing_data(status, stuck)
            yield _about_replica(Code.DATA_MISSING, server, f"its data directory {what}", steps=steps)

    for server in status.silent():
        yield problem_of_silence(view, Code.REPLICA_DOWN, "replica", server, status.why.get(server))

    clocks = replicas.skewed_clocks(status)
    latest = replicas.newest(status)
    forks = replicas.forked(status)
    for server, replica in status.replicas.items():
        if server in status.wrong_clocks:
            yield _about_replica(Code.CLOCK_WRONG, server, "clock", clocks.get(server, ""))
        yield from _readiness_problems(view, server, replica, stuck)
        yield from _disk_problems(server, replica)
        yield from _config_problems(status, server, latest, forks)

    for server_or_none, text in clocks.items():
        if server_or_none not in status.wrong_clocks:
            yield Problem(Code.CLOCK_SKEWED, server_or_none, text)


def _about_replica(code: Code, server: int, text: str, detail: str = "", steps: Steps = ()) -> Problem:
    """Return a replica's problem.  With ``detail``, which is a whole line, it is never merged with other replicas'."""
    problem = problem_about(code, "replica", server, text, steps=steps)
    return replace(problem, detail=detail, clause=None) if detail else problem


def _beyond_rebuilding(view: ClusterView) -> list[int]:
    """Return the servers without usable data, if the others are too few to rebuild them."""
    # A replica that has lost only its newest operations can still start on its own data, with --accept-loss.
    ruined = [server for server in view.unreadable if not view.may_accept_loss(server)]
    return replicas.beyond_rebuilding(view.status, [*view.stopped_without_data(), *ruined])


def _remedy_for_missing_data(status: ClusterStatus, stuck: Collection[int]) -> Steps:
    """Return the steps for a replica that runs without its data, or none if the general remedy applies."""
    if stuck:
        return (note("mount its own disk there, and restart it"),)
    if status.those(lambda replica: replica.count("damaged_objects") > 0):
        return (
            note("restart it with its own disk, or wait for the others' repairs"),
            Step(Do.FROM_NOTHING, condition="those never end"),
        )
    return ()


def _readiness_problems(
    view: ClusterView, server: int, replica: ReplicaStatus, stuck: Collection[int]
) -> Iterator[Problem]:
    """Yield the reasons why a running replica does not yet, or not at present, serve in full."""
    if replica.is_rebuilding:
        text = "is rebuilding its data from the others"
        steps: Steps = _CANNOT_FINISH if server in stuck else ()
        yield _about_replica(Code.REPLICA_REBUILDING, server, text, replicas.progress(server, replica), steps)
    if replica.is_starting and not replica.lacks_data:  # Missing data is reported as such.
        yield _about_replica(Code.REPLICA_STARTING, server, replicas.STARTING)
    if replica.is_ready and replica.lacks_registers is not None:
        can_copy = len(view.status.those(lambda one: one.lacks_registers)) <= view.cluster.t
        steps = _GIVE_UP_REGISTERS if replica.lacks_registers == "log damaged" and not can_copy else ()
        yield _about_replica(Code.REGISTERS_MISSING, server, replicas.lack_of_registers(replica), steps=steps)
    if replica.is_unnoted:
        text = "serves, but too few others have noted how recent its data is"
        yield _about_replica(Code.START_UNACKNOWLEDGED, server, text)
    if replica.drill:
        detail = f"replica {server} is in a drill: {replica.drill}"
        yield _about_replica(Code.SERVER_IN_DRILL, server, "is in a drill", detail)


def _disk_problems(server: int, replica: ReplicaStatus) -> Iterator[Problem]:
    """Yield what a replica reports about its free space and its stored data."""
    if replica.is_full:
        yield _about_replica(Code.DISK_FULL, server, "disk full")
    elif replica.is_nearly_full:
        yield _about_replica(Code.DISK_SPACE_LOW, server, "disk nearly full")
    if replica.has_deleted_files:
        yield _about_replica(Code.DATA_DELETED, server, "its files were deleted, or hidden by a mount")
    damaged = int(replica.count("damaged_objects"))
    if damaged > 0:
        detail = f"replica {server} has damaged data in {counted(damaged, 'object')}"
        yield _about_replica(Code.DATA_DAMAGED, server, "has damaged data", detail)
    if replica.count("repairs_since_empty") > 0:
        yield _about_replica(Code.DATA_REPAIRED, server, "has repaired damaged data")


def _config_problems(status: ClusterStatus, server: int, latest: int, forks: Collection[int]) -> Iterator[Problem]:
    """Yield a problem if a replica's cluster.toml is older than version ``latest``, or is a fork."""
    replica = status.replicas[server]
    version = replica.file_version or latest
    if version < latest:
        detail = f"replica {server} uses version {version}, not {latest}"
        users = status.those(lambda one: one.file_sha256 and one.file_version == latest)
        steps = Code.CONFIG_OUTDATED.steps
        if replica.file_sha256 is None:
            steps = (Step(Do.ACCEPT, "bring it the newest cluster.toml, and run there:", argument="FILE"),)
        elif latest == status.cluster.version and file_hash(status.cluster.content) in replica.proposals:
            detail += ", which its operator has yet to accept"
        elif not status.is_believed(users):  # Otherwise accept fetches the file from those.
            steps = (Step(Do.PROPOSE, "send it the newest file:"), Step(Do.ACCEPT, "then run there:"))
        yield _about_replica(Code.CONFIG_OUTDATED, server, "goes by an older cluster.toml", detail, steps)
    if server in forks:
        yield _about_replica(Code.CONFIG_FORKED, server, "goes by a fork of this machine's cluster.toml")


def _liar_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the servers that are proven to lie, and then those that clients merely accuse."""
    suspects = replicas.suspects(view.status, view.mounts, view.proofs)
    liars = {suspect["server"] for suspect in suspects if suspect["proof"]}
    if view.probe:
        liars |= view.probe.liars
    for server in sorted(liars):
        yield Problem(Code.SERVER_LIES, server, f"server {server}: proven to lie")

    accused = {accusation["server"] for accusation in view.accusations}
    for server in sorted(accused - liars):
        accusers = ", ".join(accusation["told_by"] for accusation in view.accusations if accusation["server"] == server)
        yield Problem(Code.SERVER_ACCUSED, server, f"server {server}: lies or is damaged, according to {accusers}")


def _link_problems(status: ClusterStatus) -> Iterator[Problem]:
    """Yield a problem for each replica that reports a broken link.

    The reporter is blamed, so that a lying replica can only make itself count as faulty.
    """
    peers_by_report: dict[tuple[int, str, bool], list[int]] = {}
    for link in replicas.broken_links(status):
        peers_by_report.setdefault((link.server, link.cause, link.confirmed), []).append(link.cannot_reach)
    for (server, cause, confirmed), peers in peers_by_report.items():
        cannot = "cannot reach" if confirmed else "says that it cannot reach"
        text = f"{cannot} {named('replica', peers)} ({cause})"
        yield replace(_about_replica(Code.LINK_BROKEN, server, text), peers=tuple(peers))


def _type_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the user-defined types of which no quorum has one version, and the replicas that lack a quorum's."""
    for name, versions in replicas.usable_types(view.predecessors or view.status):
        if not versions:
            yield Problem(Code.TYPES_DIFFER, None, f"type {name}: no quorum has the same file")
        for server, replica in view.status.replicas.items():
            if versions and not any(replica.has_type(name, version) for version in versions):
                yield _about_replica(Code.TYPE_MISSING, server, f"lacks the others' file of the type {name}")


# ---- Clients


def _client_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the clients that have an outdated cluster.toml, or fail to reach some replicas as if they had."""
    latest = replicas.newest(view.status)
    for who, version in replicas.older_here(view.status, view.mounts):
        subject = f"{view.cluster.directory} has" if who == replicas.THIS_MACHINE else f"{who} uses"
        yield Problem(Code.CLIENT_OUTDATED, None, f"{subject} version {version}, not {latest}")
    for name, unreached in replicas.cut_off(view.status):
        update, remove = Code.CLIENT_CUT_OFF.steps
        steps = update, remove._replace(argument=name)
        for server in servers_of(unreached):
            yield Problem(Code.CLIENT_CUT_OFF, server, f"client {name} does not reach replica {server}", steps=steps)


def _mount_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems of this machine's mounts, and the lost folders in which mounts have kept file contents."""
    for record in view.mounts:
        if record.waiting:
            yield Problem(Code.MOUNT_WAITING, None, f"{record.mountpoint}: {record.waiting}")
        if record.statistics.get(EXPIRED):
            yield Problem(Code.MOUNT_EXPIRED, None, f"{record.mountpoint}: its snapshot has expired or was dropped")
        if record.statistics.get(FOLDER_FULL):
            text = f"{record.mountpoint}: its contents folder {record.contents} is out of space or inodes"
            yield Problem(Code.FOLDER_FULL, None, text)
        if refused := int(record.statistics.get(REFUSED, 0)):
            text = f"{record.mountpoint}: replicas refused {counted(refused, 'acknowledged update')}"
            yield Problem(Code.UPDATES_REFUSED, None, text)
    for record, command in view.killed_mounts:
        text = f"{record.mountpoint} (process {record.pid}, {record.client}) was killed"
        yield Problem(Code.MOUNT_KILLED, None, text, steps=(Step(Do.UNMOUNT, "first:", argument=command),))
    for folder in view.lost_folders:
        yield Problem(Code.FOLDER_LOST, None, str(folder), steps=folder.remedy())


def _growth_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each client whose metadata nears its daily allowance, or could fill the disks.

    Only a client that is confined to one directory tree has such an allowance.
    """
    for client in view.cluster.clients:
        percent, total = _alarming_growth(view.status, client.index)
        facts = []
        if percent:
            effect = "so it gets ENOSPC" if percent > 100 else "beyond 100% it gets ENOSPC"
            facts.append(f"has used {percent}% of its daily allowance for metadata ({effect})")
        if total:
            facts.append(f"has added {total >> 20:,} MiB of metadata, a lot compared with the replicas' free space")
        if facts:
            yield Problem(Code.CLIENT_GROWING, None, f"client {client.name} {' and '.join(facts)}")


def _alarming_growth(status: ClusterStatus, client: int) -> tuple[int, int]:
    """Return the percentage of its allowance that a client has used, and the bytes that it has added in all.

    Each is 0 unless more than b replicas find it alarming.
    """
    percents = {}
    totals = {}
    for server, replica in status.replicas.items():
        used, allowance, total = replica.growth.get(client, (0, 0, 0))
        if 2 * used > allowance > 0:
            percents[server] = math.ceil(100 * used / allowance)

        total = min(total, int(replica.count("bytes_used")))  # No client can hold more than the whole database.
        if replica.is_full:
            free = 0.0
        elif "bytes_free" in replica.values:
            free = replica.count("bytes_free")
        else:
            free = math.inf
        if total > max(_GROWTH_MIN, free / _GROWTH_MARGIN):
            totals[server] = total
    return status.highest(percents), status.highest(totals)
