"""A change of cluster.toml travels while only some servers have this release."""

import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from qunfs.admin import config_exchange
from qunfs.admin.health.direct_queries import status_as
from qunfs.cluster import config_updates, load
from qunfs.cluster.file import file_hash
from tests.compat.rolling.releases import THIS
from tests.support.programs import eventually

pytestmark = pytest.mark.full


def test_the_previous_release_needs_the_file_and_a_new_protocol_is_proposed_in_the_old(previous, tmp_path):
    servers, admin = tmp_path / "servers", tmp_path / "admin"
    previous.said("init", servers, "-b", 0, "-t", 1)
    shutil.copytree(servers, admin, ignore=shutil.ignore_patterns("servers"))
    old = load(admin)
    with ExitStack() as undo:
        for server, release in enumerate((THIS, previous)):
            command = [sys.executable, "-m", "qunfs.cli.main", "serve", servers, "--server", str(server)]
            undo.callback(undo.enter_context(subprocess.Popen(command, **release.how)).terminate)
        eventually(lambda: len(status_as(old, old.client_tls(), [0, 1]).replicas) == 2)
        for change in (lambda: config_updates.add_client(admin, "guest"), lambda: config_updates.raise_protocol(admin)):
            new = change()
            delivery = config_exchange.propose(new, [0, 1])
            assert (delivery.waiting, set(delivery.missing)) == ({0: 1}, {1})
            status = status_as(old, old.client_tls(), [0, 1])
            assert [status.replicas[server].proposals for server in (0, 1)] == [[file_hash(new.content)], []]
