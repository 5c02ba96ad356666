"""Fetching cluster.toml from running replicas."""

from qunfs.admin import config_exchange
from qunfs.admin.health.direct_queries import status_as
from qunfs.cluster.file import file_hash
from tests.support import clusters


def test_a_replica_serves_the_file_that_it_uses_and_not_one_that_waits(tmp_path):
    with clusters.running(tmp_path / "c", b=0, t=0) as made:
        path = made.directory / "cluster.toml"
        used = path.read_bytes()
        path.write_bytes(used + b"# not reloaded\n")
        keys = made.client_tls()
        assert status_as(made, keys, [0]).replicas[0].file_sha256 == file_hash(used)
        assert config_exchange.fetch(made, keys, [0], file_hash(used)) == used
        assert config_exchange.fetch(made, keys, [0], file_hash(path.read_bytes())) is None
