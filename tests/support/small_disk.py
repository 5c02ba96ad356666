"""A disk that a test can fill."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.namespaces import with_own_mounts


def run_on_a_small_disk(module: str, directory: Path, mebibytes: int) -> None:
    """Run a module with a directory as its argument, which for that process alone is a tmpfs."""
    script = f'mount -n -t tmpfs -o size={mebibytes}m small "$0"; exec "$@"'
    apart = [*with_own_mounts(script), directory]
    if subprocess.run([*apart, "true"], capture_output=True, check=False).returncode:
        pytest.skip("a small disk needs a mount namespace")
    subprocess.run([*apart, sys.executable, "-m", module, directory], check=True, cwd=Path(__file__).parents[2])
