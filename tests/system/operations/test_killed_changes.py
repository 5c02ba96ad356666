"""What a mount shows of changes that it gave up waiting for, when they took effect all the same."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from qunfs.client.delegation.lease_lifecycle import UPDATES_BEFORE
from tests.support.clusters import mounted
from tests.support.programs import TIMEOUT_S, eventually
from tests.system.operations.one_replica import OneReplica, one_replica, waits

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def believing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OneReplica]:
    """A mount that believes attributes and names for long."""
    with one_replica(tmp_path_factory.mktemp("one"), cache_s=1000) as made:
        yield made


@pytest.fixture(scope="module")
def strict(believing: OneReplica, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Another mount, which believes nothing."""
    options = ("--client", "client-2", "-o", "attr_timeout=0,entry_timeout=0")
    with mounted(believing.directory, tmp_path_factory.mktemp("strict"), *options, lazily=True) as path:
        yield path


CHANGES: dict[str, tuple[list[str], Callable[[Path], bool]]] = {
    "chmod": (["chmod", "604", "f"], lambda m: (m / "f").stat().st_mode & 0o777 == 0o604),
    "truncate": ([sys.executable, "-c", "import os; os.truncate('f', 3)"], lambda m: (m / "f").stat().st_size == 3),
    "ln": (["ln", "f", "other"], lambda m: (m / "f").stat().st_nlink == 2 and (m / "other").exists()),
    "rm": (["rm", "second"], lambda m: (m / "f").stat().st_nlink == 1 and not (m / "second").exists()),
    "mv": (["mv", "-T", "third", "second"], lambda m: (m / "f").stat().st_nlink == 1 and not (m / "third").exists()),
    "mkdir": (["mkdir", "d"], lambda m: (m / "d").is_dir()),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_that_was_given_up_shows_if_it_took_effect(believing: OneReplica, strict: Path, change: str) -> None:
    m = believing.m / change
    for _ in range(2 * UPDATES_BEFORE):  # With a delegation, the change itself waits, and not a lookup before it.
        believing.m.chmod(0o755)
    m.mkdir()
    (m / "f").write_bytes(b"0123456789")
    if change in ("rm", "mv"):
        os.link(m / "f", m / "second")
        (m / "third").touch()
    for path in m.iterdir():
        path.stat()
    words, shows = CHANGES[change]
    assert not shows(m)
    # The program starts first, since its chdir may need the replica.
    with subprocess.Popen(["sh", "-c", 'read go; exec "$@"', "-", *words], cwd=m, stdin=subprocess.PIPE) as program:
        believing.stop_answering()
        try:
            program.stdin.close()
            eventually(lambda: waits(program))
            program.send_signal(signal.SIGKILL)
            assert program.wait(TIMEOUT_S) == -signal.SIGKILL
        finally:
            believing.answer()
    (believing.m / f"after {change}").touch()  # the replica has had its chance
    assert shows(m) == shows(strict / change)
