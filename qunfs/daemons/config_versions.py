"""Track which version of cluster.toml each replica uses, on behalf of a mount.

That avoids false accusations: servers with different versions may have different keys for each other, and then reject
each other's MACs although neither lies.

Such a rejection is called a *MAC dispute* here.  A ``Finding`` is a piece of the client's evidence against a server.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from qunfs.admin.health.replicas import ClusterStatus, newest
from qunfs.admin.health.status_queries import answers_of
from qunfs.cluster import FILE_NAME
from qunfs.protocol.model.evidence import Finding, SuspicionReason

if TYPE_CHECKING:
    from qunfs.client.driver.client import QuClient

_REPLY_TIMEOUT_S: Final = 2.0
_DISAGREEMENTS: Final = (SuspicionReason.BAD_MACS, SuspicionReason.COMPLAINTS)


class ConfigVersionTracker:
    """The version of cluster.toml that each replica has last reported."""

    def __init__(self, core: QuClient) -> None:
        self._core = core
        self._versions: dict[int, int] = {}
        self._judged: set[tuple[int, SuspicionReason, tuple[int, ...]]] = set()
        """The MAC disputes between servers that have already triggered a status query."""
        self._caught_up: set[tuple[int, int]] = set()
        """The (server, cluster.toml version) pairs whose MAC disputes were forgiven.

        Each pair counts only once, or a liar could keep erasing the evidence against it.
        """

    async def judged(self, findings: Sequence[Finding]) -> list[Finding]:
        """Return the evidence against servers, marking as unproven any that differing keys could explain.

        Call this about once a second.  It queries the replicas when a new MAC dispute appears.
        """
        new = {(f.server, f.reason, f.others) for f in findings if f.reason in _DISAGREEMENTS} - self._judged
        if new:
            self._judged |= new
            await self.poll()
        return [self._judge(finding) for finding in findings]

    def _judge(self, finding: Finding) -> Finding:
        mine = self._core.cluster.version
        concerned = (finding.server, *finding.others)
        if finding.reason not in _DISAGREEMENTS or all(self._versions.get(s, mine) == mine for s in concerned):
            return finding
        why = f"; or they know different keys: not all use the same version of {FILE_NAME}"
        return finding._replace(proof=False, text=finding.text + why)

    async def poll(self) -> ClusterStatus:
        """Return the replicas' status, and forgive the MAC disputes of updated ones.  Call this regularly."""
        cluster = self._core.cluster
        reached = set(range(cluster.n)).difference(self._core.unreached())
        status = ClusterStatus(cluster, await answers_of(self._core, reached, _REPLY_TIMEOUT_S))
        for server, one in status.replicas.items():
            version = one.file_version
            before = self._versions.get(server)
            if version is None:
                continue
            self._versions[server] = version
            reached_version = (server, version)
            # The servers usually get a version before this client does.
            has_caught_up = before not in (None, version) and version in (cluster.version, newest(status))
            if has_caught_up and reached_version not in self._caught_up:
                self._caught_up.add(reached_version)
                self._core.reconciled(server)
        return status
