"""A program of the previous release begins its calls before any server has greeted it, so in an outdated protocol."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.compat.rolling.releases import THIS
from tests.support.programs import TIMEOUT_S

pytestmark = pytest.mark.full

PROGRAM = """
import os, sys, trio, trio.testing, qunfs
from qunfs.nfs.types import sattr3

async def main():
    me, results = qunfs.Credentials(os.getuid(), os.getgid()), []

    async def run(procedure, *arguments):
        results.append((await procedure(me, qunfs.ROOT, *arguments)).status.name)

    async with qunfs.connect(qunfs.load_cluster(sys.argv[1])) as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, client.nfs.getattr)
            nursery.start_soon(run, client.nfs.mkdir, b"early", sattr3(mode=0o755))
            await trio.testing.wait_all_tasks_blocked()
            print("begun", flush=True)
        await run(client.nfs.lookup, b"early")
        print(*results, client._core.findings())

trio.run(main)
"""


@pytest.mark.parametrize("new_servers", [3, 6])
def test_its_calls_succeed_and_both_releases_agree(previous, tmp_path, new_servers):
    c = tmp_path / "c"
    previous.said("init", c, "-b", 1)
    with ExitStack() as undo:
        undo.callback(THIS.said, "down", c)
        command = [sys.executable, "-c", PROGRAM, c]
        program = undo.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **previous.how))
        undo.callback(program.kill)
        assert program.stdout.readline() == "begun\n"
        for server in range(6):
            release = THIS if server < new_servers else previous
            command = [sys.executable, "-m", "qunfs.cli.main", "serve", c, "--server", str(server)]
            undo.callback(undo.enter_context(subprocess.Popen(command, **release.how)).terminate)
        assert program.communicate(timeout=TIMEOUT_S)[0] == "NFS3_OK NFS3_OK NFS3_OK []\n"
        assert json.loads(THIS.said("fsck", c, "--json"))["faults"] == []
