"""Distributions of this checkout, and virtual environments with them.  Nothing is fetched, nothing is compiled."""

import os
import shutil
import subprocess
import sys
import venv
from collections.abc import Iterable, Iterator
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement


def run(*words: str | Path, cwd: str | Path = "/", code: int = 0, **environment: str) -> str:
    """All that a program says, which must end with ``code``; it gets next to nothing of the tests' environment."""
    done = subprocess.run(
        words,
        cwd=cwd,
        env={"PATH": os.environ["PATH"], "QUNFS_PORTS": os.getenv("QUNFS_PORTS", ""), "LANG": "C.UTF-8", **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=600,
        umask=0o022,
    )
    assert done.returncode == code, done.stdout[-4000:]
    return done.stdout


def git(folder: Path, *words: str | Path) -> str:
    return run("git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words, cwd=folder).strip()


def build(kind: str, source: Path, out: Path, **environment: str) -> tuple[Path, str]:
    """Call the backend as pip does, by default on a machine without a compiler: what it made, and what it said."""
    hook = f"import build_backend; build_backend.build_{kind}({str(out)!r})"
    said = run(sys.executable, "-c", hook, cwd=source, PYTHONPATH="scripts", **{"CC": "/no/compiler", **environment})
    (made,) = out.iterdir()
    return made, said


class Environment:
    """A fresh virtual environment."""

    def __init__(self, home: Path) -> None:
        venv.create(home, symlinks=True)
        self.home = home
        self.python = home / "bin/python"
        self.qunfs = home / "bin/qunfs"
        (self.packages,) = home.glob("lib/*/site-packages")

    def pip(self, *words: str | Path, **environment: str) -> None:
        run(sys.executable, "-m", "pip", "--python", self.python, *words, **environment)

    def borrow(self, requirements: Iterable[str]) -> None:
        """Copy libraries from the tests' environment, with those that they need and no others."""
        for name in set(_needed(requirements)):
            for file in distribution(name).files:
                if file.parts[0] != ".." and file.locate().exists():
                    (self.packages / file).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(file.locate(), self.packages / file)


def _needed(requirements: Iterable[str]) -> Iterator[str]:
    for each in map(Requirement, requirements):
        if each.marker is None or each.marker.evaluate({"extra": ""}):
            yield each.name
            yield from _needed(distribution(each.name).requires or [])
