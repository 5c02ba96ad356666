"""A running cluster with some files, and the means to do what ``qunfs status`` advises for it."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from qunfs import cluster
from qunfs.admin.health.advice import advised
from qunfs.admin.health.codes import NOTICE, Code
from qunfs.admin.health.collect import collect
from qunfs.base.steps import Do, Step, text_of
from qunfs.cli.remedies import causes
from tests.support.clusters import up
from tests.support.commands import here, run_here
from tests.support.programs import QUNFS, TIMEOUT_S, eventually, qunfs
from tests.support.upkeep_cluster import DATA, UpkeepCluster, User

NAMES = [b"%d" % number for number in range(8)]
NOTICES = tuple(f"{code.name}:" for code in Code if code.severity is NOTICE)
"""Their remedies can wait until the cluster is healthy, and have their own cases."""


async def write_files(user: User) -> None:
    for name in NAMES:
        await user.write(name, name + DATA)


async def whole_files(user: User) -> list[bytes]:
    """Return the names whose contents are right.  All names must exist, and none may have wrong contents."""
    assert set(NAMES) <= set(await user.names())
    whole = []
    for name in NAMES:
        with suppress(OSError):
            assert await user.read(name) == name + DATA
            whole.append(name)
    return whole


def shell(line: str) -> subprocess.CompletedProcess[str]:
    print("$", line)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    options = {"capture_output": True, "text": True, "timeout": 4 * TIMEOUT_S, "stdin": subprocess.DEVNULL}
    return subprocess.run(["sh", "-c", line], check=False, env=os.environ | {"PATH": path}, **options)


class Site:
    """The cluster in the directory ``c`` below the current one.  ``stack`` ends after the test's last check."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.directory = Path("c").absolute()
        self.checker: str | None = None
        """The client for the test read and write."""
        self.steps: list[Step] = []
        """The advice for the problems that :meth:`expect` has last seen."""
        self.taken: set[Do] = set()

    @property
    def made(self) -> cluster.Cluster:
        return cluster.load(self.directory)

    @property
    def house(self) -> UpkeepCluster:
        return UpkeepCluster(self.made)

    def problems(self) -> list:
        """Return the problems of ``status`` and of ``status --check``, with the remedies of both."""
        view = collect(self.made)
        checked = collect(self.made, self.checker, probe=True) if view.has_client_keys else view
        return [*causes(view), *advised(view), *advised(checked)]

    def expect(self, *codes) -> None:
        found = eventually(self.problems, lambda found: {one.code for one in found} >= set(codes))
        self.steps = [step for one in found if one.code in codes for step in one.steps]

    def command(self, action: Do) -> str:
        """Return the command that was advised for an action, as it is printed."""
        step = next((step for step in self.steps if step.action is action), None)
        assert step, self.steps
        self.taken.add(action)
        return text_of((Step(action, server=step.server, argument=step.argument),), self.directory, "rescue.dump")

    def run(self, action: Do, more: str = "", exits: tuple[int, ...] = (0,), **filled_in: object) -> str:
        """Run an advised command with ``more`` words, and with values for its placeholders.  Return its output."""
        line = self.command(action)
        for placeholder, value in filled_in.items():
            line = re.sub(rf"(?<= ){placeholder}\b", str(value), line)
        ended = shell(f"{line} {more}")
        assert ended.returncode in exits, ended.stdout + ended.stderr
        return ended.stdout + ended.stderr

    def take_a_step(self) -> str | None:
        """Follow one remedy, mounting a disk only if there is no other.  Return the outcome at the end."""
        text = here("status", self.directory)[1]
        if text.startswith("HEALTHY"):
            return "healthy"
        text = "".join(part for part in re.split(r"(?m)^(?=\S)", text) if not part.startswith(NOTICES))
        if re.findall(r"^[A-Z_]+(?=:)", text, re.MULTILINE) == ["DEGRADED", "FILES_UNREADABLE"]:
            return "files lost" if qunfs("contents", "scrub", self.directory).returncode else None
        commands = re.findall(r"(?:^  |: )(qunfs .*)", text, re.MULTILINE)
        harmless = [line for line in commands if not line.endswith((".dump", "--salvage"))]
        if not harmless and self.mount_a_disk(text):
            return None
        for line in (harmless or commands)[-1:]:
            print(text)
            ended = shell(line)
            is_foretold = "expect an error" in " ".join(text.split())
            # With 4, a scrub or salvage reports a faulty server.
            assert ended.returncode in ((0, 1, 4) if is_foretold else (0, 4)), ended.stderr
            if line.endswith("--salvage"):
                return "salvaged"
        return None

    def mount_a_disk(self, text: str) -> bool:
        """Bring back one late disk that ``text`` names, and return whether there was one."""
        for disk in self.directory.glob("servers/*/*.disk"):
            if str((point := disk.with_suffix("")).relative_to(self.directory)) in text:
                shutil.rmtree(point)
                disk.rename(point)
                point.with_suffix(".mounted").unlink()
                return True
        return False

    def load_the_dump(self) -> Path:
        """Continue with a new cluster, which has the names in the newest dump.  Return the old one's directory."""
        old, self.directory = self.directory, Path("new").absolute()
        run_here("init", self.directory, "-b", 0, "--times", "gc_every=off,scrub_every=off")
        run_here("contents", "enable", self.directory, "--key", old / "clients/client-1/contents.key")
        self.stack.enter_context(up(self.directory))
        run_here("load", max(Path().glob("*.dump"), key=os.path.getmtime), self.directory)
        return old

    def move_to_a_new_cluster(self) -> int:
        """Do what the guide says after a salvage.  Return the exit code of the scrub that fetches the contents."""
        old = self.load_the_dump()
        run_here("down", old, "--yes")
        with in_background(*QUNFS, "contents", "serve", old):
            eventually(lambda: sum(one.is_up for one in collect(cluster.load(old), seconds=1).blocks.values()))
            return qunfs("contents", "scrub", self.directory, "--quick", "--from", old).returncode

    def assert_well(self) -> None:
        assert self.house.do(whole_files) == NAMES
        self.house.do(User.write, b"afterwards", DATA)
        assert here("status", self.directory, "--check", "--timeout", 60)[0] == 0


@contextmanager
def in_background(*words: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(list(map(str, words)), stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()
