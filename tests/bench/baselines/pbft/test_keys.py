"""The baseline's clusters have 3f+1 replicas."""

from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.bench.baselines.pbft import keys
from qunfs.protocol.model.errors import LocalError


@pytest.mark.quick
def test_another_cluster_is_refused(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "ours", b=1)
    with pytest.raises(LocalError, match="not made for this baseline"):
        keys.faults_of(made)
