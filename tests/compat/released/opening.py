"""Unpack and run the clusters that ``make_clusters.py`` has archived."""

import contextlib
import os
import re
import subprocess
import time
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.base.boot import boot_id
from qunfs.protocol.model.protocol_numbers import OLDEST
from tests.support import clusters, other_clock
from tests.support.commands import run_here

DAY_S = 24 * 3600


def mounted(directory, *options):
    return clusters.mounted(directory, directory.with_suffix(".mount"), *options)


def move_ports(directory, kind):
    """Those in the archive may be taken."""
    old = cluster.load(directory)
    free = cluster.create(directory.with_name("free"), b=old.b, t=old.t, contents=kind)
    ports = iter(port for server in free.servers for _, port in server.addresses)
    path = directory / "cluster.toml"
    path.write_text(re.sub(r"(?<=port = )\d+", lambda _: str(next(ports)), path.read_text()))


def upgrade(directory):
    """Raise the protocol of a stopped cluster if this release does not speak it, by the command in CHANGELOG.md."""
    if cluster.load(directory).protocol < OLDEST:
        run_here("upgrade", directory, "--finish", "--force", "--yes")


def undo_restart(path):
    """What a killed mount has left counts only until its machine restarts, which it tells by the first line."""
    boot = boot_id().encode()
    path.write_bytes(re.sub(rb"\A(qunfs [a-z ]+ \d+ )[0-9a-f-]{36}", rb"\g<1>" + boot, path.read_bytes()))


@contextlib.contextmanager
def soon_after(path):
    """For the programs that are started within the block, at most a day has passed since a file was written.

    Journals and snapshots expire after 30 days, and the archives get older.  Programs that outlive the block then get
    the real time.
    """
    ahead = path.with_name("clock-ahead")
    ahead.symlink_to(str(min(0, int(path.stat().st_mtime + DAY_S - time.time()))))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(other_clock.AHEAD_S, str(ahead))
        patch.setenv("PYTHONPATH", str(other_clock.HOOK), prepend=os.pathsep)
        yield
    real = path.with_name("clock-real")
    real.symlink_to("0")
    real.replace(ahead)


def unpack(commit, top, *members):
    """Each cluster gets its own origin, or it would be refused as a copy of one that another test runs."""
    archive = Path(__file__).with_name(f"clusters-{commit}.tar.xz")
    subprocess.run(["tar", "-xpof", archive, "-C", top, *members], check=True)
    for origin in top.glob("**/origin"):
        origin.write_text(re.sub(r'(?<="id": ")\w+', os.urandom(16).hex(), origin.read_text()))
