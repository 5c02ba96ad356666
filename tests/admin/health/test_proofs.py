"""Proofs against servers are remembered until the server is rebuilt, and reach other machines."""

import os
import shutil
from contextlib import closing
from dataclasses import replace

import pytest
import trio
import trio.testing

from qunfs import cluster
from qunfs.admin.health import direct_queries, proofs
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.replicas import ClusterStatus, suspects
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import resizing
from qunfs.host import mounts, processes
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.messages import IncarnationsReply
from qunfs.protocol.model.quorum import threshold
from qunfs.server.store import open_store
from tests.support.clusters import ASYNC, mounted, running
from tests.support.commands import here, told
from tests.support.flipped_bits import falsify
from tests.support.programs import eventually, needs_fuse

PROOF = {"server": 2, "proof": True, "evidence": "wrong-answer", "count": 1, "first": 1.5, "last": 2.5}
PROOF |= {"text": "t", "told_by": "/m"}
STORED = (
    '{"server": 2, "incarnation": 0, "count": 1, "first": 1, "last": 2, "identity": "%s/2/", '
    '"evidence": "wrong-answer", "text": "t", "told_by": "/m"}'
)
FIRST = [0] * 6
REBUILT = [0, 0, 10_000_000, 0, 0, 0]


@pytest.fixture
def made(tmp_path):
    made = cluster.create(tmp_path / "c")
    assert proofs.remember(made, FIRST, [PROOF, PROOF | {"server": 3, "proof": False}])
    return made


def accused(made, incarnations=FIRST):
    return [one["server"] for one in proofs.load(made, incarnations)]


def test_a_proof_is_stored_once_in_a_fixed_format(made):
    assert not proofs.remember(made, FIRST, [PROOF | {"count": 2}])
    assert (made.run_directory / "proof-2.json").read_text() == STORED % made.identity.hex()


def test_a_rebuild_ends_a_proof_for_good(made):
    assert (accused(made), accused(made, REBUILT), accused(made)) == ([2], [], [])
    assert proofs.remember(made, REBUILT, [PROOF])
    assert accused(made, REBUILT) == accused(made) == [2], "it stays while no replica answers"


def test_a_replacement_ends_a_proof_and_new_keys_do_not(made):
    def changed(**fields):
        return replace(made, servers=tuple(replace(one, **fields) for one in made.servers))

    assert (accused(changed(replacement=b"new")), accused(changed(mac_public=b"new"))) == ([], [2])


def test_a_proof_stays_with_its_server_in_a_resize(made):
    assert list(map(accused, resizing.begin(made.directory, threshold(1), None).sets())) == [[2], []]
    assert accused(resizing.end(made.directory, switch=False)) == [2]


@pytest.mark.parametrize("text", ["", "[]", '{"server": 2}', STORED.replace("0", "1e999")])
def test_a_damaged_file_is_replaced(made, text):
    (made.run_directory / "proof-2.json").write_text(text)
    assert accused(made) == []
    assert proofs.remember(made, FIRST, [PROOF])


def test_it_takes_more_than_b_replicas_to_report_a_rebuild(made):
    incarnations = {"lives": [(number, 1) for number in REBUILT]}
    assert [ClusterStatus(made, [incarnations] * count).incarnations() for count in (1, 2)] == [FIRST, REBUILT]


def test_replicas_do_not_accuse_a_rebuilt_server_of_earlier_lies(made):
    def found(last_s):
        answer = {"lives": [(number, 1) for number in REBUILT], "suspects": [(2, "wrong-data", 1, 1, last_s * 10**9)]}
        return len(suspects(ClusterStatus(made, [answer] * 2), []))

    assert (found(9), found(11)) == (0, 1)


@pytest.mark.parametrize(
    ("said", "stored", "reported"),
    [
        ({"empty_in_incarnation": 0}, [2], 1),
        ({"empty_in_incarnation": REBUILT[2], "stage": "learning"}, [], 0),
        ({}, [], 0),
        ({"empty_in_incarnation": 0, "stage": "asking"}, [2], 0),
        (None, [2], 0),
    ],
    ids=["repaired", "rebuilt", "protocol 16", "starting", "silent"],
)
def test_only_an_empty_start_ends_evidence(made, said, stored, reported):
    answer = {"lives": [(number, 1) for number in REBUILT], "suspects": [(2, "wrong-data", 1, 1, 9 * 10**9)]}
    status = ClusterStatus(made, [answer, answer, said])
    assert (accused(made, proofs.last_empty_of(status)), len(suspects(status, []))) == (stored, reported)


def test_a_server_cannot_claim_a_rebuild_that_its_peers_do_not_know_of(made):
    status = ClusterStatus(made, [{}, {}, {"empty_in_incarnation": REBUILT[2]}])
    assert accused(made, proofs.last_empty_of(status)) == [2]


@pytest.mark.parametrize(("empty_in", "left"), [(0, [2]), (REBUILT[2], [])])
def test_a_client_keeps_its_evidence_until_a_rebuild(tmp_path, empty_in, left):
    made = cluster.create(tmp_path / "c")
    core = QuClient(made, None, REGISTRY)

    async def server_status(_server):
        return {"empty_in_incarnation": empty_in}

    async def main():
        core.contradicted(2)
        core._client.wall_ns += 1
        for server in (0, 1):
            core._client.receive(server, IncarnationsReply(tuple(REBUILT)).pack(), 0.0)
        assert proofs.note(core, "/m", core.findings())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(core._watch_servers)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    core.server_status = server_status
    with closing(core):
        trio.run(main)
    assert [one.server for one in core.findings()] == accused(made, [0, 0, empty_in, 0, 0, 0]) == left


def problems_in(directory, *options):
    report = told("status", directory, *options)
    found = [(one["code"], one["server"]) for one in report["problem_details"] if one["severity"] != "notice"]
    return found, report["faults_left"]


@pytest.mark.full
@needs_fuse
def test_a_flipped_bit_is_known_everywhere_until_the_rebuild(tmp_path, monkeypatch):
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 60.0)
    with running(tmp_path / "c", clients=2) as made:
        c = made.directory
        other = tmp_path / "other"
        admin = tmp_path / "admin"
        for machine in (other, admin):
            shutil.copytree(c / "clients", machine / "clients")
            shutil.copy(c / "cluster.toml", machine)
        with mounted(c, tmp_path / "m") as m:
            os.symlink("MARKER-0", m / "link")
            server = (m / "link").lstat().st_ino % 6
        processes.stop(made, [server])
        falsify(made.data_directory(server), b"MARKER-0", b"MARKER-1")
        processes.start_and_wait(made, [server], ASYNC)
        eventually(lambda: problems_in(c), ([], 1).__eq__)
        lies = ([("SERVER_LIES", server)], 0)
        is_accused = ([("SERVER_ACCUSED", server)], 1)

        with mounted(other, m, "--client", "client-2"):
            assert os.readlink(m / "link") == "MARKER-0"
        assert (problems_in(other), problems_in(c)) == (lies, is_accused)

        async def erase():
            async with open_registers(made, client="client-1") as registers:
                await registers.write("mounts/client-2/proofs", b"")

        with pytest.raises(OperationRefused):
            trio.run(erase)
        assert [one["path"] for one in told("fsck", admin)["faults"] if one["path"]] == ["/link"]
        assert problems_in(admin) == lies

        processes.stop(made, [server])
        rows = genesis_rows(made.genesis.uid, made.genesis.gid, made.genesis.mode, made.genesis.time_ns)
        with closing(open_store(made.data_directory(server), rows)) as store:
            store._damage(ROOT)
        processes.start_and_wait(made, [server], ASYNC)
        assert here("rebuild", c, "--server", server)[0] == 0
        assert collect_servers(made).status.incarnations()[server], "it has repaired the root directory"
        for machine, expected in ((other, lies), (admin, lies), (c, is_accused)):
            eventually(lambda machine=machine: problems_in(machine), expected.__eq__)

        with mounted(c, m):
            assert os.readlink(m / "link") == "MARKER-0"
            eventually(lambda: accused(made), [server].__eq__)
            assert here("rebuild", c, "--server", server, "--from-nothing")[0] == 0
            eventually(lambda: [one for one in mounts.records(made)[0].suspects if one["proof"]], [].__eq__)
        for machine in (c, other, admin):
            eventually(lambda machine=machine: problems_in(machine), ([], 1).__eq__)
