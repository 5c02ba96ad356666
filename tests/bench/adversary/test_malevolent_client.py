"""Malevolent clients as processes of their own."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.bench.adversary import malevolent_client
from qunfs.bench.jobs.attackers import permit_attacks
from qunfs.bench.system import System, temporary_replicas

pytestmark = pytest.mark.long

TIMEOUT_S = 100.0


def attacker(system: System, *words: str) -> subprocess.Popen[str]:
    command = [
        sys.executable,
        "-m",
        "qunfs.bench.adversary.malevolent_client",
        str(system.cluster.directory),
        "--client",
        "client-2",
    ]
    return subprocess.Popen([*command, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[System]:
    place = tmp_path_factory.mktemp("attacked")
    with temporary_replicas(1, "async", place, clients=3) as made:
        permit_attacks(made, readers=["client-3"])
        yield made


def test_a_malevolent_client_stops_when_told_to(system: System) -> None:
    with attacker(system, "--kind", "tiny-frames", "--seconds", "60") as child:
        assert child.stdout is not None
        assert json.loads(child.stdout.readline()) == {"ready": True}
        time.sleep(0.2)
        child.send_signal(signal.SIGTERM)
        told, errors = child.communicate(timeout=TIMEOUT_S)
    assert (child.returncode, errors) == (0, "")
    assert json.loads(told)["sent"] > 0


def test_a_malevolent_client_stops_by_itself(system: System) -> None:
    with attacker(system, "--kind", "barriers", "--seconds", "0.5") as child:
        told, errors = child.communicate(timeout=TIMEOUT_S)
    assert (child.returncode, errors) == (0, "")
    done = json.loads(told.splitlines()[-1])
    assert done["rounds"] > 1


def test_readers_are_what_they_are_called(system: System) -> None:
    correct, writer, reader = cluster.load(system.cluster.directory).clients
    assert (correct.rights, writer.rights, reader.rights, reader.squash) == ("rw", "rw", "ro", "root")


def test_no_other_cluster_is_attacked(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    made = cluster.create(tmp_path / "c", b=0, clients=1)  # nothing of it runs
    words = [str(made.directory), "--client", "client-1", "--kind", "barriers"]
    assert malevolent_client.main(words) == 1
    assert "not made to be attacked" in capsys.readouterr().err
    for beyond in (["--rate", "1e6"], ["--seconds", "1e6"]):
        with pytest.raises(SystemExit):
            malevolent_client.main([*words, *beyond])
