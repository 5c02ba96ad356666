"""A real cluster and a mount of it, made with the commands that users have."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.programs import done

REPOSITORY = Path(__file__).parents[2]

PATIENCE_S = 300.0
"""When to give up on a command: machines may be busy."""


@dataclass(frozen=True)
class Places:
    """Where to compare: two directories whose names are equally long, and short, for some programs count bytes."""

    mount: Path
    plain: Path


@contextmanager
def mounted(faults: int = 1) -> Iterator[Places]:
    """A mount of a new cluster, and a plain directory beside it.

    At the end the mount must not be in use, and must not have logged an error.
    """
    with tempfile.TemporaryDirectory(prefix="qunfs-") as base:
        Path(base).chmod(0o755)  # other users must get there
        yield from _mounted(Path(base), faults)


def _mounted(base: Path, faults: int) -> Iterator[Places]:
    made, mountpoint, plain = base / "c", base / "m", base / "p"
    mountpoint.mkdir()
    plain.mkdir()
    done("init", made, "-b", str(faults))
    lazily = ["-z"]
    try:
        done("up", made, "--durability", "async")
        done("mount", made, mountpoint)
        try:
            yield Places(mountpoint, plain)
            lazily = []
        finally:
            done("umount", mountpoint, *lazily)
    finally:
        done("down", made)
    (log,) = (made / "log").glob("mount-*.log")
    text = log.read_text()
    assert "Traceback" not in text, text
    assert "ERROR" not in text, text


def run(*command: object, cwd: Path | None = None) -> str:
    """Run a program that must succeed; what it printed."""
    done = subprocess.run(
        [str(word) for word in command], cwd=cwd, capture_output=True, text=True, check=False, timeout=PATIENCE_S
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout
