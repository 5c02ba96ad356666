"""An operator resizes a cluster on several machines three times, while programs work on it and servers lie.

The machines are network namespaces, each with its own /srv/c.  With ``-s`` all commands and their words are printed.
"""

import json
import re
import signal
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from qunfs.cli.resize import EXIT_WAITING
from tests.support.private_network import private_site
from tests.support.programs import eventually, needs_fuse
from tests.system.checker.running import SOURCES
from tests.system.operations.resize_users import CLIENTS, DIRECTORY, Manager

pytestmark = [pytest.mark.long, needs_fuse]

C = DIRECTORY
FILE = DIRECTORY / "cluster.toml"
SERVERS = ("ash", "beech", "cedar")
MACHINES = ("desk", "clients", *SERVERS)
PYTHON = f"cd {SOURCES}; python -m"


class Level(NamedTuple):
    b: int
    hosts: list[str]
    port: int
    liars: dict[int, tuple[str, str]]
    """These servers have a kind of lying replica and a kind of lying block server."""
    kills: tuple[str, ...]
    """The command that leads to this level is killed after these steps."""

    def addresses(self):
        return ",".join(f"{host}:{self.port + server}" for server, host in enumerate(self.hosts))


LEVELS = (
    Level(0, ["ash"], 9000, {}, ()),
    Level(
        1,
        ["ash"] * 2 + ["beech"] * 4,
        9020,
        {1: ("wrong-answers", "wrong")},
        ("first-file", "notes", "all-sealed", "last-file"),
    ),
    Level(
        2,
        ["beech"] * 4 + ["cedar"] * 7,
        9040,
        {0: ("wrong-answers", "none"), 5: ("stale", "old")},
        ("sealing", "some-sealed", "decided", "all-open"),
    ),
    Level(1, ["ash"] * 6, 9060, {1: ("wrong-answers", "wrong")}, ("notes", "some-sealed", "some-open")),
)
"""Some machines are in two sets at once, one joins, and one comes back after it has left."""

STAGES = {"sealing": "copying", "some-sealed": "sealed", "some-open": "switched"}
"""The clients' machine sees these stages after a kill."""
WORKING = ("first-file", "notes", "sealing", "all-open", "last-file")
"""After these steps, programs go on without the command."""


class Operator:
    """The operator sits at the machine ``desk``, which has no server."""

    def __init__(self, site, scratch):
        self._site = site
        self._scratch = scratch
        self._began = time.monotonic()
        self._block_liars = {}

    def run(self, machine, script, code=0):
        ended = self._site.attempt(machine, script)
        print(f"{time.monotonic() - self._began:5.0f} {machine}# {script}\n{ended.stdout[:4000]}", end="", flush=True)
        assert code is None or ended.returncode == code, f"{machine}# {script}\n{ended.stdout}"
        return ended.stdout

    def report(self, machine, command, code=0):
        output = self._scratch / "report.json"
        self.run(machine, f"qunfs {command} {C} --json >{output}", code)
        print(str(told := json.loads(output.read_text()))[:1500])
        return told

    def bundle(self, machine, options):
        self.run("desk", f"qunfs bundle {C} {' '.join(options)} -o - | ssh {machine} 'mkdir -p {C} && tar -xC {C}'")

    def bring_file(self, *machines):
        for machine in machines:
            self.run("desk", f"ssh {machine} 'cat >{FILE}.new && mv {FILE}.new {FILE}' <{FILE}")

    def found(self, level):
        clients = ",".join(["admin", *CLIENTS])
        self.run("desk", f"qunfs init {C} -b 0 --servers {level.addresses()} --contents replicated --clients {clients}")
        self.bundle("ash", ["--server 0"])
        self.bundle("clients", [f"--client {name}" for name in CLIENTS])
        self.run("ash", f"qunfs up {C}")

    def kill_after(self, step, options=""):
        self.run(
            "desk",
            f"{PYTHON} tests.system.operations.resize_killed {step} resize {C} {options} || exit",
            128 + signal.SIGKILL,
        )

    def take_steps(self, said, old, new):
        """Do what the command has asked of the servers' machines, with its own words."""
        starts = re.findall(r"start new servers? .* on (\w+), .*: (qunfs bundle .*)", said)
        reloads = re.findall(r"for old .*, run here: (qunfs .*); then on (\w+): (qunfs .*)", said)
        assert [host for host, _ in starts] == list(dict.fromkeys(new.hosts))
        assert [host for _, host, _ in reloads] == list(dict.fromkeys(old.hosts))
        for _, command in starts:
            self.run("desk", command.replace("REMOTE_DIR", str(C)))
        sha256 = re.findall("[0-9a-f]{64}", self.run("desk", f"sha256sum {FILE}"))[0]
        for propose, host, accept in reloads:
            self.run("desk", propose, None)  # A liar need not confirm it.
            self.run(host, f"{accept.replace('REMOTE_DIR', str(C))} --hash {sha256} --yes")

    def corrupt(self, level):
        for server, kinds in level.liars.items():
            words = f"{C} {server} {' '.join(kinds)} {self._tally(level, server)}"
            self._block_liars[level.port, server] = self.run(
                level.hosts[server], f"{PYTHON} tests.system.operations.resize_liar {words}"
            )

    def end_block_liars(self, level):
        """End the lying block servers, which must have had something to lie about."""
        for server in level.liars:
            assert self._tally(level, server).stat().st_size > 0
            self.run(level.hosts[server], f"kill -KILL {int(self._block_liars[level.port, server])}", None)

    def _tally(self, level, server):
        return self._scratch / f"lies-{level.port + server}"

    def wipe(self, old, folders):
        """Remove the old servers' folders from all machines, once those servers have stopped by themselves."""
        self.end_block_liars(old)
        ports = " or ".join(f"sport = :{old.port + server}" for server in range(len(old.hosts)))
        for host in dict.fromkeys(old.hosts):
            eventually(lambda host=host: self._site.run(host, f"ss -Hltn '{ports}'"), lambda listening: not listening)
        for machine in ("desk", *dict.fromkeys(old.hosts)):
            self.run(machine, f"cd {C}/servers; rm -rf {' '.join(folders)}")

    def folders(self, machine):
        return set(self._site.run(machine, f"ls {C}/servers").split())


@pytest.fixture
def site(tmp_path):
    """The machines take their disks with them, so their logs are copied in the end."""
    with private_site() as made:
        for number, machine in enumerate(MACHINES, 1):
            made.add(machine, f"10.54.0.{number}")
        yield made
        for machine in MACHINES:
            made.attempt(machine, f"cp -r {C}/log {tmp_path}/log-{machine}")


@pytest.fixture
def users(site, tmp_path):
    with tempfile.TemporaryDirectory() as short:
        socket = Path(short, "users")
        site.run(
            "clients", f"{PYTHON} tests.system.operations.resize_users {socket} {tmp_path} >{tmp_path}/users.log 2>&1 &"
        )
        eventually(lambda: str(socket) in site.run("clients", "ss -Hlx"))
        (manager := Manager(socket)).connect()
        yield manager.users()


def test_from_one_server_to_six_to_eleven_and_back_to_six(site, users, tmp_path):
    operator = Operator(site, tmp_path)
    operator.found(LEVELS[0])
    users.begin()
    snapshots = operator.report("desk", "snapshot list")
    assert [(one["label"], one["clients"]) for one in snapshots["snapshots"]] == [("before", ["m2"])]

    for old, new in pairwise(LEVELS):
        users.begin_round()
        resize(operator, users, old, new)
        print("longest waits:", users.end_round())
        assert operator.report("desk", "snapshot list") == snapshots

    print("calls of the checker:", users.end())
    last = LEVELS[-1]
    assert [len(operator.folders(host)) for host in SERVERS] == [last.hosts.count(host) for host in SERVERS]
    operator.end_block_liars(last)
    operator.run("ash", f"qunfs down {C}; qunfs up {C}")
    operator.report("desk", "fsck")
    scrub = operator.report("desk", "contents scrub")
    assert (scrub["lost"], scrub["short"], scrub["left_out"]) == ([], 0, {})
    assert [scrub[key] for key in ("snapshots", "damaged_snapshots", "unpinned")] == [1, [], 0]
    restarted = operator.report("desk", "snapshot list")
    # A snapshot ages only while the servers run, so the restart has put off its expiry.
    assert restarted["snapshots"][0].pop("until") >= snapshots["snapshots"][0].pop("until")
    assert restarted == snapshots
    for machine in ("clients", *SERVERS):
        assert not site.run(machine, f"grep -r -A30 Traceback {C}/log || true")


def resize(operator, users, old, new):
    options = f"-b {new.b} --servers {new.addresses()}"
    old_folders = operator.folders("desk")
    if "first-file" in new.kills:
        operator.kill_after("first-file", options)
        users.go_on()
    operator.take_steps(operator.run("desk", f"qunfs resize {C} {options}", EXIT_WAITING), old, new)
    operator.corrupt(new)
    operator.bring_file("clients")

    for step in [step for step in new.kills if step != "first-file"]:
        operator.kill_after(step)
        if step in STAGES:
            assert operator.report("clients", "status", None)["resize"]["stage"] == STAGES[step]
        if step in WORKING:
            users.go_on()
    said = operator.run("desk", f"qunfs resize {C}")
    assert f"has b={new.b}, t={new.b} " in said
    assert f"bring {FILE} to " in said
    users.go_on()  # The clients have followed by themselves.

    operator.bring_file(*dict.fromkeys(old.hosts + new.hosts))
    operator.wipe(old, old_folders)
    users.go_on()
    operator.bring_file("clients")
    users.go_on()
