"""``qunfs client set``, without a running cluster."""

from dataclasses import replace

import pytest

from qunfs.cluster import create, load
from qunfs.protocol.model.errors import LocalError
from tests.support.commands import here


def test_set_changes_only_what_it_is_given_and_widens_without_asking(tmp_path):
    made = create(tmp_path / "c", b=0, clients=2)
    admin, desk = made.clients
    change = ("client", "set", made.directory, desk.name)
    assert here(*change, "--squash", "root", "--uids", "1000-1999", "--yes")[0] == 0
    assert load(made.directory).clients == (admin, replace(desk, squash="root", uids=(1000, 1999)))
    assert here(*change, "--uids", "all")[0] == 0
    assert load(made.directory).clients == (admin, replace(desk, squash="root"))
    assert here(*change)[0] == 2


@pytest.mark.parametrize(
    ("clients", "options"),
    [(1, "--rights ro"), (1, "--squash root"), (2, "--squash root --uids 0"), (2, "--gids 9-1")],
)
def test_set_leaves_an_admin_and_no_client_without_users(tmp_path, clients, options):
    made = create(tmp_path / "c", b=0, clients=clients)
    with pytest.raises(LocalError):
        here("client", "set", made.directory, "client-1", *options.split(), "--yes")
    assert load(made.directory) == made
