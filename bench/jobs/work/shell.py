"""Run shell commands in a fixed environment."""

import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from subprocess import PIPE
from typing import Final

from qunfs.bench.jobs.children import running
from qunfs.protocol.model.errors import LocalError

_PACKAGES: Final = {"cc": "gcc", "find": "findutils", "md5sum": "coreutils", "rm": "coreutils"}
"""Map from program to its Debian package, for packages that are not named after the program."""
_ENVIRONMENT: Final = {"LC_ALL": "C", "GIT_CONFIG_NOSYSTEM": "1"}
"""Environment of the commands.  HOME and MAKEFLAGS are omitted, so that the user's settings have no effect."""


def require(programs: Iterable[str]) -> None:
    """Raise LocalError if any of the programs is not installed."""
    for program in programs:
        if shutil.which(program) is None:
            raise LocalError(f"{program} is missing; install the package {_PACKAGES.get(program, program)}")


def run(command: str, directory: Path, source: Path) -> list[str]:
    """Run a command with $SOURCE set to ``source``, and return its sorted output.  Raises LocalError on failure."""
    env = {**_ENVIRONMENT, "PATH": os.environ.get("PATH", os.defpath), "SOURCE": str(source)}
    with running(["/bin/sh", "-c", command], cwd=directory, env=env, stdout=PIPE, stderr=PIPE) as child:
        output, errors = (text.decode(errors="replace") for text in child.communicate())
    if child.returncode != 0:
        error_lines = errors.strip().splitlines() or [f"exit code {child.returncode}"]
        raise LocalError(f"`{command}` failed: {error_lines[0]}")
    return sorted(output.splitlines())
