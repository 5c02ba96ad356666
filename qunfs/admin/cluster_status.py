"""A cluster's status is what its replicas say about themselves, and what follows from that for operations."""

import errno
import os
from collections.abc import Callable, Mapping, Sequence
from itertools import combinations
from typing import Any, Final

from qunfs.admin.causes import CLOCK, cause_of
from qunfs.cluster import Cluster
from qunfs.host.processes import replica_pid
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.quorum import ThresholdQuorums, mask_of, servers_of
from qunfs.scan.replica_status import ReplicaStatus

Answers = Sequence[Mapping[str, Any] | None]
"""This has each replica's answer, or None if it has not answered."""
Row = dict[str, Any]

NOT_RUNNING: Final = "not running"
"""This is the state of a replica of this machine that has no process.  One elsewhere that does not answer is silent."""
REFUSED_S: Final = DEFAULT_LIMITS.client_time_window_ns / 1e9
"""A correct replica refuses the updates of a client whose clock is further off."""
_NOBODY: Final = os.strerror(errno.ECONNREFUSED)


class ClusterStatus:
    """This is one look at all replicas.  ``why`` has the known reasons for which some have not answered."""

    def __init__(self, cluster: Cluster, answers: Answers, why: Mapping[int, str] | None = None) -> None:
        self.cluster, self._why = cluster, dict(why or {})
        self.replicas = {server: ReplicaStatus(told) for server, told in enumerate(answers) if told is not None}
        """These replicas have answered.  The keys are their numbers."""
        ahead = {server: one.clock_ahead_s for server, one in self.replicas.items() if one.clock_ahead_s is not None}
        ordered = sorted(ahead.values()) or [0.0]
        self.clock_ahead_s = (
            ordered[len(ordered) // 2] + ordered[(len(ordered) - 1) // 2]
        ) / 2  # statistics loads slowly
        """Most replicas' clocks are so far ahead of this machine's."""
        self.clocks_off_s = {server: seconds - self.clock_ahead_s for server, seconds in ahead.items()}
        self.wrong_clocks = [server for server, off in self.clocks_off_s.items() if abs(off) > REFUSED_S]
        """These replicas refuse the updates of a client whose clock agrees with most."""

    def those(self, test: Callable[[ReplicaStatus], object]) -> list[int]:
        """Return the replicas that have answered and pass a test."""
        return [server for server, one in self.replicas.items() if test(one)]

    def silent(self) -> list[int]:
        """Return the replicas that have not answered."""
        return [server for server in range(self.cluster.n) if server not in self.replicas]

    def cause(self, server: int) -> str | None:
        """Return in a word or two why a replica takes no part."""
        if server not in self.replicas:
            return cause_of(self._why.get(server))
        return CLOCK if server in self.wrong_clocks else None

    def unreached(self, server: int) -> dict[int, str]:
        """Return the servers that a replica says it cannot reach, each with a cause.

        The replica's own words are not passed on.
        """
        told = self.replicas[server].unreached if server in self.replicas else {}
        return {other: cause_of(told[other]) for other in range(self.cluster.n) if other in told and other != server}

    def rows(self) -> list[Row]:
        """Return the replicas as ``status --json`` has them: address, process and state, and what each says about
        itself.
        """
        rows = []
        for server, address in enumerate(self.cluster.servers):
            one, pid = self.replicas.get(server), replica_pid(self.cluster, server)
            row = dict(one.values) if one else {}
            if one and one.clock_ahead_s is not None:
                row["clock_ahead_s"] = one.clock_ahead_s
            row |= {"server": server, "address": f"{address.host}:{address.port}", "pid": pid}
            if one is None and server in self._why:
                row["reason"] = self._why[server]
            row["cause"] = self.cause(server)
            row["unreached"] = [{"server": other, "cause": cause} for other, cause in self.unreached(server).items()]
            is_absent = pid is None and self._why.get(server, _NOBODY).endswith(_NOBODY)
            row["state"] = "running" if one else NOT_RUNNING if is_absent and self.cluster.is_here(server) else "silent"
            rows.append(row)
        return rows


def faults_left(status: ClusterStatus) -> int:
    """Return how many more replicas may fail, whichever they are, before operations wait."""
    quorums, ready = status.cluster.quorums, mask_of(status.those(lambda one: one.is_ready))
    if isinstance(quorums, ThresholdQuorums):
        return min(quorums.t, max(0, ready.bit_count() - quorums.q))
    for more in range(1, quorums.t + 1):
        if not all(quorums.contains_quorum(ready & ~mask_of(some)) for some in combinations(servers_of(ready), more)):
            return more - 1
    return quorums.t


def what_is_missing(status: ClusterStatus) -> str | None:
    """Return what operations wait for, or None if a quorum is ready and has the right time."""
    quorums = status.cluster.quorums
    usable = mask_of(status.those(lambda one: one.is_ready)) & ~mask_of(status.wrong_clocks)
    if not (needed := quorums.lacking(usable)):
        return None
    waiting = f"for {needed} of the replicas {', '.join(map(str, quorums.helping(usable)))}"
    if needed == 1 or isinstance(quorums, ThresholdQuorums):
        return waiting
    return f"{waiting}, such as {', '.join(map(str, quorums.completion(usable)))}"
