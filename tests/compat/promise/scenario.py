"""The life of one small cluster, and the exit codes, JSON keys and metrics that it shows.

Each fact has a name and a list of what was seen: exit codes, types, or a metric's type.
"""

import json
import re
import socket
import subprocess
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection

from prometheus_client.parser import text_string_to_metric_families

QUNFS = (sys.executable, "-m", "qunfs.cli.main")
GROUPS = ("bench", "client", "contents", "server", "snapshot")
BRIEFLY = "--attempts 1 --in . --json -"
MEASURED = ("counter: ", "postmark: ")
"""A figure of these is null when a run is too short to measure it."""
TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


class Scenario:
    """``offered`` are the commands of a release that lacks some; steps that need others are left out."""

    def __init__(self, place, offered):
        self.place = place
        self.offered = offered
        self.facts = {}

    def has(self, line):
        if self.offered is None:
            return True
        words = line.split()
        command = " ".join(["qunfs", *words[: 2 if words[0] in GROUPS else 1]])
        flags = [f"{command} {word}" for word in words if re.match(r"--?[a-z]", word)]
        return all(name in self.offered for name in (command, *flags))

    def start(self, line):
        command = [*QUNFS, *line.split()]
        return subprocess.run(command, cwd=self.place, capture_output=True, text=True, timeout=120, check=False)

    def step(self, name, line):
        if self.has(line):
            done = self.start(line)
            self.facts[f"{name}: exit"] = [done.returncode]
            if "--json" in line and done.stdout:
                for key, kind in keys_of(json.loads(done.stdout)):
                    self.facts[f"{name}: {key}"] = sorted({kind, *self.facts.get(f"{name}: {key}", ())})

    def serve(self, line, metrics):
        """The port of the metrics, if the release has some."""
        port = free_port()
        has_metrics = self.has("up --metrics")
        done = self.start(f"{line} {metrics}{port}" if has_metrics else line)
        assert done.returncode == 0, done.stderr
        return port if has_metrics else None

    def scrape(self, who, port):
        if port is not None:
            self.facts |= {f"{who}: {name}": [kind] for name, kind in metrics_of(patiently(page_at, port))}

    def status_with(self, name, key):
        """Mounts and NFS servers tell their figures once a second."""
        for _ in range(20):
            self.step(name, "status c --json")
            if f"{name}: {key}" in self.facts:
                break

    def serve_nfs(self):
        port = free_port()
        metrics = free_port()
        line = f"nfs c --listen 127.0.0.1:{port} --metrics {metrics}"
        with subprocess.Popen([*QUNFS, *line.split()], cwd=self.place) as server:
            try:
                self.scrape("nfs", metrics)
                with patiently(connect, port):
                    self.status_with("status with nfs", ".mounts[].nfs_clients[]")
            finally:
                server.terminate()

    def use_snapshots(self):
        step = self.step
        step("snapshot take", "snapshot take c --label first --json")
        step("snapshot list", "snapshot list c --json")
        step("snapshot restore", "snapshot restore c first /d/kept --to /copy --json")
        step("snapshot restore of an unknown label", "snapshot restore c unknown /d")
        step("snapshot diff", "snapshot diff c first --json")
        step("snapshot schedule", "snapshot schedule c --json")
        step("snapshot drop", "snapshot drop c --since 2020-01-01 --dry-run --json")

    def live(self):
        step = self.step
        step("init", "init c -b 0")
        step("init again", "init c -b 0")
        step("wrong usage", "init d -b many")
        step("up without a cluster", "up nowhere")
        replica = self.serve("up c", "--metrics ")
        mount = self.serve("mount c m", "-o metrics=")
        (self.place / "m/d").mkdir()
        (self.place / "m/d/kept").write_bytes(b"kept")
        (self.place / "m/d/lost").write_bytes(b"lost")
        step("mount again", "mount c m")
        step("inspect", "inspect m/d/kept --json")
        step("check", "status c --check --json")
        self.status_with("status", ".mounts[].statistics.updates")
        self.scrape("mount", mount)
        step("umount", "umount m")
        step("umount again", "umount m")
        step("fsck", "fsck c --json")
        step("dump", "dump c dumped")
        step("load into a used cluster", "load dumped c")
        step("client add", "client add c guest")
        step("client list", "client list c --json")
        step("client remove of nobody", "client remove c nobody")
        (lost,) = [
            each for each in self.place.glob("c/clients/**/*") if each.is_file() and each.read_bytes().endswith(b"lost")
        ]
        lost.unlink()
        step("fsck of a fault", "fsck c --json")
        step("contents enable", "contents enable c")
        step("contents push", "contents push c --json")
        step("contents scrub", "contents scrub c --json")
        step("contents gc", "contents gc c --dry-run --json")
        if self.has("contents enable"):
            step("status with blocks", "status c --json")
        self.scrape("replica", replica)
        if self.has("nfs --metrics"):
            self.serve_nfs()
        self.use_snapshots()
        step("upgrade", "upgrade c --json")
        step("upgrade with nothing to finish", "upgrade c --finish")
        step("resize", "resize c -b 1 --dry-run")
        step("down", "down c")
        step("status when down", "status c --json")
        step("check when down", "status c --check --timeout 1")
        step("fsck without a cluster", "fsck nowhere")
        step("counter", f"bench counter -b 0 --clients 1 --seconds 0.2 --warm-up 0 {BRIEFLY}")
        step("postmark", f"bench postmark -b 0 --files 5 --transactions 10 {BRIEFLY}")


def run(place, offered=None):
    scenario = Scenario(place, offered)
    (place / "m").mkdir()
    try:
        scenario.live()
    except BaseException:
        scenario.start("umount -z m")
        scenario.start("down c")
        raise
    return scenario.facts


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def patiently(attempt, port):
    """A server may be starting still."""
    for _ in range(600):
        with suppress(ConnectionError):
            return attempt(port)
        time.sleep(0.1)
    return attempt(port)


def connect(port):
    return socket.create_connection(("127.0.0.1", port))


def page_at(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        answer = connection.getresponse()
        if answer.status != 200:
            raise ConnectionError(f"no metrics at port {port}: {answer.reason}")
        return answer.read().decode()


def keys_of(value, path=""):
    """The path of everything in a JSON value, with its type.  Keys that are numbers name no field."""
    yield path or ".", TYPES.get(type(value), "null")
    if isinstance(value, dict):
        for key, each in value.items():
            yield from keys_of(each, f"{path}.{'N' if key.isdecimal() else key}")
    elif isinstance(value, list):
        for each in value:
            yield from keys_of(each, f"{path}[]")


def metrics_of(page):
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            yield f"{sample.name}{{{','.join(sorted(sample.labels))}}}", family.type
            if "kind" in sample.labels:
                yield f"{sample.name}{{kind={sample.labels['kind']}}}", family.type


def breaks(old, new):
    for name, was in old.items():
        if name not in new:
            yield f"{name}: gone"
        elif name.startswith(MEASURED) and ["null"] in (was, new[name]):
            continue
        elif not set(new[name]) <= set(was):
            yield f"{name}: was {was}, is {new[name]}"
