"""A replica may put anything into its status, and only the valid parts count."""

import pytest

from qunfs.maintenance.scan.replica_status import ReplicaStatus

LISTS = ("clients", "older_clients", "client_releases", "unreached", "suspects", "litter", "growth", "unsettled")
LISTS += ("client_connections", "type_versions", "type_files")


@pytest.mark.parametrize("lie", [None, 1.5, "12", b"12", {1: 2}, [True, None, "1", b"1", [], [1], {1: 2}, [1, b"x"]]])
def test_a_list_of_the_wrong_shape_counts_as_empty(lie):
    status = ReplicaStatus(dict.fromkeys(LISTS, lie))
    assert not any((status.programs_max, status.older_clients, status.client_releases, status.unreached))
    assert not any((status.suspects, status.abandoned_records, status.growth, status.unsettled))


def test_valid_rows_count_beside_invalid_ones():
    status = ReplicaStatus({"unreached": ((1, 2), (3, "why")), "lives": (None, (7, 0), ("8",))})
    assert status.unreached == {3: "why"}
    assert [status.incarnation_of(server) for server in range(4)] == [0, 7, 0, 0]
