"""Running a command line in the same way for every user, and leaving none of its processes behind."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from qunfs.bench.workloads.postmark.postmark import END_SECONDS_MAX
from qunfs.protocol.model.errors import LocalError

_PACKAGES: Final = {"find": "findutils", "md5sum": "coreutils", "rm": "coreutils"}
"""Debian's, where they are not called as the program is."""
_ENVIRONMENT: Final = {"LC_ALL": "C", "GIT_CONFIG_NOSYSTEM": "1"}
"""Without HOME and MAKEFLAGS, the user's settings have no say."""


def require(programs: Iterable[str]) -> None:
    """Raises LocalError for a program that is not installed."""
    for program in programs:
        if shutil.which(program) is None:
            raise LocalError(f"{program} is missing; install the package {_PACKAGES.get(program, program)}")


def run(command: str, directory: Path, source: Path) -> list[str]:
    """The lines that a command prints, sorted; it knows ``source`` as $SOURCE.  Raises LocalError when it fails."""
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
            child.communicate(timeout=END_SECONDS_MAX)
        raise
    if child.returncode != 0:
        said = errors.strip().splitlines() or [f"exit code {child.returncode}"]
        raise LocalError(f"`{command}` failed: {said[0]}")
    return sorted(output.splitlines())
