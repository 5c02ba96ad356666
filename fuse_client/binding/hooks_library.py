"""Locate and compile the shared library for ``hooks.c``.

setup.py also runs this file, so it must not import qunfs.

The library lies next to its source, and its name contains a hash of the source.  So after the source changes in a
checkout, the next mount recompiles it.
"""

import os
import shlex
import subprocess
from hashlib import blake2b
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

SOURCE: Final = Path(__file__).with_name("hooks.c")


def file_name() -> str:
    """Return the library's file name for the current source and machine architecture."""
    return f"hooks-{blake2b(SOURCE.read_bytes(), digest_size=8).hexdigest()}-{os.uname().machine}.so"


def build(folder: Path) -> Path:
    """Return the path of the library in a directory, compiling it first if it is missing.  Raises OSError."""
    library = folder / file_name()
    if not library.exists():
        headers = shlex.split(_run("pkg-config", "--cflags", "fuse3"))
        compiler = shlex.split(os.environ.get("CC") or "gcc")
        # Build in a temporary directory, because several mounts may start at once.
        with TemporaryDirectory(prefix="hooks-", dir=folder) as scratch:
            made = Path(scratch) / library.name
            _run(*compiler, "-shared", "-fPIC", "-O2", "-o", str(made), str(SOURCE), *headers, "-ldl")
            made.chmod(0o755)
            made.replace(library)
    return library


def _run(*command: str) -> str:
    """Run a command and return its output.  Raise OSError with its error message if it fails."""
    env = {"PATH": os.defpath, **os.environ}  # mount(8) gives its helpers no PATH, and gcc needs one to find its tools.
    done = subprocess.run(command, env=env, capture_output=True, text=True, errors="replace", check=False)  # noqa: S603
    if done.returncode != 0:
        raise OSError(f"{command[0]}: {' '.join(done.stderr.split())[:300] or f'exit code {done.returncode}'}")
    return done.stdout
