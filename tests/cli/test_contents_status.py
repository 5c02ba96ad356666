"""The part of the status that concerns replicated contents."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.cli.contents_status import ContentsStatus


@pytest.mark.parametrize(
    ("reports", "stored"),
    [([], None), ([300], None), ([300, 10**9], 600), ([300] * 5 + [10**9], 600), ([0, 0], 0)],
)
def test_a_clients_use_is_capped_against_a_liar_and_unknown_if_only_liars_may_answer(tmp_path, reports, stored):
    made = cluster.create(tmp_path / "c", contents="replicated")
    client = made.clients[0]
    usages = [SimpleNamespace(clients={client.index: report}) for report in reports]
    view = Mock(cluster=made, blocks={server: Mock(usage=usage) for server, usage in enumerate(usages)})
    assert ContentsStatus(made, None, view).stored_bytes(client) == stored
