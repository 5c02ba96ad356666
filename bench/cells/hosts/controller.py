"""Deal a temporary cluster's servers out among hosts, and control them through the user's ``ssh``."""

import base64
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from qunfs.base.formatting import quoted
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.hosts.agent import Greeting, greeting, reach
from qunfs.bench.cells.hosts.link import BEAT_S, SILENCE_SECONDS_MAX, Link
from qunfs.bench.cells.launcher import Launcher
from qunfs.bench.rows import Facts
from qunfs.bench.system import System, uninterrupted
from qunfs.cluster.bundling import bundle
from qunfs.net.addresses import is_loopback
from qunfs.protocol.model.errors import LocalError

_SSH: Final = ("ssh", "-T", "-o", "BatchMode=yes", "-o", "ControlMaster=no", "--")
"""In batch mode, ssh fails where it would ask for a password, or whether to trust an unknown host key.

It may use a shared connection, but must not offer one: the user's own sessions would join that, and end with it.
"""
_SSH_FAILED: Final = 255
_END_SECONDS_MAX: Final = 120.0
"""Time for an agent to finish its request, stop its servers and remove their files."""


class _Host:
    """The connection to one agent.  Its methods raise LocalError, which names the host."""

    greeting: Greeting

    def __init__(self, stack: ExitStack, destination: str) -> None:
        self.destination = destination
        self._asked = 0
        self._errors = stack.enter_context(tempfile.TemporaryFile("w+", errors="replace"))  # noqa: SIM115
        # In a session of its own, ssh outlives Ctrl-C to see the cleanup through, and a jump host's cannot prompt.
        self._ssh = subprocess.Popen(
            [*_SSH, destination, "qunfs", "bench", "agent"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            start_new_session=True,
        )
        stack.enter_context(self._ssh)
        assert self._ssh.stdin and self._ssh.stdout  # noqa: PT018
        self.link = Link(self._ssh.stdout.fileno(), self._ssh.stdin)  # type: ignore[arg-type]
        stack.callback(self.end)

    def greet(self) -> None:
        """Wait for the agent, and check that it is of this very qunfs."""
        ours = greeting().version
        install = f"install qunfs {ours} there, in the PATH of: {quoted('ssh', self.destination, 'qunfs', '--version')}"
        install += " (see docs/start/install.md)"
        if (reply := self.link.receive()) is None:
            login = f"make this work without a question: {quoted('ssh', self.destination, 'true')}"
            remedy = install if 0 <= self.end() < _SSH_FAILED else login
            raise LocalError(f"{self.destination}: {self.last_words()}; {remedy}")
        if (theirs := reply[2][0]) != ours:
            raise LocalError(f"{self.destination} has qunfs {theirs}; {install}")
        self.greeting = Greeting(*reply[2])

    def ask(self, name: str, arguments: Mapping[str, object]) -> None:
        """Call a method of the agent, without waiting."""
        self._asked += 1
        self.link.send(self._asked, name, arguments)

    def answer(self) -> Any:
        """Wait for the result of the last request.  Those of earlier ones are left over after an error."""
        for number, error, result in iter(self.link.receive, None):
            if number == self._asked:
                if error is not None:
                    raise LocalError(f"{self.destination}: {error}")
                return result
        raise LocalError(f"lost the connection to {self.destination}")

    def end(self) -> int:
        """Let the agent clean up, and return the exit code of ssh."""
        with uninterrupted():
            self.link.close()
            self.link.is_lost.wait(_END_SECONDS_MAX)
            with suppress(subprocess.TimeoutExpired):
                self._ssh.wait(BEAT_S)
            self._ssh.kill()
            return self._ssh.wait()

    def last_words(self) -> str:
        """Return the last line that ssh or the agent has printed as an error."""
        self._errors.seek(0)
        return (self._errors.read().strip().splitlines() or ["no answer"])[-1].rstrip(".")


@contextmanager
def _connected(destinations: Sequence[str]) -> Iterator[list[_Host]]:
    """Run an agent on each host.  Use this inside ``interruptible``.

    A lost connection interrupts the main thread as Ctrl-C does, because a job may wait for ever for that host's
    servers.  The block then raises LocalError.
    """
    if not shutil.which("ssh"):
        raise LocalError("--hosts needs ssh: install OpenSSH's client, such as Debian's openssh-client")
    is_over = threading.Event()

    def watch() -> None:
        while not is_over.wait(BEAT_S):
            if any(host.link.is_lost.is_set() for host in hosts):
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    with ExitStack() as stack:
        hosts = [_Host(stack, destination) for destination in destinations]
        for host in hosts:
            host.greet()
        watcher = threading.Thread(target=watch, daemon=True)
        watcher.start()
        try:
            yield hosts
        finally:
            with uninterrupted():
                is_over.set()
                watcher.join()
                # An agent that has heard nothing for long, as after Ctrl-Z here, has ended without an error.
                gone = [host for host in hosts if host.link.is_lost.is_set()]
                for host in hosts:  # They all clean up at once.
                    host.link.close()
                if lost := [f"{one.destination} ({one.last_words()})" for one in hosts if one.end() or one in gone]:
                    raise LocalError(
                        f"lost the connection to {', '.join(lost)}; a host stops its servers and removes their files "
                        f"by itself after at most {SILENCE_SECONDS_MAX:.0f} s of silence; measure again"
                    )


@cache
def require_usable(destinations: tuple[str, ...]) -> None:
    """Raise LocalError unless each host lets us in, has this qunfs, and has an address for servers."""
    with _connected(destinations) as hosts:
        are_here = all(host.greeting.boot_id == greeting().boot_id for host in hosts)
        for host in hosts:
            if not host.greeting.address or (is_loopback(host.greeting.address) and not are_here):
                raise LocalError(
                    f"ssh reaches {host.destination} at {host.greeting.address or 'no known address'}, where other "
                    "machines cannot; list it by its address in the network, and without a tunnel"
                )


class HostsLauncher(Launcher):
    """The launcher for ``n`` servers, which go to the hosts in turn, from the first.  It works until ``stack`` ends."""

    def __init__(self, stack: ExitStack, destinations: Sequence[str], n: int) -> None:
        self._hosts = stack.enter_context(_connected(destinations[:n]))
        self._homes = [self._hosts[server % len(self._hosts)] for server in range(n)]
        self._shares = {host: range(rank, n, len(self._hosts)) for rank, host in enumerate(self._hosts)}
        self._disks: list[dict[str, Any]] = []

    def addresses(self, *, has_blocks: bool) -> list[tuple[str, int]]:
        """Return a free address for each replica, after checking that all machines can connect to all servers."""
        counts = {host: {"count": len(share), "has_blocks": has_blocks} for host, share in self._shares.items()}
        reserved = dict(zip(self._hosts, self._call("reserve", counts), strict=True))
        servers = [reserved[host].pop(0) for host in self._homes]
        every = [address for addresses in servers for address in addresses]
        reach(every)
        self._call_all("reach", addresses=every)
        return [(host, port) for (host, port), *_ in servers]

    def install(self, system: System, place: Path | None) -> None:
        """Move each server's keys to its host."""
        where = place and str(place.absolute())
        common = {"place": where, "durability": system.durability, "delay_ms": system.delay_ms}
        keys = {host: base64.b64encode(bundle(system.cluster, share, ())) for host, share in self._shares.items()}
        self._disks = self._call("install", {host: {"bundle": own.decode(), **common} for host, own in keys.items()})
        remove_tree(system.cluster.server_directory(0).parent)

    def described(self, facts: Facts) -> Facts:
        """Add what is known of the hosts to a run's facts.  Raises LocalError if a host has given up meanwhile."""
        self._call_all("reach", addresses=[])
        machines = [greeting().boot_id, *(host.greeting.boot_id for host in self._homes)]
        journals = {disk["has_journal"] for disk in self._disks}
        return structs.replace(
            facts,
            server_hosts=tuple(host.destination for host in self._homes),
            shares_hosts=len(set(machines)) < len(machines),
            file_system=" and ".join(sorted({disk["file_system"] for disk in self._disks})),
            in_memory=any(disk["in_memory"] for disk in self._disks),
            has_journal=journals.pop() if len(journals) == 1 else None,
        )

    def start(self, servers: Sequence[int], *, as_liars: bool = False) -> None:
        self._call_homes("start", servers, as_liars=as_liars)

    def stop(self, servers: Sequence[int]) -> None:
        self._call_homes("stop", servers)

    def kill(self, servers: Sequence[int]) -> None:
        self._call_homes("kill", servers)

    def begin_lies(self) -> None:
        self._call_all("begin_lies")

    def end_lies(self) -> int:
        return sum(self._call_all("end_lies"))

    def _call_homes(self, name: str, servers: Sequence[int], **arguments: object) -> None:
        shares = {host: [server for server in servers if server in share] for host, share in self._shares.items()}
        self._call(name, {host: {"servers": own, **arguments} for host, own in shares.items() if own})

    def _call_all(self, name: str, **arguments: object) -> list[Any]:
        return self._call(name, dict.fromkeys(self._hosts, arguments))

    def _call(self, name: str, requests: Mapping[_Host, Mapping[str, object]]) -> list[Any]:
        """Call a method on several hosts at once, each with its own arguments, and return the results."""
        for host, arguments in requests.items():
            host.ask(name, arguments)
        return [host.answer() for host in requests]
