"""Temporary clusters on hosts with a real sshd.  As a program, this file is the controller on the machine "desk"."""

import json
import os
import shlex
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest
import typer
from msgspec import structs

from qunfs.bench.cells.hosts.link import Link
from qunfs.bench.cells.target import Needs
from qunfs.bench.commands.cell_options import destinations_in
from qunfs.bench.rows import Cell, Fault, Kind
from qunfs.bench.system import interruptible
from qunfs.cli.main import plain_errors
from qunfs.protocol.model.errors import LocalError
from tests.bench.cells.files_job import B0, B1, Files
from tests.bench.cells.ssh_hosts import CHECKOUT, REAL_SSH, ssh_hosts
from tests.bench.fakes import measured, pool_in
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.full
HOSTS = ("h1", "h2", "h3")
ON_H1 = structs.replace(B0, hosts=("h1",))


@dataclass
class FilesAfterScript(Files):
    """Runs a shell script, in which ``ssh`` is the private network's stand-in, while the cluster runs."""

    script: str
    waits: bool

    def run(self, target, meter):
        path = os.environ["PATH"].partition(":")[2]
        subprocess.run(["sh", "-ec", self.script], env=os.environ | {"PATH": path}, check=True)
        while self.waits:
            time.sleep(60)
        super().run(target, meter)


def control(cells, script, waits):
    job = FilesAfterScript(script, waits == "True")
    with plain_errors("qunfs", 1), interruptible():
        rows = measured([job], msgspec.json.decode(cells, type=list[Cell]), Path("/srv/tmp")).rows
        print(json.dumps([msgspec.to_builtins([row.facts, row.figures.lies, row.figures.block_lies]) for row in rows]))


def attempt(site, cells, script="", waits=False):
    command = [sys.executable, "-m", __name__, msgspec.json.encode(cells).decode(), script, str(waits)]
    return site.attempt("desk", f"{REAL_SSH}; cd {CHECKOUT}; exec {shlex.join(command)}")


@pytest.fixture(scope="module")
def shared_site():
    with ssh_hosts(len(HOSTS)) as site:
        for host in HOSTS:  # Each poses as a machine with its own kernel.
            site.run(host, f"echo {host} >/srv/id; mount --bind /srv/id /proc/sys/kernel/random/boot_id")
        site.run("h1", "qunfs init /srv/neighbour -b 0 --servers 10.0.0.1:20000; qunfs up /srv/neighbour")
        yield site


def state(site):
    """Return the temporary files, and the ids of all processes of qunfs, which include the neighbour's."""
    files = [site.run(machine, "ls -A /srv/tmp /srv/bin 2>&1 || true") for machine in ("desk", *HOSTS)]
    return files, site.run("desk", "grep -las -e 'qunfs[.]' -e 'bench.[a]gent' /proc/[0-9]*/cmdline || true")


@pytest.fixture
def site(shared_site):
    before = state(shared_site)
    assert before[1]
    yield shared_site
    end = time.monotonic() + 60
    while state(shared_site) != before and time.monotonic() < end:  # A host that was cut off cleans up by itself.
        time.sleep(0.1)
    assert state(shared_site) == before


@needs_fuse
def test_levels_and_faults(site):
    faults = (Fault.HEALTHY, Fault.LYING, Fault.DEAD)
    cells = [structs.replace(B0, delay_ms=20), *(structs.replace(B1, fault=fault) for fault in faults)]
    keys = "ssh h2 'cd /srv/tmp/*/cluster; find * -name \"*.key\" -o -name key.pem' >/srv/keys"
    done = attempt(site, [structs.replace(cell, hosts=HOSTS) for cell in cells], keys)
    assert done.returncode == 0, done.stdout
    facts, lies, block_lies = zip(*json.loads(done.stdout), strict=True)
    assert [one["server_hosts"] for one in facts] == [["h1"], *[[*HOSTS, *HOSTS]] * 3]
    assert [one["shares_hosts"] for one in facts] == [False, True, True, True]
    assert [one["struck"] for one in facts] == [[], [], [1], [1]]
    assert [*map(bool, lies)] == [*map(bool, block_lies)] == [False, False, True, False]
    assert facts[0]["round_trip_ms"] >= 20
    assert all(one["in_memory"] for one in facts)
    assert {os.path.dirname(key) for key in site.run("desk", "cat /srv/keys").split()} == {"servers/1", "servers/4"}


def test_ctrl_c_cleans_up(site):
    done = attempt(site, [ON_H1], "kill -INT $PPID", waits=True)
    assert done.returncode == 130, done.stdout
    assert site.run("h1", "ls -A /srv/tmp") == ""


def test_a_lost_connection_ends_a_job_that_waits(site):
    cut = "ssh h1 'pid=$(cat /srv/sshd.pid); kill -KILL $(cat /proc/$pid/task/$pid/children)'"
    done = attempt(site, [ON_H1], cut, waits=True)
    assert (done.returncode, "connection to h1" in done.stdout) == (1, True), done.stdout


def test_an_agent_that_gives_up_counts_as_a_lost_connection(site):
    code = "import signal as s, sys, qunfs.cli.main as m; s.signal(s.SIGALRM, lambda *_: sys.exit()); m.main()"
    program = f"#!/bin/sh\necho $$ >/srv/agent.pid; exec python -c '{code}' $@"
    site.run("h1", f"echo {shlex.quote(program)} >/srv/bin/qunfs; chmod +x /srv/bin/qunfs")
    done = attempt(site, [ON_H1], "ssh h1 'kill -ALRM $(cat /srv/agent.pid)'", waits=True)
    site.run("h1", "rm /srv/bin/qunfs")
    assert (done.returncode, "connection to h1" in done.stdout) == (1, True), done.stdout


def test_an_unknown_host_key_is_refused_even_if_no_server_would_go_there(site):
    known = site.run("desk", "cat /run/ssh/known_hosts")
    done = attempt(site, [structs.replace(B0, hosts=("h1", "10.0.0.2"))])
    assert (done.returncode, "ssh 10.0.0.2 true" in done.stdout) == (1, True), done.stdout
    assert site.run("desk", "cat /run/ssh/known_hosts") == known


@pytest.mark.parametrize(
    "program",
    [
        "echo no such command >&2; exit 2",
        "printf Welcome; exec python -c 'import qunfs.cli.main as m, qunfs; qunfs.__version__ = \"0\"; m.main()' $@",
    ],
)
def test_another_qunfs_is_refused(site, program):
    site.run("h1", f"printf '#!/bin/sh\\n%s\\n' {shlex.quote(program)} >/srv/bin/qunfs; chmod +x /srv/bin/qunfs")
    done = attempt(site, [ON_H1])
    site.run("h1", "rm /srv/bin/qunfs")
    assert (done.returncode, "docs/start/install.md" in done.stdout) == (1, True), done.stdout
    assert ("qunfs 0 " in done.stdout) == ("Welcome" in program)


def test_hosts_that_cannot_reach_each_other_are_refused(site):
    site.run("h2", "ip rule add to 10.0.0.1 dport 20000-32767 prohibit")
    done = attempt(site, [structs.replace(B1, hosts=HOSTS[:2])])
    site.run("h2", "ip rule del to 10.0.0.1")
    assert (done.returncode, "h2: cannot connect to 10.0.0.1:" in done.stdout) == (1, True), done.stdout


def test_an_agent_ends_when_the_heartbeats_do():
    code = "from qunfs.bench.cells.hosts import agent, link; link.SILENCE_SECONDS_MAX = 0.1; agent.serve()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as agent:
        assert agent.wait(60) == 0


def test_a_link_skips_other_text_and_stays_lost():
    source, sink = os.pipe()
    os.write(sink, b"a login script\n\nwithout a line end")
    with open(source, "rb"), open(sink, "wb") as file:
        link = Link(source, file)
        link.send(1, "two\nlines")
        link.close()
        assert [link.receive() for _ in range(3)] == [[1, "two\nlines"], None, None]


@pytest.mark.parametrize(
    ("changes", "needs"),
    [
        ({"kind": Kind.PBFT}, Needs()),
        ({"delay_ms": 1, "delay_line": True}, Needs()),
        ({}, Needs(is_used_up=True)),
    ],
)
def test_what_needs_local_servers_is_refused(tmp_path, monkeypatch, changes, needs):
    monkeypatch.setenv("PATH", "")
    with pool_in(tmp_path) as pool, pytest.raises(LocalError, match="leave out --hosts"):
        pool.target(structs.replace(ON_H1, **changes), needs)


def test_the_file_of_hosts(tmp_path):
    (file := tmp_path / "hosts").write_bytes(b"\xef\xbb\xbfh1\r\n\r\n# spare\r\n me@h2 # slow\r\nh1\r\nssh://h3:22")
    assert destinations_in(file) == ("h1", "me@h2", "ssh://h3:22")


@pytest.mark.parametrize("content", [None, b"", b"# none", b"h1\n -v", b"h1 h2", b"h\0", "h1".encode("utf-16")])
def test_a_bad_file_of_hosts_is_refused(tmp_path, content):
    if content is not None:
        (tmp_path / "hosts").write_bytes(content)
    with pytest.raises(typer.BadParameter):
        destinations_in(tmp_path / "hosts")


if __name__ == "__main__":
    control(*sys.argv[1:])
