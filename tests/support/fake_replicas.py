"""A cluster that is not started, and processes that only look like its replicas."""

import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cluster import Cluster
from qunfs.host import processes

FAKE_REPLICA = """
    import os, signal, socket, sys
    from pathlib import Path
    from qunfs import cluster
    from qunfs.host import daemon_records, processes

    directory, server = Path(sys.argv[1]), int(sys.argv[3])
    kind = os.environ.get("FAKE_REPLICA_KIND") or sys.argv[4]
    loaded = cluster.load(directory)
    if kind == "dies":
        sys.exit("qunfs: the disk is made of cheese")
    if kind == "stubborn":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    else:
        signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(0))
    with processes.registered(loaded, server), socket.socket() as listener:
        if kind == "converts":
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
            daemon_records.note(progress="half done")
            signal.sigwait([signal.SIGUSR1])
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", loaded.servers[server].port))
        listener.listen()
        daemon_records.note_listening()
        while True:
            signal.pause()
"""


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """A six-server cluster that is not started and that tests must not change.

    Each test module gets its own, because the ports of a stopped cluster look free and other clusters may take them.
    """
    return cluster.create(tmp_path_factory.mktemp("cluster") / "c", clients=2)


@pytest.fixture
def fake_replica(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """The name of a module that registers and listens like a replica process, but serves no requests."""
    (tmp_path / "fake_replica.py").write_text(textwrap.dedent(FAKE_REPLICA))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return "fake_replica"


@pytest.fixture
def running(made: Cluster, fake_replica: str) -> Iterator[Callable[..., None]]:
    """A function that starts fake replicas.  They are stopped when the test ends."""

    def start(*servers: int, kind: str = "works") -> None:
        processes.start_and_wait(made, servers, [kind], module=fake_replica)

    yield start
    processes.stop(made, range(made.n), seconds_max=0.5)
    for left in made.run_directory.glob("server-*"):
        left.unlink()
