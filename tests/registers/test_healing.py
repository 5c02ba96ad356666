"""Real servers get over damaged registers, by themselves or by the advice of ``status``."""

import shlex

import pytest

from qunfs import cluster
from qunfs.host import processes
from tests.support.clusters import running, up
from tests.support.commands import ASYNC, run_here, told
from tests.support.one_register import read
from tests.support.programs import eventually, qunfs

pytestmark = pytest.mark.full


def damage(made, server):
    processes.stop(made, [server])
    made.registers_directory(server).mkdir(exist_ok=True)  # A write may have passed this server over.
    (made.registers_directory(server) / "data.mdb").write_bytes(b"garbage" * 5000)


def test_a_value_survives_damage_at_each_server_in_turn(tmp_path):
    with running(tmp_path / "c", b=0, t=1) as made:
        read(made, b"kept")
        for server in range(made.n):
            damage(made, server)
            run_here("rebuild", made.directory, "--server", server, *ASYNC)
            assert (made.registers_directory(server) / "old1/data.mdb").exists()
        assert read(made) == b"kept"


def test_the_advice_for_the_only_copy_works(tmp_path):
    def remedies():
        return [one["remedy"] for one in told("status", c)["problem_details"] if one["code"] == "REGISTERS_MISSING"]

    cluster.create(c := tmp_path / "c", b=0)
    with up(c, *ASYNC) as made:
        read(made, b"lost")
        damage(made, 0)
        processes.start_and_wait(made, [0], ASYNC)
        (remedy,) = eventually(remedies)
        for command in remedy.partition(": ")[2].split(" && "):
            assert qunfs(*shlex.split(command)[1:]).returncode == 0
        eventually(lambda: not remedies())
        assert read(made, b"new") == b"new"
