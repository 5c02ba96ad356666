"""A mount namespace with an /sbin, an /etc/fstab and a /dev/fuse of its own."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.namespaces import with_own_mounts

TIMEOUT_S = 180
NOBODY = 65534
AS_NOBODY = f"setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups"

_FURNISH = """
mkdir own; mount -n -t tmpfs none own; mkdir own/real own/sbin
mount -n -t tmpfs -o mode=755 none /run
mount --bind /sbin own/real; ln -s "$PWD"/own/real/* own/sbin; rm -f own/sbin/*mount.*; mount --bind own/sbin /sbin
mknod -m 666 own/fuse c 10 229; mount --bind own/fuse /dev/fuse
touch fstab; mount --bind fstab /etc/fstab
echo ready; exec cat
"""


@dataclass
class MountNamespace:
    pid: int
    home: Path

    def run(self, script: str, status: int = 0) -> str:
        """All that a script says, which must end with this status."""
        command = ["nsenter", "-m", "-t", str(self.pid), "sh", "-ec", f'exec 2>&1; cd "$0"; {script}', self.home]
        environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "LC_ALL": "C.UTF-8"}
        done = subprocess.run(command, capture_output=True, errors="replace", env=environment, timeout=TIMEOUT_S)
        assert done.returncode == status, done.stdout + done.stderr
        assert "Traceback" not in done.stdout
        return done.stdout

    def options_at(self, name: str) -> set[str]:
        return set(self.run(f"findmnt -no OPTIONS {name}").strip().split(","))


@contextmanager
def own_machine(home: Path) -> Iterator[MountNamespace]:
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(with_own_mounts(_FURNISH), cwd=home, text=True, **pipes) as holder:
        if holder.stdout.readline() != "ready\n":
            pytest.skip(f"needs a mount namespace of its own: {holder.stderr.read().strip()}")
        yield MountNamespace(holder.pid, home)
