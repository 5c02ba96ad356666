"""Run shell commands in a fixed environment, and kill their process group if the caller is interrupted."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from qunfs.protocol.model.errors import LocalError

_END_SECONDS_MAX: Final = 1.0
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
    child = subprocess.Popen(
        ["/bin/sh", "-c", command],
        cwd=directory,
        env={**_ENVIRONMENT, "PATH": os.environ.get("PATH", os.defpath), "SOURCE": str(source)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        errors="replace",
        start_new_session=True,
    )
    try:
        output, errors = child.communicate()
    except BaseException:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(child.pid, signal.SIGKILL)
            child.communicate(timeout=_END_SECONDS_MAX)
        raise
    if child.returncode != 0:
        error_lines = errors.strip().splitlines() or [f"exit code {child.returncode}"]
        raise LocalError(f"`{command}` failed: {error_lines[0]}")
    return sorted(output.splitlines())
