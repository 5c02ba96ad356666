"""One SQLite database with a rollback journal, written from two mounts and by Linux's NFS client, while things die."""

import contextlib
import signal
import subprocess
from pathlib import Path

import pytest

from qunfs.host import processes
from qunfs.server.blocks.supervisor import block_pid
from tests.support.guest import HOST, booted
from tests.support.programs import QUNFS, TIMEOUT_S, eventually, needs_fuse
from tests.system.contents import sqlite_writer
from tests.system.guest_locks import DAEMONS, FILES, PROGRAMS, SERVER, server_machine
from tests.system.guest_python import PYTHON, interpreter

pytestmark = pytest.mark.long


SCRIPT = Path(sqlite_writer.__file__)
ROWS = 5
"""In one order.  SQLite's waiters have no queue, so writers without an end would starve the slowest."""


class Writer:
    def order(self):
        self.ordered += ROWS
        self.tell("go\n" * ROWS)

    def left(self):
        return self.ordered - self.progress()

    def is_idle(self):
        return not self.left()


class MountWriter(Writer):
    def __init__(self, machine, stack, client):
        self._machine = machine
        self._stack = stack
        self._client = client
        self._top = machine.cluster.directory.with_name(client)
        self._top.mkdir()
        self.database = self._top / "db"
        self.writers = {}
        self.start()

    def start(self):
        words = ("mount", self._machine.cluster.directory, self._top, "--client", self._client, "--foreground")
        self._daemon = self._stack.enter_context(self._machine.running(*QUNFS, *words, "--wait", str(TIMEOUT_S)))
        eventually(lambda: self._machine.run("findmnt", self._top).stdout or self._daemon.process.poll() is not None)

    def kill(self):
        self._daemon.end(signal.SIGKILL)
        self._writer.kill()
        self._machine.run("umount", "--lazy", self._top).check_returncode()

    def command(self, function, *more):
        return [*self._machine.prefix, PYTHON, SCRIPT, function, self.database, *more]

    def run(self, function):
        return subprocess.run(self.command(function), stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S)

    def spawn(self, command, out):
        process = self._stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, bufsize=0))
        self._stack.callback(process.kill)
        return process

    def write(self):
        self._name = f"{self._client}.{len(self.writers)}"
        self.ordered = 0
        self.writers[self._name] = self._top.with_name(self._name)
        with self.writers[self._name].open("w") as out:
            self._writer = self.spawn(self.command("write", self._name), out)

    def progress(self):
        assert self._writer.poll() is None, f"{self._name} has failed"
        return self.writers[self._name].read_text().count("\n")

    def tell(self, lines):
        self._writer.stdin.write(lines.encode())

    def finish(self):
        self.tell("end\n")
        assert self._writer.wait(TIMEOUT_S) == 0

    def acknowledged(self):
        return {f"{name}:{number}" for name, out in self.writers.items() for number in out.read_text().split()}


class Client(Writer):
    def __init__(self, guest):
        self._guest = guest
        guest.run(DAEMONS)
        # Or it goes on believing that there is no journal when a dead writer has left one.
        guest.run(f"mkdir -p /mnt; mount.nfs {HOST}:/ /mnt -o vers=3,tcp,lookupcache=positive")

    def run(self, function):
        return self._guest.run(f"{PYTHON} -S {SCRIPT} {function} /mnt/db")

    def write(self):
        writer = f"{PYTHON} -S {SCRIPT} write /mnt/db nfs >/tmp/rows 2>/tmp/log"
        self.ordered = 0
        self._guest.run("cd /tmp; touch orders rows log")
        self._guest.run(f"tail -n +1 -f /tmp/orders | (set +e; {writer}; echo $? >/tmp/end) &")

    def progress(self):
        self._guest.run("cat /tmp/log; test ! -e /tmp/end")
        return len(self.acknowledged())

    def tell(self, lines):
        self._guest.run(f"printf '{lines}' >>/tmp/orders")

    def finish(self):
        self.tell("end\n")
        self._guest.run("until [ -s /tmp/end ]; do sleep 0.2; done; cat /tmp/log; exit $(cat /tmp/end)")

    def acknowledged(self):
        return {f"nfs:{number}" for number in self._guest.run("cat /tmp/rows").split()}


@contextlib.contextmanager
def writing(*writers):
    """They are at work within the block, and done after it."""
    for writer in writers:
        writer.order()
    eventually(lambda: any(writer.left() < ROWS for writer in writers))
    yield
    for writer in writers:
        eventually(writer.is_idle)


@pytest.fixture
def machine(tmp_path):
    with server_machine(tmp_path, b=1, t=1, clients=3, contents="replicated") as made:
        yield made


@needs_fuse
def test_every_acknowledged_row_is_kept(machine):
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(machine.nfs(*SERVER, "--client", "client-3", "--export", "/ *(rw,no_root_squash)"))
        one, two = (MountWriter(machine, stack, client) for client in ("client-1", "client-2"))
        one.run("create")
        server.mount_command()
        programs = [*PROGRAMS, *interpreter(), SCRIPT]
        nfs = Client(stack.enter_context(booted(programs, files=FILES, prefix=machine.prefix)))
        for writer in (everybody := (nfs, one, two)):
            writer.write()

        with writing(*everybody):
            for pid in (processes.replica_pid(machine.cluster, 2), block_pid(machine.cluster, 2)):
                processes.send_signal(pid, signal.SIGKILL)

        with writing(*everybody):
            eventually(lambda: machine.run("test", "-s", f"{one.database}-journal").returncode == 0 or one.is_idle())
            one.kill()
            one.start()
            one.write()
            one.order()

        with writing(nfs, one):
            spoiler = two.spawn(two.command("spoil"), subprocess.PIPE)
            assert spoiler.stdout.readline() == b"spoiled\n"
            two.kill()
            nfs.order()
        two.start()
        two.write()

        with writing(*everybody):
            pass
        for writer in everybody:
            writer.finish()
        rows = set(nfs.run("check").split())
        assert rows == set(one.run("check").stdout.split()) == set(two.run("check").stdout.split())
        acknowledged = set().union(*(writer.acknowledged() for writer in everybody))
        assert acknowledged <= rows
        assert len(rows - acknowledged) <= 2, "one for each writer that was killed"
