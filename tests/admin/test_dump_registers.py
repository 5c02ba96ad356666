"""Dumps carry the registers of applications, from running servers and from their disks."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from qunfs.admin.salvaged_registers import _one_per_server
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster, load
from qunfs.host import processes
from qunfs.maintenance.dump.loading import Load
from qunfs.maintenance.dump.version_choice import Disk
from qunfs.protocol.model.errors import LocalError
from qunfs.registers.variants import Variant, a_masking, self_timed_dissemination, u_dissemination, u_masking
from tests.support.clusters import running
from tests.support.upkeep_cluster import said_here

STORED = Path(__file__).parents[1] / "maintenance/dump/dump-protocol-18.jsonl"
VALUES: dict[tuple[Variant | None, bytes], bytes] = {
    (None, b"greeting"): b"hello",
    (None, b"\xff"): bytes(range(256)) * 256,
    (None, b"empty"): b"",
    (None, b"contents/index"): b"not qunfs's own",
    (a_masking(0), b"greeting"): b"unsigned",
    (self_timed_dissemination(0, 0, 5.0), b"greeting"): b"timed",
    **{(None, b"%d" % number): b"%d" % number for number in range(70)},
}
OF_SIX = {(u_masking(1), b"masked"): b"five servers", (u_dissemination(0), b"9"): b"from before a resize"}


def write(cluster: Cluster, values: dict) -> None:
    async def run() -> None:
        for variant in {variant for variant, _ in values}:
            async with open_registers(cluster, variant) as registers:
                for name in [name for one, name in values if one == variant]:
                    await registers.write(name, values[variant, name])

    trio.run(run)


def read(cluster: Cluster, keys: dict) -> dict:
    async def run() -> dict:
        found = {}
        for variant in {variant for variant, _ in keys}:
            async with open_registers(cluster, variant) as registers:
                found |= {(one, name): await registers.read(name) for one, name in keys if one == variant}
        return found

    return trio.run(run)


def register_lines(file: Path) -> list[dict]:
    return [line for line in map(json.loads, file.read_bytes().splitlines()) if "register" in line]


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A stopped cluster of six servers, with a dump beside its directory."""
    with running(tmp_path_factory.mktemp("old") / "c", b=1) as made:
        write(made, VALUES | OF_SIX | {(None, b"upkeep/gc"): b"of this cluster"})
        said_here("dump", made.directory, made.directory.with_name("dump"))
        processes.stop(made, range(made.n))
        yield made


@pytest.mark.full
def test_a_smaller_cluster_gets_all_that_fit_and_keeps_its_own_values(old: Cluster, tmp_path: Path) -> None:
    dump = old.directory.with_name("dump")
    assert len(register_lines(dump)) == len(VALUES | OF_SIX)
    newer = {(None, b"7"): b"newer"}
    with running(tmp_path / "d", b=0) as new:
        write(new, newer)
        said_here("load", dump, new.directory, code=4)
        assert read(new, VALUES) == VALUES | newer


@pytest.mark.full
def test_salvage_finds_the_same_registers_without_one_disk(old: Cluster, tmp_path: Path) -> None:
    shutil.rmtree(old.data_directory(1))
    (old.registers_directory(5)).mkdir(exist_ok=True)
    (old.registers_directory(5) / "data.mdb").write_bytes(b"garbage" * 5000)
    said_here("dump", old.directory, tmp_path / "salvaged", "--salvage")
    assert register_lines(tmp_path / "salvaged") == register_lines(old.directory.with_name("dump"))


@pytest.mark.full
def test_a_stored_dump_of_protocol_18_loads(tmp_path: Path) -> None:
    """It has a register, an object of an own type, and a file with replicated contents that has lost bytes."""
    with running(tmp_path / "d", b=0) as new:
        said_here("load", STORED, new.directory)
        assert not load(new.directory).loads_objects
        assert read(new, {(u_dissemination(0), b"greeting"): b""}) == {(u_dissemination(0), b"greeting"): b"hello"}
        said_here("dump", new.directory, tmp_path / "again", code=4)  # This cluster has no block servers.
    assert (tmp_path / "again").read_bytes().splitlines()[1:-1] == STORED.read_bytes().splitlines()[1:-1]


@pytest.mark.full
def test_a_load_that_cannot_be_rerun_has_withdrawn_its_permission(tmp_path: Path, monkeypatch) -> None:
    async def killed_at_the_end(*arguments, run=Load.run):
        await run(*arguments)
        raise LocalError("killed")

    monkeypatch.setattr(Load, "run", killed_at_the_end)
    with running(tmp_path / "d", b=0) as new:
        said_here("load", STORED, new.directory, code=1)
        assert not load(new.directory).loads_objects


def test_the_disks_of_one_server_or_place_do_not_confirm_each_other() -> None:
    held = [(b"forged", Disk(0, 0)), (b"forged", Disk(1, 0)), (b"forged", Disk(0, 2)), (b"a", Disk(3, 3))]
    assert _one_per_server(held).count(b"a") == 1
    assert _one_per_server(held[:2]) == _one_per_server(held[::2]) == [b"forged"]
