"""Machines on a bridge, inside namespaces that reach nothing else and take all with them when they end."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.namespaces import with_own_mounts

TIMEOUT_S = 240
GUIDES = Path(__file__).parents[2] / "docs/guides"
HOST_PROGRAMS = Path(__file__).with_name("host")
_STAND_INS = Path(__file__).with_name("stand_ins")
_PATH = f"{_STAND_INS}:{HOST_PROGRAMS}:{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
_ENVIRONMENT = {**os.environ, "PATH": _PATH}
_PRIVATE = ("--net", "--pid", "--fork", "--kill-child", "--mount-proc")
_FIRST = """
mount -t tmpfs -o mode=755 none /run
mkdir /run/overlay
mount -t overlay -o lowerdir=/etc:/srv none /run/overlay
ip link add lan up type bridge
ip link add type veth
echo ready
exec cat
"""


class PrivateNetwork:
    def __init__(self, holder: int) -> None:
        spaces = f"/proc/{holder}/ns"
        self._enter = ["nsenter", f"--net={spaces}/net", f"--mount={spaces}/mnt", f"--pid={spaces}/pid_for_children"]

    def add(self, machine: str, address: str) -> None:
        done = self._run("new-machine", machine, address)
        assert done.returncode == 0, done.stdout

    def attempt(self, machine: str, script: str) -> subprocess.CompletedProcess[str]:
        return self._run("ssh", machine, script)

    def run(self, machine: str, script: str) -> str:
        done = self.attempt(machine, script)
        assert done.returncode == 0, f"{machine}# {script}\n{done.stdout}"
        return done.stdout

    def _run(self, *words: str) -> subprocess.CompletedProcess[str]:
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run([*self._enter, *words], env=_ENVIRONMENT, text=True, timeout=TIMEOUT_S, **streams)


@contextmanager
def private_site() -> Iterator[PrivateNetwork]:
    if missing := [name for name in ("unshare", "nsenter", "setpriv", "ip") if not shutil.which(name, path=_PATH)]:
        pytest.skip(f"needs {', '.join(missing)}")
    if Path(__file__).parts[1] in ("srv", "mnt", "run"):
        pytest.skip("the machines' own folders would cover this checkout: clone it outside /srv, /mnt and /run")
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(with_own_mounts(_FIRST, *_PRIVATE), env=_ENVIRONMENT, text=True, **streams) as holder:
        if (said := holder.stdout.readline()) != "ready\n":
            pytest.skip(f"needs root, namespaces, overlayfs, a bridge and veth: {said}")
        yield PrivateNetwork(holder.pid)


def commands_under(heading: str) -> str:
    """The first block of shell commands in a section of the page on containers."""
    return re.search(rf"\n## {heading}\n.*?```sh\n(.*?)```", (GUIDES / "containers.md").read_text(), re.DOTALL)[1]


@pytest.fixture
def site() -> Iterator[PrivateNetwork]:
    with private_site() as made:
        made.add("admin", "10.0.0.2")
        yield made
