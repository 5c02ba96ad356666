"""User-defined types across two releases."""

import subprocess
import sys

import pytest

import qunfs
from qunfs.protocol.model.errors import LocalError
from tests.compat.rolling import releases
from tests.support.changing_bank import bank, copy_to, pids, source
from tests.support.commands import ASYNC, restart

OLD_PROGRAM = """
import sys, trio, qunfs
sys.path.insert(0, sys.argv[1])
import bank
async def main():
    async with qunfs.connect(qunfs.load_cluster(sys.argv[1] + "/c")) as client:
        print(await client.call(bank.add, "alice", 1))
trio.run(main)
"""


@pytest.mark.long
def test_a_program_of_the_previous_release_keeps_its_objects_up_to_a_declared_version(tmp_path):
    def pay():
        return int(subprocess.check_output([sys.executable, "-c", OLD_PROGRAM, tmp_path], **previous.how))

    previous = releases.previous(tmp_path / "previous")
    hashed = bank(tmp_path, source())
    declared = bank(tmp_path / "previous", source(f"version=1, also=[{hashed.version:#x}]"))
    previous.said("init", tmp_path / "c", "-b", 0, "-t", 1)
    made = qunfs.load_cluster(tmp_path / "c")
    copy_to(made, range(4), source())
    try:
        previous.said("up", made.directory, *ASYNC)
        assert pay() == 1
        for server in (0, 1):
            restart(made, server)
        before = pids(made)
        qunfs.start_cluster(made, types=[hashed])
        with pytest.raises(LocalError, match="server 2"):
            qunfs.start_cluster(made, types=[declared])
        assert (pay(), pids(made)) == (2, before)
        for server in (2, 3):
            restart(made, server)
        qunfs.start_cluster(made, types=[declared])
        assert pay() == 3
    finally:
        qunfs.stop_cluster(made)
