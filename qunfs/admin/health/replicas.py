"""The replicas' status replies, and the facts that follow from them.

:class:`ClusterStatus` holds the reply or the connection error of each replica.  The functions derive from it whether
a quorum is usable, whose clock or cluster.toml is off, which links are broken, and which servers are suspected.

A replica may lie.  Its reports about others count only if enough replicas agree that one of them must be correct (b+1
in a threshold system).
"""

import errno
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from qunfs.base import lookups, steps
from qunfs.base.formatting import named
from qunfs.base.steps import Do, Step, Steps, note
from qunfs.cluster import Cluster, resize_gate
from qunfs.cluster.history import link_of
from qunfs.host.drill_faults import Fault
from qunfs.host.mounts import MountRecord
from qunfs.host.processes import replica_pid
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.net import causes
from qunfs.net.host_port import format_address
from qunfs.net.reactor import TOO_MANY
from qunfs.net.tls import UNKNOWN_CERTIFICATE
from qunfs.objects.ids import part_of_files
from qunfs.protocol.model.errors import LocalError, ahead_or_behind
from qunfs.protocol.model.evidence import Finding, SuspicionReason, is_vouched_for, text_of
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.quorum import ThresholdQuorums, completing, is_between_correct, mask_of
from qunfs.protocol.replica import namespace_loss

Answers = Sequence[Mapping[str, Any] | None]
"""Each replica's status reply, or None if it has not replied."""
Row = dict[str, Any]
"""A replica's entry in ``status --json``: its status reply, plus what :meth:`ClusterStatus.rows` adds."""

_REGISTERS_ANNOUNCED: Final = 19
"""The protocol from which every replica can tell a client of registers from an idle one."""
THIS_MACHINE: Final = "this machine"
NOT_RUNNING: Final = "not running"
"""State of a local replica that has no process.  Any other replica that does not reply is "silent"."""
REFUSED_S: Final = DEFAULT_LIMITS.client_time_window_ns / 1e9
"""Clock skew beyond which a correct replica refuses a client's updates."""
_REPORTED_SKEW_S: Final = 5.0
"""Smallest clock skew that is reported.  Less could be just the delay of a busy machine's reply."""
_SLOW_S: Final = 0.5
"""Round trip above which a replica is shown as slow.  That is no fault."""
STARTING: Final = "is starting, and waits until enough others have answered it"
_CONNECTION_REFUSED: Final = os.strerror(errno.ECONNREFUSED)
Suspect = dict[str, Any]
"""Evidence against one server, with the keys that :func:`as_suspect` sets and ``told_by``, which names the reporter."""
_UNPROVEN_SUFFIX: Final = "; unless the reporter lies"
_LATEST_NS: Final = 1 << 62
"""Upper bound on the time in a replica's accusation.  Later times are rejected as malformed."""
_REASONS: Final = {reason.value: reason for reason in (SuspicionReason.WRONG_DATA, SuspicionReason.MALFORMED)}
"""The kinds of misbehaviour that one replica can observe in another, by name."""

CLOCK: Final = "clock"
OTHER_RELEASE: Final = "another release"
OTHER_FILE: Final = "another cluster.toml"
WRONG_CERTIFICATE: Final = "wrong certificate"
SEALED: Final = "sealed"
CLOSED: Final = "not open yet"
NO_NAME_SERVICE: Final = "name lookup failed"
_OTHER: Final = "unreachable"
REFUSED: Final = "refused"
TIMED_OUT: Final = "time-out"
_SIGNS: Final = {
    SEALED: [resize_gate.SEALED],
    CLOSED: [resize_gate.CLOSED],
    TOO_MANY: [TOO_MANY],
    NO_NAME_SERVICE: [causes.NO_NAME_SERVICE],
    REFUSED: [_CONNECTION_REFUSED],
    TIMED_OUT: [causes.NO_ANSWER, "timed out"],
    WRONG_CERTIFICATE: [UNKNOWN_CERTIFICATE, causes.OTHER_PEER, causes.STRANGER],
    OTHER_FILE: [*causes.KEYS_REFUSED],
    OTHER_RELEASE: [causes.OTHER_PROTOCOL],
    "unknown host": [causes.UNKNOWN_HOST],
    "malformed reply": [causes.MALFORMED],
}
"""Map from each cause of a failed connection to the phrases by which qunfs, the system or OpenSSL identify it."""
STEPS: Final[dict[str, Steps]] = {
    SEALED: (note("a resize is switching to other servers, or has done so"),),
    CLOSED: (note("it is a new server of a resize, and lacks the last cluster.toml"),),
    TOO_MANY: (note("give some of this client's mounts another client, or use another --client"),),
    REFUSED: (note("nothing listens at that address; start the server there, or see its log"),),
    TIMED_OUT: (note("its host is down or overloaded, its process hangs, or a firewall drops packets"),),
    WRONG_CERTIFICATE: (
        note("get the newest cluster.toml with qunfs accept", "it has new keys"),
        note("else check what listens on its port"),
    ),
    OTHER_FILE: (note("run qunfs accept there, unless this client was removed"),),
    OTHER_RELEASE: (note("it, or this program, is too old for the cluster's protocol"), Step(Do.UPGRADE, "see:")),
    NO_NAME_SERVICE: (note("check this machine's name servers"),),
    "unknown host": (note("check the name in cluster.toml, and the name service"),),
}
"""Map from the cause of a failed connection to its general remedy."""
REMEDIES: Final = {cause: steps.text_of(remedy) for cause, remedy in STEPS.items()}


def cause_of(reason: str | None) -> str:
    """Classify a connection error as a short cause.  None means that a reply is still pending: a timeout."""
    if not reason:
        return TIMED_OUT
    return next((cause for cause, signs in _SIGNS.items() if any(sign in reason for sign in signs)), _OTHER)


def require_admitted(cluster: Cluster, why: Mapping[int, str]) -> None:
    """Raise LocalError if more replicas than can lie refuse us for too many connections.  They may well be healthy."""
    full = [server for server in sorted(why) if cause_of(why[server]) == TOO_MANY]
    if cluster.quorums.exceeds_malevolent(mask_of(full)):
        raise LocalError(f"{why[full[0]]}; {REMEDIES[TOO_MANY]}")


class ClusterStatus:
    """The status replies of all replicas.  ``why`` maps silent replicas to their connection errors, where known."""

    def __init__(
        self,
        cluster: Cluster,
        answers: Answers,
        why: Mapping[int, str] | None = None,
        round_trips_s: Mapping[int, float] | None = None,
    ) -> None:
        self.cluster = cluster
        self.why = dict(why or {})
        self.round_trips_s = round_trips_s or {}
        self.replicas = {
            server: ReplicaStatus(reported) for server, reported in enumerate(answers) if reported is not None
        }
        ahead = {server: one.clock_ahead_s for server, one in self.replicas.items() if one.clock_ahead_s is not None}
        ordered = sorted(ahead.values()) or [0.0]
        self.clock_ahead_s = (ordered[len(ordered) // 2] + ordered[(len(ordered) - 1) // 2]) / 2
        """Median number of seconds by which the replicas' clocks are ahead of this machine's."""
        self.clocks_off_s = {server: seconds - self.clock_ahead_s for server, seconds in ahead.items()}
        """Map from replica to the seconds by which its clock is ahead of that median."""
        self.wrong_clocks = [server for server, off in self.clocks_off_s.items() if abs(off) > REFUSED_S]
        """Replicas whose clocks are so far from the median that they refuse updates from clients with good clocks."""

    def those(self, test: Callable[[ReplicaStatus], object]) -> list[int]:
        """Return the indexes of the replicas whose status reply satisfies ``test``."""
        return [server for server, one in self.replicas.items() if test(one)]

    def is_believed(self, servers: Iterable[int]) -> bool:
        """Return whether ``servers`` must include a correct one, because they cannot all be Byzantine."""
        return self.cluster.quorums.exceeds_malevolent(mask_of(list(servers)))

    def highest(self, claims: Mapping[int, int]) -> int:
        """Return the highest number that at least one correct server must have claimed or exceeded, or else 0.

        ``claims`` maps each server to the number that it reports.  In a threshold system, the result is the (b+1)-th
        highest of them.
        """
        server = completing(self.cluster.quorums.exceeds_malevolent, sorted(claims, key=lambda one: -claims[one]))
        return 0 if server is None else claims[server]

    def programs(self, client: int) -> int:
        """Return how many programs of a client are surely connected to a correct replica."""
        return self.highest({server: one.programs_min[client] for server, one in self.replicas.items()})

    def incarnations(self) -> list[int]:
        """Return the latest incarnation of each server that at least one correct replica knows of, or else 0."""
        return [
            self.highest({reporter: one.incarnation_of(server) for reporter, one in self.replicas.items()})
            for server in range(self.cluster.n)
        ]

    def has_run(self, server: int) -> bool:
        """Return whether enough replicas remember an earlier start of a server that at least one of them is correct."""
        return self.is_believed(set(self.those(lambda one: one.has_seen_start(server))) - {server})

    def has_lost_namespace(self) -> bool:
        """Return whether all replicas have lost their data, and no operator has accepted that yet."""
        statuses = {server: one.values for server, one in self.replicas.items()}
        return namespace_loss.is_lost(self.cluster.quorums, statuses)

    def silent(self) -> list[int]:
        """Return the replicas that have not answered."""
        return [server for server in range(self.cluster.n) if server not in self.replicas]

    def cause(self, server: int) -> str | None:
        """Return why a replica takes no part in operations, or None if it replies and its clock is right."""
        if server not in self.replicas:
            return cause_of(self.why.get(server))
        return CLOCK if server in self.wrong_clocks else None

    def unreached(self, server: int) -> dict[int, str]:
        """Return the servers that a replica cannot reach, each with a short cause in place of its untrusted text."""
        reported = self.replicas[server].unreached if server in self.replicas else {}
        return {
            other: cause_of(reported[other]) for other in range(self.cluster.n) if other in reported and other != server
        }

    def rows(self) -> list[Row]:
        """Return a row for each replica in ``status --json`` form.  This also looks up their local processes."""
        return [self._row(server) for server in range(self.cluster.n)]

    def _row(self, server: int) -> Row:
        replica = self.replicas.get(server)
        address = self.cluster.servers[server]
        pid = replica_pid(self.cluster, server)
        row = dict(replica.values) if replica else {}
        if replica and replica.clock_ahead_s is not None:
            row["clock_ahead_s"] = replica.clock_ahead_s
        row |= {"server": server, "address": format_address(address.host, address.port), "pid": pid or None}
        if replica:
            row["type_files"] = [{"name": n, "versions": v, "sha256": sha} for n, v, sha in replica.type_files]
        if replica is None and server in self.why:
            row["reason"] = self.why[server]
        row["round_trip_s"] = self.round_trips_s.get(server)
        row["slow"] = self.round_trips_s.get(server, 0.0) > _SLOW_S
        row["cause"] = self.cause(server)
        row["unreached"] = [{"server": other, "cause": cause} for other, cause in self.unreached(server).items()]

        # Any other error than a refused connection suggests that some process has the address.
        has_other_error = server in self.why and _CONNECTION_REFUSED not in self.why[server]
        if replica:
            row["state"] = "running"
        elif pid is None and not has_other_error and self.cluster.is_here(server):
            row["state"] = NOT_RUNNING
            if self.cluster.has_keys(server) and self.has_run(server):
                with suppress(OSError):
                    if not has_data(self.cluster, server):
                        row["lacks_data"] = "empty"
        else:
            row["state"] = "silent"
        return row


def require_name_service(status: ClusterStatus) -> None:
    """Raise LocalError if a quorum depends on replicas whose names cannot be looked up.  They may well be healthy."""
    unknown = [server for server in status.silent() if status.cause(server) == NO_NAME_SERVICE]
    quorums = status.cluster.quorums
    heard = mask_of(list(status.replicas))
    if quorums.lacking(heard) and not quorums.lacking(heard | mask_of(unknown)):
        hosts = ", ".join(sorted({status.cluster.servers[server].host for server in unknown}))
        raise LocalError(f"this machine cannot look up {hosts}, because no name server replies; see /etc/resolv.conf")


def has_data(cluster: Cluster, server: int) -> bool:
    """Return whether a server of this machine has stored anything."""
    return lookups.exists(cluster.data_directory(server) / "data.mdb")


def lack_files_for_updates(status: ClusterStatus) -> bool:
    """Return whether updates wait for replicas whose files are gone.  Those still answer queries."""
    with_files = status.those(lambda replica: not replica.has_deleted_files)
    return len(with_files) < len(status.replicas) and not status.cluster.quorums.contains_quorum(mask_of(with_files))


def what_is_missing(status: ClusterStatus) -> str | None:
    """Return a phrase that names the replicas that operations wait for, or None if a quorum is usable.

    A replica is usable if it is ready, does not play dead in a drill, and its clock is right.
    """
    quorums = status.cluster.quorums
    serving = status.those(lambda one: one.is_ready and one.drill != Fault.DIE)
    usable = mask_of(serving) & ~mask_of(status.wrong_clocks)
    if not (needed := quorums.lacking(usable)):
        return None
    waiting = f"for {needed} of the replicas {', '.join(map(str, quorums.helping(usable)))}"
    if needed == 1 or isinstance(quorums, ThresholdQuorums):
        return waiting
    return f"{waiting}, such as {', '.join(map(str, quorums.completion(usable)))}"


def beyond_rebuilding(status: ClusterStatus, empty: Iterable[int] = ()) -> list[int]:
    """Return the replicas without their data if the rest are too few to rebuild them, and otherwise [].

    ``empty`` names further replicas that the caller knows to lack their data, such as stopped ones.
    """
    lacking = sorted({*empty, *status.those(lambda one: one.lacks_data or one.is_rebuilding)})
    rest = mask_of([server for server in range(status.cluster.n) if server not in lacking])
    return lacking if status.cluster.quorums.lacking(rest) else []


def lack_of_registers(status: ReplicaStatus) -> str:
    """Return a phrase for a replica that lacks registers."""
    if status.lacks_registers == "failing":
        return "cannot store its registers: free space, or check its disk"
    if status.lacks_registers == "log damaged":
        return "cannot use its registers, because their files are damaged"
    return "is copying registers from the others"


def progress(server: int, status: ReplicaStatus) -> str:
    """Return a progress line for a replica that is starting or rebuilding."""
    if status.lacks_data:
        return f"server {server} lacks its data, and too few others have theirs to rebuild it: see qunfs status"
    if status.is_starting:
        return f"server {server} {STARTING}"
    line = f"server {server} is rebuilding: {_objects_rebuilt(status)}"
    if synced_bytes := status.count("synced_bytes"):
        line += f", {synced_bytes / 1e6:,.1f} MB"
    return line


def _objects_rebuilt(status: ReplicaStatus) -> str:
    done = status.count("objects_learnt")
    part = status.count("learnt_part")
    if part >= 1:
        return f"{done:,.0f} objects, {int(status.count('objects_unsettled')):,} with unfinished updates remaining"
    # Estimate the total from the fraction of the range of object ids that the rebuild has covered.
    share = part_of_files(part * 2**64) if done else 0
    if not share:
        return "it has just begun"
    total = done / share
    digits = 0 if total < 10_000 else -3
    return f"{round(done, digits):,.0f} of about {round(total, digits):,.0f} objects"


def skewed_clocks(status: ClusterStatus) -> dict[int | None, str]:
    """Return a description of each skewed clock, by replica.  The key None stands for this machine."""
    usual = status.clock_ahead_s
    descriptions = dict[int | None, str]()
    if abs(usual) > _REPORTED_SKEW_S:
        descriptions[None] = f"this machine's clock is {ahead_or_behind(-usual)} those of the replicas"
        if abs(usual) > REFUSED_S:
            descriptions[None] += "; only mounts and NFS servers can make changes from here"
    for server, off in status.clocks_off_s.items():
        if abs(off) > _REPORTED_SKEW_S:
            descriptions[server] = f"replica {server}'s clock is {ahead_or_behind(off)} the others'"
            if server in status.wrong_clocks:
                descriptions[server] += "; it refuses updates, and counts as faulty"
    return descriptions


def clock_correction_s(status: ClusterStatus) -> float:
    """Return the least change that puts this machine's clock between two correct replicas' clocks, or 0 if unknown."""
    ahead = {server: one.clock_ahead_s for server, one in status.replicas.items() if one.clock_ahead_s is not None}
    trusted = [one for one in (0.0, *ahead.values()) if is_between_correct(status.cluster.quorums, ahead, one)]
    return min(trusted, key=abs, default=0.0)


def clock_warnings(status: ClusterStatus) -> list[str]:
    """Return the warnings about clocks that a starting mount or server prints."""
    warnings = [f"{text}: set it" for text in skewed_clocks(status).values()]
    wrong = len(status.wrong_clocks)
    silent = len(status.silent())
    if wrong and status.cluster.quorums.lacking(mask_of(list(status.replicas)) & ~mask_of(status.wrong_clocks)):
        warnings.append(
            f"{wrong} with a wrong clock and {silent} that do not answer are {wrong + silent} faults, more than "
            f"this cluster tolerates (t={status.cluster.t}): updates wait"
        )
    return warnings


class BrokenLink(NamedTuple):
    """A broken link between two replicas that both answer.  It is ``confirmed`` if both ends report it."""

    server: int
    cannot_reach: int
    cause: str
    confirmed: bool


def broken_links(status: ClusterStatus) -> list[BrokenLink]:
    """Return each broken link once per end that reports it.  Links to silent replicas are omitted as redundant."""
    broken = {
        (server, other): cause
        for server in status.replicas
        for other, cause in status.unreached(server).items()
        if other in status.replicas
    }
    return [BrokenLink(one, other, cause, (other, one) in broken) for (one, other), cause in broken.items()]


def protocol_of(status: ClusterStatus) -> int:
    """Return the cluster's protocol number: that in the local cluster.toml, or a higher one that b+1 replicas use."""
    return max(status.cluster.protocol, status.highest({at: one.protocol for at, one in status.replicas.items()}))


def is_upgrading(status: ClusterStatus) -> bool:
    """Return whether an upgrade is unfinished: some replica could or should use a later protocol than it does."""
    return any(one.protocol < max(one.newest_protocol, protocol_of(status)) for one in status.replicas.values())


def newest(status: ClusterStatus) -> int:
    """Return the newest cluster.toml version that surely exists: this machine's, or one that b+1 replicas have."""
    versions = {server: one.file_version for server, one in status.replicas.items() if one.file_version}
    return max(status.cluster.version, status.highest(versions))


def forked(status: ClusterStatus) -> list[int]:
    """Return the replicas whose cluster.toml differs from the one with the same version number on this machine."""
    known = {*status.cluster.history, link_of(status.cluster)}
    versions = {version for version, _ in known}
    return status.those(
        lambda one: one.file_version in versions and one.file_hash and (one.file_version, one.file_hash) not in known
    )


def older_here(status: ClusterStatus, records: Sequence[MountRecord]) -> list[tuple[str, int]]:
    """Return this machine and its mounts with their versions of cluster.toml, if outdated.  Skip removed clients."""
    names = {client.name for client in status.cluster.clients}
    users = [(THIS_MACHINE, status.cluster.version)]
    users += [(one.mountpoint, one.file_version) for one in records if one.client in names]
    return [(who, version) for who, version in users if version < newest(status)]


def older(status: ClusterStatus, records: Sequence[MountRecord]) -> Iterator[tuple[str, int | None]]:
    """Yield the machine, mounts, replicas and clients whose cluster.toml is outdated or forked, with its version."""
    yield from older_here(status, records)
    forks = forked(status)
    for server, replica in status.replicas.items():
        if server in forks or (replica.file_version and replica.file_version < newest(status)):
            yield f"replica {server}", replica.file_version
    for client, _ in cut_off(status):
        yield f"client {client}", None


def cut_off(status: ClusterStatus) -> Iterator[tuple[str, int]]:
    """Yield the name of each connected client that does not reach some running replicas, and a bitmap of those.

    Connections are counted, because other programs with the same keys, such as this one, may reach all replicas.
    """
    for client in status.cluster.clients:
        programs = status.programs(client.index)
        missed = [server for server, one in status.replicas.items() if one.programs_max[client.index] < programs]
        if missed and not _may_use_only_registers(status, client.index, missed):
            yield client.name, mask_of(missed)


def _may_use_only_registers(status: ClusterStatus, client: int, missed: Sequence[int]) -> bool:
    """Return whether a client may miss these replicas only because registers are kept on the first few servers."""
    if protocol_of(status) >= _REGISTERS_ANNOUNCED:
        return False
    is_voting = status.is_believed(status.those(lambda one: client in one.voting_clients))
    is_older = status.is_believed(status.those(lambda one: client in one.older_clients))
    may_have_old_keys = is_older and len(missed) <= status.cluster.t
    reaches_later = status.is_believed(server for server in status.replicas.keys() - missed if server > min(missed))
    return not (is_voting or may_have_old_keys or reaches_later)


def usable_types(status: ClusterStatus) -> Iterator[tuple[str, list[int | None]]]:
    """Yield each user-defined type that b+1 replicas report, with its versions that a quorum has.

    Silent replicas may have any version.  A replica whose file has changed has none, since it is about to load it.
    """
    for name in sorted({name for one in status.replicas.values() for name in one.types}):
        versions = {server: one.types[name] for server, one in status.replicas.items() if name in one.types}
        usable = []
        for version in set(versions.values()) - {0}:
            is_real = status.is_believed(server for server in versions if versions[server] == version)
            holders = [server for server in versions if status.replicas[server].has_type(name, version)]
            if is_real and status.cluster.quorums.contains_quorum(mask_of(holders + status.silent())):
                usable.append(version)
        if status.is_believed(versions):
            yield name, usable


def identity_of(cluster: Cluster, server: int) -> str:
    """Return a text that distinguishes a server from its predecessors and replacements with the same number."""
    return f"{cluster.identity.hex()}/{cluster.label(server)}/{cluster.servers[server].replacement.hex()}"


def as_suspect(finding: Finding) -> Suspect:
    """Convert evidence of a server's misbehaviour to the dict that mounts publish, with times in epoch seconds."""
    return {
        "server": finding.server,
        "evidence": finding.reason.value,
        "proof": finding.proof,
        "count": finding.times,
        "first": finding.first_ns / 1e9,
        "last": finding.last_ns / 1e9,
        "text": finding.text,
    }


def of_blocks(finding: Finding) -> Finding:
    """Reword evidence against a block server, so that it is not mistaken for evidence against the server's replica."""
    return finding._replace(text=f"its block server: {finding.text}")


def hearsay(published: Sequence[Suspect], reporter: str) -> list[Suspect]:
    """Return a client's published accusations of servers, marked as unproven and attributed to ``reporter``.

    What the client calls a proof cannot be checked here, and the client may itself be Byzantine.
    """
    return [{**one, "proof": False, "text": one["text"] + _UNPROVEN_SUFFIX, "told_by": reporter} for one in published]


def suspects(status: ClusterStatus, records: Sequence[MountRecord], others: Sequence[Suspect] = ()) -> list[Suspect]:
    """Return the evidence against replicas, sorted by replica with proofs first.

    It comes from this machine's mounts (``records``), whose proofs are trusted, from the replicas, and from ``others``.
    """
    found = [{**suspect, "told_by": record.mountpoint} for record in records for suspect in record.suspects]
    found += [*_reported_by_replicas(status), *others]
    return sorted(found, key=lambda suspect: (suspect["server"], not suspect["proof"]))


def _reported_by_replicas(status: ClusterStatus) -> Iterator[Suspect]:
    """Yield the replicas' accusations of each other, merged by accused server and kind of evidence."""
    reports: dict[tuple[int, SuspicionReason], dict[int, tuple[int, int, int]]] = {}
    # An incarnation's number is the time just after its start, in microseconds.  Earlier lies were about other data.
    began_ns = {server: 1000 * number for server, number in enumerate(status.incarnations())}
    for server, replica in status.replicas.items():
        if (empty_in := replica.empty_in(began_ns[server] // 1000)) is not None:  # A repair keeps the other data.
            began_ns[server] = 1000 * empty_in
    for reporter, replica in status.replicas.items():
        for server, name, times, first, last in replica.suspects:
            is_well_formed = name in _REASONS and times > 0 and 0 <= first <= last
            if is_well_formed and began_ns.get(server, _LATEST_NS) <= last < _LATEST_NS:
                reports.setdefault((server, _REASONS[name]), {})[reporter] = (times, first, last)
    for (server, reason), by_reporter in reports.items():
        proof = is_vouched_for(status.cluster.quorums, server, by_reporter)
        counts, firsts, lasts = zip(*by_reporter.values(), strict=True)
        text = text_of(reason, max(counts), (), "") + ("" if proof else _UNPROVEN_SUFFIX)
        finding = Finding(server, reason, proof, max(counts), min(firsts), max(lasts), text)
        yield {**as_suspect(finding), "told_by": named("replica", sorted(by_reporter))}
