"""A mount of a real cluster, and the programs that run on it."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.clusters import SharedCluster

REPOSITORY = Path(__file__).parents[3]

TIMEOUT_S = 300.0
"""When to give up on a command: machines may be busy."""


@dataclass(frozen=True)
class Places:
    """Where to compare: two directories whose names are equally long, and short, for some programs count bytes."""

    mount: Path
    plain: Path


@contextmanager
def mounted(shared: SharedCluster) -> Iterator[Places]:
    """A new mount, and a plain directory beside it.

    At the end the mount must not be in use, and must not have logged an error.
    """
    with shared.mounted() as mountpoint:
        log = shared.log_of(mountpoint)
        plain = mountpoint.with_name(f"p{mountpoint.name[1:]}")
        plain.mkdir()
        yield Places(mountpoint, plain)
    assert "ERROR" not in log.read_text(), log.read_text()


def run(*command: object, cwd: Path | None = None) -> str:
    """Run a program that must succeed; what it printed."""
    done = subprocess.run(
        [str(word) for word in command], cwd=cwd, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout
