"""Start child processes so that they import only the code of this installation.

``python -m`` searches the working directory first.  Daemons work in ``/``, so they would import a mount at ``/qunfs``
as this package, and any user who can write to that mount could make them run arbitrary code.
"""

import os
import sys
from collections.abc import Sequence
from pathlib import Path


def python_command(*words: str) -> list[str]:
    """Return the command line that runs a module.  ``words`` are its name and its arguments."""
    # -P keeps the working directory out of sys.path.  The two alternatives have side effects: PYTHONSAFEPATH
    # would be inherited by the user's own programs, and -I would hide what "pip install --user" installs.
    return [sys.executable, "-P", "-m", *words]


def arguments_of(pid: int) -> list[str]:
    """Return a process's command line, or [] if it has exited or is a zombie.

    psutil would read the process's ``stat`` first, which blocks while its exec waits for a hung mount.
    """
    try:
        return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")[:-1]
    except OSError:
        return []


def module_words(command: Sequence[str]) -> list[str]:
    """Return the module and the arguments of a :func:`python_command`, or [] for another command line."""
    match command:
        case [_, "-P", "-m", *words] | [_, "-m", *words]:  # Replicas of protocol 18 have no -P.
            return words
    return []


def daemon_environment() -> dict[str, str]:
    """Return the environment for a child that works in ``/``.

    An empty or relative entry of PYTHONPATH, as ``PYTHONPATH=$PYTHONPATH:DIR`` leaves one, would be searched there.
    """
    environment = dict(os.environ)
    entries = environment.pop("PYTHONPATH", "").split(os.pathsep)
    if kept := list(filter(os.path.isabs, entries)):
        environment["PYTHONPATH"] = os.pathsep.join(kept)
    return environment


def is_installed_below(directory: Path) -> bool:
    """Return whether qunfs or its Python lies in a directory, which is given without symbolic links."""
    places = (__file__, sys.prefix, sys.base_prefix)
    spellings = (*places, *map(os.path.realpath, places))
    return any(Path(place).is_relative_to(directory) for place in spellings)
