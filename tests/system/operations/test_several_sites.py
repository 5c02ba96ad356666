"""git and SQLite work on two mounts while an operator maintains six servers that are far apart, on thin, lossy links.

All settings are the defaults.  With ``-s`` the operator's commands and their output are printed.
"""

import re
import shlex
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from qunfs.cli.resize import EXIT_WAITING
from tests.support.private_network import private_site
from tests.support.programs import eventually, needs_fuse
from tests.support.wide_area import add_distant_machines

pytestmark = [pytest.mark.long, needs_fuse]

SERVERS = {"s0": 5, "s1": 10, "s2": 20, "s3": 40, "s4": 80, "s5": 150}
MOUNTS = {"ann": 5, "bob": 20}
ROUND_TRIPS_MS = {"desk": 5, **MOUNTS, **SERVERS}
C = "/srv/c"
GIT = "git -c user.name=A -c user.email=a@example.org"
SQLITE = """
import sqlite3, sys
database = sqlite3.connect("/mnt/m/shared.db", timeout=200, isolation_level=None)
for row in database.execute(sys.argv[1], sys.argv[2:]):
    print(*row)
"""


@pytest.fixture
def sites(tmp_path):
    if not Path("/dev/net/tun").exists():
        pytest.skip("needs /dev/net/tun")
    with private_site() as network:
        add_distant_machines(network, ROUND_TRIPS_MS, mbit=10, loss=0.01)
        yield network
        for machine in ROUND_TRIPS_MS:
            network.attempt(machine, f"cp -r {C}/log {tmp_path}/log-{machine}")


def sql(statement, *values):
    return shlex.join(["python", "-Sc", SQLITE, statement, *values])


class Users:
    """Programs that run in loops.  Each mount has a repository, and both write to one database."""

    def __init__(self, sites):
        self._sites = sites
        self._stop = threading.Event()
        self._rounds = Counter()
        self.alarms = []
        self.steps = [(step, machine) for step in (self._commit, self._insert) for machine in MOUNTS]
        self._pool = ThreadPoolExecutor(len(self.steps) + 1)

    def __enter__(self):
        self._sites.run("ann", sql("create table rounds (machine, number, data)"))
        self._loops = [self._pool.submit(self._repeat, *step) for step in (*self.steps, (self._monitor, "desk"))]
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._pool.shutdown()
        for loop in self._loops:
            loop.result()

    def await_progress(self):
        """Wait until each program has finished another round."""
        before = self._rounds.copy()
        for step in self.steps:
            eventually(lambda step=step: self._rounds[step] > before[step] or any(one.done() for one in self._loops))
        assert not any(loop.done() for loop in self._loops)

    def verify(self, machine):
        """Check what a machine wrote, through a mount that has nothing cached."""
        run = partial(self._sites.run, "desk")
        git = f"{GIT} -C /mnt/m/{machine}"
        commits, rows = (list(map(str, range(self._rounds[step, machine]))) for step in (self._commit, self._insert))
        print(f"{machine}: {len(commits)} commits, {len(rows)} rows")
        run(f"{git} fsck --strict")
        assert run(f"{git} log --reverse --format=%s").split() == commits
        assert run(sql("pragma integrity_check")) == "ok\n"
        assert run(sql("select number from rounds where machine = ?", machine)).split() == rows

    def _repeat(self, step, machine):
        while not self._stop.wait(2):
            step(machine, self._rounds[step, machine])
            self._rounds[step, machine] += 1

    def _commit(self, machine, number):
        if not number:
            self._sites.run(machine, f"git init --quiet --template= /mnt/m/{machine}")
        self._sites.run(
            machine, f"cd /mnt/m/{machine}; head -c 50000 /dev/urandom >file; git add file; {GIT} commit -qm {number}"
        )

    def _insert(self, machine, number):
        self._sites.run(machine, sql("insert into rounds values (?, ?, randomblob(2000))", machine, str(number)))

    def _monitor(self, machine, _number):
        for option in ("--check", ""):
            shown = self._sites.attempt(machine, f"qunfs status {C} {option}").stdout
            if not re.search("^(HEALTHY|DEGRADED):", shown, re.MULTILINE):
                print(f"qunfs status {option}: {shown}", flush=True)
                self.alarms.append(shown)


def on_each(machines, work):
    with ThreadPoolExecutor(len(machines)) as pool:
        list(pool.map(work, machines))


def addresses(port):
    return ",".join(f"{server}:{port}" for server in SERVERS)


def test_programs_work_through_all_maintenance(sites):
    began = time.monotonic()

    def run(machine, script, code=0):
        ended = sites.attempt(machine, script)
        print(f"{time.monotonic() - began:4.0f} {machine}# {script}\n{ended.stdout}", end="", flush=True)
        assert ended.returncode == code, f"{machine}# {script}\n{ended.stdout}"
        return ended.stdout

    def set_up(machine):
        option = f"--server {machine[1:]}" if machine in SERVERS else f"--client {machine}"
        start = f"qunfs up {C}" if machine in SERVERS else f"mkdir /mnt/m; qunfs mount {C} /mnt/m"
        run("desk", f"qunfs bundle {C} {option} -o - | ssh {machine} 'qunfs accept {C} - --yes; {start}'")

    def accept(machine):
        run("desk", f"ssh {machine} qunfs accept {C} - --yes <{C}/cluster.toml >/dev/null")

    run("desk", f"qunfs init {C} --contents replicated --servers {addresses(9000)} --clients desk,{','.join(MOUNTS)}")
    on_each(SERVERS, set_up)
    on_each(MOUNTS, set_up)
    run("desk", f"rm -r {C}/servers/*")

    with Users(sites) as users:
        digest = run("ann", "head -c 1M /dev/urandom | tee /mnt/m/large | sha256sum")
        users.await_progress()
        run("desk", f"qunfs snapshot take {C}")
        run("desk", f"qunfs contents scrub {C}")

        run("s3", f"qunfs down {C}; rm -r {C}/servers/3/data {C}/servers/3/blocks; qunfs up {C}")
        run("desk", f"qunfs rebuild {C} --server 3")

        for server in SERVERS:
            run(server, f"qunfs upgrade {C} --restart")

        steps = run("desk", f"qunfs resize {C} --servers {addresses(9200)}", EXIT_WAITING)
        on_each(re.findall(r": (qunfs bundle .*)", steps.replace("REMOTE_DIR", C)), partial(run, "desk"))
        on_each(SERVERS, accept)
        begun = run("desk", f"sha256sum {C}/cluster.toml")
        for machine in MOUNTS:  # They take the file from the servers.
            eventually(partial(sites.run, machine, f"sha256sum {C}/cluster.toml"), begun.__eq__)
        run("desk", f"qunfs resize {C}")
        users.await_progress()

    run("desk", f"mkdir /mnt/m; qunfs mount {C} /mnt/m")
    on_each(MOUNTS, users.verify)
    assert run("desk", "sha256sum </mnt/m/large") == digest
    assert not users.alarms
    for machine in ROUND_TRIPS_MS:
        assert not sites.run(machine, f"grep -r -A30 Traceback {C}/log || true")
