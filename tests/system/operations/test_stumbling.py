"""A message that a replica was not made for costs its sender, and nobody else, this replica."""

import json
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.host import processes

pytestmark = pytest.mark.long


HANDLER_FAILURES = """
    import sys
    from pathlib import Path
    from qunfs import cluster
    from qunfs.host import processes
    from qunfs.protocol.model.messages import Type
    from qunfs.protocol.replica.state_machine import Replica
    from qunfs.server import restarts

    class Stumbling(Replica):
        def step(self, origin, payload, now, wall_ns):
            if payload[0] == Type.STATUS and origin.principal == 2:
                raise KeyError("who would have thought of that")
            return super().step(origin, payload, now, wall_ns)

    loaded = cluster.load(Path(sys.argv[1]))
    with processes.registered(loaded, 0):
        sys.exit(restarts.run(loaded, 0, replica_factory=Stumbling))
"""


def _state(directory: Path, client: str) -> tuple[str, int | None]:
    command = [sys.executable, "-m", "qunfs.cli.main", "status", directory, "--json", "--client", client]
    told = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    (replica,) = told["replicas"]
    return replica["state"], replica.get("pid")


def test_a_replica_that_stumbles_goes_on_without_who_made_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "stumbles.py").write_text(textwrap.dedent(HANDLER_FAILURES))
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{Path(__file__).parents[3]}")
    made = cluster.create(tmp_path / "c", b=0, t=0, clients=2)
    processes.start_and_wait(made, [0], [], module="stumbles")
    try:
        state, pid = _state(made.directory, "client-1")
        assert state == "running"
        assert _state(made.directory, "client-2")[0] != "running"
        assert _state(made.directory, "client-1") == ("running", pid)
        assert _state(made.directory, "client-2")[0] != "running"
    finally:
        processes.stop(made, [0])
    log = (made.directory / "log" / "server-0.log").read_text()
    assert log.count("\nKeyError: ") == 1
    assert "client 2" in log
