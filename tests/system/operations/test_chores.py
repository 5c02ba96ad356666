"""A team does its chores with the commands of docs/guides/operations.md, and carries next to no files.

Six servers have a host each, and server 0 lies about cluster.toml throughout.  Two mounts work all the time, and a
third is switched off.  With ``-s`` the commands and their output are printed.
"""

import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.programs import eventually, needs, needs_fuse
from tests.system.operations.guide_examples import examples, is_as_shown

pytestmark = [pytest.mark.full, needs_fuse, needs("script")]

DIR = "/srv/qunfs"
MOUNT = "/mnt/qunfs"
SERVERS = [f"server{number}" for number in range(6)]
CLIENTS = {"ann": "client-2", "bob": "client-3", "away": "client-4"}
AT_WORK = ("ann", "bob")
REVIEW = f"ssh -t server$i qunfs accept {DIR}; done"
REVIEWED = {"add": (10, 1), "quota": (7, 0), "schedule": (7, 0), "revoke": (8, 0), "replace": (11, 2)}
"""The most commands that each chore may take, and the most files that it may carry."""
TRUSTED = {"add": (4, 1), "quota": (1, 0), "schedule": (1, 0), "revoke": (2, 0)}


def chore(name):
    """Return a chore's commands from the guide, each with the output that the guide quotes."""
    heading = {
        "add": "Adding a client",
        "quota": "Changing clients and keys",
        "schedule": "Changing clients and keys",
        "revoke": "Removing a client",
        "trust": "Trusting an admin in advance",
        "replace": "Replacing a server's machine",
        "rotate": "Rotating a server's keys",
    }[name]
    steps = [(command.strip(), shown) for _, command, shown in examples("operations.md", heading)]
    if name == "schedule":
        steps[0] = (f"qunfs snapshot schedule {DIR} 1h:2d 1d:30d", "")
    return steps


def cost(steps):
    """Count the commands that run, on any machine, and the files that pass between machines."""
    commands = files = 0
    for line, _ in steps:
        loop = re.fullmatch(r"for i in ([\d ]+); do (.*); done", line)
        times, body = (len(loop[1].split()), loop[2]) if loop else (1, line)
        parts = re.split(r"&&|[|;\n]", body)
        assert all(re.match(r" *(ssh (-t )?\S+ )?qunfs ", part) for part in parts), f"cannot count: {line}"
        commands += times * len(parts)
        files += times * len(re.findall(r"[<>|]", body))
    return commands, files


class Team:
    def __init__(self, site):
        self.site = site
        self.run = site.run
        self.servers = list(SERVERS)
        self.written = dict.fromkeys(AT_WORK, 0)
        self._began = time.monotonic()

    def deploy(self):
        for number, host in enumerate([*SERVERS, "server6"]):
            self.site.add(host, f"10.0.0.1{number}")
        for number, host in enumerate([*CLIENTS, "carol", "dave"]):
            self.site.add(host, f"10.0.0.3{number}")
            self.run(host, f"mkdir {MOUNT}")
        for _, command, _ in examples("deploying.md", "A cluster on several machines")[:2]:
            self.admin(command)
        for host in SERVERS:
            self.run("admin", f"ssh {host} qunfs accept {DIR} - --yes <{DIR}/cluster.toml")
        liar = f"QUNFS_PURE=1 python -P {Path(__file__).with_name('file_liar.py')} serve {DIR} --server 0"
        self.run("server0", f"touch /srv/served; {liar} >/srv/liar.log 2>&1 &")
        for host in SERVERS[1:]:
            self.run(host, f"qunfs up {DIR}")
        for host, client in CLIENTS.items():
            bundle = f"qunfs bundle {DIR} --client {client} -o -"
            self.run("admin", f"{bundle} | ssh {host} qunfs accept {DIR} - --yes")
            self.run(host, f"qunfs mount {DIR} {MOUNT}")
        self.run("ann", f"chmod 1777 {MOUNT}")

    def admin(self, command):
        output = self.run("admin", f"cd /srv; {command}")
        print(f"{time.monotonic() - self._began:4.0f} admin# {command}\n{output}", end="", flush=True)
        return output

    def type(self, steps):
        for command, shown in steps:
            if command.startswith("qunfs status"):  # Servers and clients take a moment to meet.
                eventually(lambda command=command: self.site.attempt("admin", command), lambda one: not one.returncode)
                continue
            if command.endswith(REVIEW):
                assert not any(map(self.has_newest, self.servers)), "a change did not wait for review"
            output = self.admin(command)
            assert is_as_shown(output, shown), f"the page is out of date:\n{command}\n{output}"

    def do(self, name, steps, limits):
        """Do a chore within its limits, and check that it has reached all servers."""
        commands, files = cost(steps)
        print(f"{name}: {commands} commands, {files} carried files")
        assert commands <= limits[name][0]
        assert files <= limits[name][1]
        before = self.file_of("admin")
        self.type(steps)
        assert self.file_of("admin") != before
        assert all(map(self.has_newest, self.servers))
        told = json.loads(self.site.attempt("admin", f"qunfs status {DIR} --json 2>/dev/null").stdout)
        assert "CONFIG_OUTDATED" not in {problem["code"] for problem in told["problem_details"]}

    def look_after_client(self, host, steps_of, limits):
        """Add the client on ``host``, change a quota and the schedule, and remove the client."""
        write = f"setpriv --reuid 1000 --regid 1000 --clear-groups mkdir {MOUNT}/{host}"
        self.do("add", steps_of("add"), limits)
        self.run(host, write)
        for name in ("quota", "schedule", "revoke"):
            self.do(name, steps_of(name), limits)
        assert self.site.attempt(host, f"{write}/late").returncode
        assert self.run("ann", f"ls -A {MOUNT}/{host}") == ""
        self.run(host, f"qunfs umount -z {MOUNT}")

    def file_of(self, host):
        return self.site.attempt(host, f"cat {DIR}/cluster.toml").stdout

    def has_newest(self, host):
        return self.file_of(host) == self.file_of("admin")

    def await_following(self, *hosts):
        eventually(lambda: all(map(self.has_newest, hosts)))

    @contextmanager
    def working(self):
        """Keep two mounts writing.  No write may fail."""
        stop = threading.Event()

        def work(host):
            while not stop.wait(1):
                name = f"{host}-{self.written[host]}"
                self.run(host, f"echo {name} | dd of={MOUNT}/{name} conv=fsync")
                self.written[host] += 1

        with ThreadPoolExecutor(len(AT_WORK)) as pool:
            loops = [pool.submit(work, host) for host in AT_WORK]
            try:
                yield
                before = dict(self.written)
                eventually(lambda: any(one.done() for one in loops) or all(self.written[h] > before[h] for h in before))
            finally:
                stop.set()
            for loop in loops:
                loop.result()


def without_review(name):
    """Return a chore's commands for servers that trust the admin, and for the client dave."""
    return [(command.replace("carol", "dave"), "") for command, _ in chore(name) if not command.endswith(REVIEW)]


def test_chores_by_both_flows(site):
    team = Team(site)
    team.deploy()
    team.run("away", f"qunfs umount {MOUNT}")
    first = team.file_of("away")

    with team.working():
        team.run("server0", "touch /srv/vouch")
        team.look_after_client("carol", chore, REVIEWED)
        team.type(chore("trust"))
        team.admin(f"qunfs snapshot schedule {DIR} off")
        team.look_after_client("dave", without_review, TRUSTED)
        team.await_following(*AT_WORK)
        team.run("server0", "rm /srv/vouch")  # With t = 1, clients need its vote to follow a replacement.

        team.run("server3", f"qunfs down {DIR}")
        team.servers[3] = "server6"
        team.do("replace", chore("replace"), REVIEWED)
        team.await_following(*AT_WORK)

        team.run("server0", "touch /srv/vouch")
        team.run("away", f"qunfs mount {DIR} {MOUNT}")
        eventually(lambda: f"qunfs accept {DIR}" in team.run("away", f"cat {DIR}/log/mount-*.log"))
        assert team.file_of("away") == first, "four votes are no quorum"
        fetches = team.run("server0", "wc -l </srv/served; rm /srv/vouch")
        team.await_following("away")
        assert team.run("server0", "wc -l </srv/served") != fetches, "the liar was not asked"

        team.type(chore("rotate"))
        team.await_following(*CLIENTS)

    team.run("server1", f"qunfs down {DIR}")  # Now every quorum needs the new server and the new keys.
    names = [f"{host}-{number}" for host, count in team.written.items() for number in range(count)]
    assert team.run("away", f"cd {MOUNT}; cat {' '.join(names)}").split() == names
