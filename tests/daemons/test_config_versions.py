"""Servers that go by different files, and what a mount makes of it."""

from dataclasses import replace
from typing import Any, cast

import pytest

from qunfs.admin.health.replicas import ClusterStatus, cut_off, newest, older
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.daemons.config_versions import ConfigVersionTracker
from qunfs.protocol.model.evidence import Evidence, Finding, SuspicionReason

pytestmark = pytest.mark.full


class Core:
    """What is asked of a client."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.versions: list[object] = [cluster.version] * cluster.n
        self.forgiven: list[int] = []
        self.asked = 0

    def unreached(self) -> list[int]:
        return [5]

    async def server_status(self, server: int, _timeout_s: float) -> dict[str, Any]:
        assert server != 5
        self.asked += 1
        return {"file_version": self.versions[server]}

    def reconciled(self, server: int) -> None:
        self.forgiven.append(server)


def outvoted(made: Cluster) -> list[Finding]:
    evidence = Evidence(made.quorums)
    for reporter in (0, 1, 2):
        evidence.disagree(3, reporter, 0)
    (finding,) = evidence.findings()
    assert finding.proof
    return [finding]


async def test_bad_macs_are_no_proof_while_files_differ(made: Cluster) -> None:
    core = Core(replace(made, version=2))
    versions = ConfigVersionTracker(cast(QuClient, core))
    core.versions[1] = 1
    (judged,) = await versions.judged(outvoted(made))
    assert (judged.proof, judged.reason) == (False, SuspicionReason.BAD_MACS)
    assert "not all use the same version of cluster.toml" in judged.text
    assert core.forgiven == []
    asked = core.asked
    await versions.judged(outvoted(made))
    assert core.asked == asked, "it is not due, and there is nothing new"


async def test_a_server_that_has_caught_up_is_forgiven_once(made: Cluster) -> None:
    core = Core(replace(made, version=2))
    versions = ConfigVersionTracker(cast(QuClient, core))
    for said in (1, 2, 1, 2):
        core.versions[1] = said
        await versions.poll()
    assert core.forgiven == [1]
    (judged,) = await versions.judged(outvoted(made))
    assert judged.proof


async def test_servers_are_forgiven_for_a_version_that_the_mount_gets_after_them(made: Cluster) -> None:
    core = Core(made)
    versions = ConfigVersionTracker(cast(QuClient, core))
    await versions.poll()
    core.versions[:3] = [2, 2, 10**9]
    await versions.poll()
    assert core.forgiven == [0, 1]


def test_nonsense_of_replicas_makes_nobody_older(made: Cluster) -> None:
    answers: list[dict[str, Any] | None] = [
        {"file_version": 1, "clients": [1]},
        {"file_version": True, "clients": [1, 2, "x", None]},
        {"file_version": -3, "clients": 7},
        {"file_version": "9", "clients": [99, 1]},
        {"file_version": 10**30, "clients": [2]},
        None,
    ]
    status = ClusterStatus(made, answers)
    assert newest(status) == 1
    assert list(cut_off(status)) == [("client-1", 0b10100), ("client-2", 0b01101)]
    assert [who for who, _ in older(status, ())] == ["client client-1", "client client-2"]
