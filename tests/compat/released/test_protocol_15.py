"""The proofs, block owners and job progress that d9d83a0e has stored.  See ``make_clusters.py``."""

import json
import shutil
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.client.driver.registers import open_registers
from qunfs.maintenance.upkeep import job_progress
from tests.compat.released.opening import move_ports, unpack, upgrade
from tests.support.clusters import started
from tests.support.commands import told
from tests.support.programs import eventually

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("patient_clients")]


@contextmanager
def opened(top, kind):
    """Run the cluster without upkeep, whose jobs would write these records anew."""
    unpack("d9d83a0e", top, kind)
    move_ports(top / kind / "cluster", kind)
    upgrade(top / kind / "cluster")
    made = cluster.load(top / kind / "cluster")
    with started(made, range(made.n)):
        yield made, json.loads((top / kind / "seen.json").read_text())


def test_a_proof_holds_on_its_machine_and_is_an_accusation_elsewhere(tmp_path):
    def problems():
        return {(one["code"], one["server"]) for one in told("status", made.directory)["problem_details"]}

    with opened(tmp_path, "local") as (made, seen):
        (proof,) = made.run_directory.glob("proof-*.json")
        shutil.move(proof, tmp_path)  # Or status would publish it again.
        eventually(problems, {("SERVER_ACCUSED", seen["liar"])}.issubset)
        shutil.move(tmp_path / proof.name, proof)
        eventually(problems, {("SERVER_LIES", seen["liar"])}.issubset)


def test_a_volume_stays_charged_and_a_scrub_keeps_its_position(tmp_path, monkeypatch):
    async def read_progress():
        async with open_registers(made) as registers:
            await (position := job_progress.ScrubPosition(registers)).load()
            assert (position.prefix.hex(), position.unread) == ("80ff0001", {2})
            assert await job_progress.undecryptable(registers) == ("0a1b2c3d",)
            running = await job_progress.running(registers, "scrub")
            assert (running.step, running.done, running.total) == ("blocks read", 3, 8)

    monkeypatch.setattr(job_progress, "time", SimpleNamespace(time=lambda: 0))  # These records expire.
    with opened(tmp_path, "replicated") as (made, seen):
        trio.run(read_progress)
        charged = {one["client"]: one["bytes"] for one in told("status", made.directory)["contents"]["clients"]}
        assert charged["ann"] == seen["clients"]["ann"] > 0
