"""The status on which resize and accept-loss decide whether they may begin."""

from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.admin.health import status_queries
from qunfs.admin.health.replicas import ClusterStatus, what_is_missing

READY = {"uptime_s": 0.3}
STARTING = {"uptime_s": 0.1, "stage": "asking"}


@pytest.mark.parametrize(
    ("first", "has_quorum"),
    [(STARTING, True), (STARTING | {"uptime_s": 60}, False), (STARTING | {"lacks_data": "empty"}, False)],
    ids=["just started", "stuck", "without data"],
)
def test_only_replicas_that_have_just_started_are_asked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: dict, has_quorum: bool
) -> None:
    made = cluster.create(tmp_path / "c", b=0, t=1)
    replies = iter([[first, first, READY, READY], [READY] * 4])
    monkeypatch.setattr(status_queries, "with_client", lambda *_: ClusterStatus(made, next(replies)))
    assert (what_is_missing(status_queries.cluster_status(made)) is None) == has_quorum
