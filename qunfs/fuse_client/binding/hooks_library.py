"""Where the compiled ``hooks.c`` is, and how it is made.  setup.py runs this file too, so it imports nothing of ours.

The library is named after its source and lies beside it.  A checkout in which the source has changed compiles it at the
next mount.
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
    """Return the name of the library that the present source gives."""
    return f"hooks-{blake2b(SOURCE.read_bytes(), digest_size=8).hexdigest()}-{os.uname().machine}.so"


def build(folder: Path) -> Path:
    """Return the library in a folder, and compile it first unless it is there.  Raises OSError."""
    library = folder / file_name()
    if not library.exists():
        headers = shlex.split(_run("pkg-config", "--cflags", "fuse3"))
        compiler = shlex.split(os.environ.get("CC") or "gcc")
        with TemporaryDirectory(prefix="hooks-", dir=folder) as scratch:  # several mounts may start at once
            made = Path(scratch) / library.name
            _run(*compiler, "-shared", "-fPIC", "-O2", "-o", str(made), str(SOURCE), *headers, "-ldl")
            made.chmod(0o755)
            made.replace(library)
    return library


def _run(*command: str) -> str:
    env = {"PATH": os.defpath, **os.environ}  # mount(8) gives its helpers none, and gcc needs one to find its parts
    done = subprocess.run(command, env=env, capture_output=True, text=True, errors="replace", check=False)  # noqa: S603
    if done.returncode != 0:
        raise OSError(f"{command[0]}: {' '.join(done.stderr.split())[:300] or f'exit code {done.returncode}'}")
    return done.stdout
