"""When disks are compared, and what counts as disagreement.  test_remedies.py has the cases with real servers."""

from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.admin.health import disk_agreement
from qunfs.protocol.client.loss_check import is_forgotten
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
from tests.support.health_views import view_of
from tests.support.records import history_of, method_at


def at(*times):
    """Return the servers' histories.  Each has a base of its time, and the next version as its head."""
    bases = [method_at(time, 1) for time in times]
    return {server: history_of(base, method_at(base.lt.time + 1, 1, on=base)) for server, base in enumerate(bases)}


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        (at(1, 3, 5, 7, 9, 11), None, True),
        (at(1, 1, 1, 9, 9, 9), None, True),
        (at(1, 1, 9, 9, 9, 9), None, False),
        (at(1, 1, 1, 1, 1, 99), None, False),
        (at(8, 8, 8, 9, 9, 9), None, False),
        (at(1, 3, 5, 7, 9, 11), at(*[11] * 6), False),
        ({}, None, False),
    ],
    ids=["six moments", "two moments", "one lags, one lies", "a liar is ahead", "half an update", "busy", "reaped"],
)
def test_only_what_cannot_happen_without_a_loss_counts(earlier, later, expected):
    assert is_forgotten(threshold(1), earlier, later or earlier) == expected


def test_disks_are_compared_until_they_agree_and_again_after_more_than_t_new_crashes(tmp_path, monkeypatch):
    made = cluster.create(tmp_path / "c", clients=1)
    compare = Mock(side_effect=[True, LocalError("too few replicas"), False, True])
    monkeypatch.setattr(disk_agreement, "with_client", compare)

    def outcome(*numbers):
        status = view_of(made, {server: {"recovery": number} for server, number in enumerate(numbers)}).status
        monkeypatch.setattr(disk_agreement, "cluster_status", lambda *_: status)
        return disk_agreement.disks_disagree(status), compare.call_count

    assert outcome(1) == (False, 0)
    assert [outcome(1, 2) for _ in range(4)] == [(True, 1), (False, 2), (False, 3), (False, 3)]
    assert outcome(3, 2) == (False, 3)
    assert outcome(3, 2, 4) == (True, 4)


def test_the_disk_of_a_server_that_returns_last_is_compared_too(tmp_path, monkeypatch):
    made = cluster.create(tmp_path / "c", clients=1)
    monkeypatch.setattr(disk_agreement, "with_client", Mock(side_effect=[False, True]))
    monkeypatch.setattr(disk_agreement, "cluster_status", lambda *_: without_one)
    reports = {server: {"recovery": server + 1} for server in range(6)}
    without_one = view_of(made, reports | {5: {"recovery": 6, "stage": "asking"}}).status
    starting = view_of(made, {server: one | {"stage": "asking"} for server, one in reports.items()}).status
    assert not disk_agreement.disks_disagree(starting)
    assert (made.run_directory / "disks-agreed").exists()
    assert not disk_agreement.disks_disagree(without_one)
    assert disk_agreement.disks_disagree(view_of(made, reports).status)
