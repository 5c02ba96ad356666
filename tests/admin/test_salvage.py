"""``qunfs dump --salvage`` on data directories that are written here, without running servers."""

import io
import json
import os
import shutil
import signal
import struct
import subprocess
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

import msgpack
import pytest
import trio

from qunfs import cluster
from qunfs.admin import salvage as reading
from qunfs.cluster import Cluster, Genesis
from qunfs.maintenance.dump import salvage as versions
from qunfs.maintenance.resize.objects import WITNESS
from qunfs.objects import REGISTRY
from qunfs.objects.fsck_methods import ASIDE
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.objects.state import pack_entry, unpack_attributes, unpack_entry
from qunfs.protocol.model.history import Candidate
from qunfs.protocol.model.methods import FINAL_KEY, TYPE_KEY
from qunfs.protocol.replica import duplicate_requests
from qunfs.server.store import ReplicaStore, open_store, set_aside
from tests.support.commands import here
from tests.support.damage import CheckedNamespace, bench_on
from tests.support.dumps import Rows, dump, grow, load, new_core
from tests.support.files_as_found import files_in
from tests.support.local_qu import START_NS, LocalQu
from tests.support.records import history_of, method_at

pytestmark = pytest.mark.full
GENESIS = genesis_rows(0, 0, 0o777, START_NS)
WITH_VOLUME = Path(__file__).parents[1] / "maintenance/dump/dump-protocol-14.jsonl"
"""A dump with a volume and ACLs."""


class Ruin:
    """A stopped cluster, on whose disks tests write a tree full of edge cases."""

    def __init__(self, made: Cluster, rows: Rows, lines: list[bytes]) -> None:
        self.cluster = made
        self.rows = rows
        self.lines = lines
        self.file = made.directory.with_name("dump")
        self.output = ""

    def data(self, server: int) -> Path:
        return self.cluster.data_directory(server)

    def open(self, server: int) -> ReplicaStore:
        return open_store(self.data(server), GENESIS, "async")

    def write(self, servers: Iterable[int], without: Iterable[int] = (), start: int = 1, rebuilt_to: int = -1) -> None:
        """Write the disks of killed servers, which know all others to be at their start number ``start``."""
        for server in servers:
            store = self.open(server)
            store.set_note(b"starts", msgpack.packb((server, True, [start << 32])))
            store.set_note(b"beginning", msgpack.packb((0, start << 32, rebuilt_to, [], 0)))
            for other in range(6):
                store.set_note(b"life %d" % other, struct.pack(">QQ", 0, start << 32))
            store.commit()
            for obj in self.rows.keys() - without:
                update(store, obj, method_at(1, obj), self.rows[obj])
            store.close(clean=False)

    def change(self, servers: Iterable[int], obj: int, changes: dict, client: int = 1) -> None:
        for server in servers:
            store = self.open(server)
            update(store, obj, method_at(2, obj, on=method_at(1, obj), client=client), changes)
            store.close()

    def named(self, name: bytes) -> int:
        return unpack_entry(self.rows[ROOT][b"e" + name]).obj

    def salvage(self, *options: object, code: int = 0) -> list[bytes]:
        """Return the lines of the tree, after checking that the dump loads and that no input has changed."""
        before = files_in(self.cluster.directory)
        ended, self.output = here("dump", self.cluster.directory, self.file, "--salvage", "--yes", *options)
        assert ended == code, self.output
        assert files_in(self.cluster.directory) == before
        if code not in (0, 4):
            assert not self.file.exists()
            return []
        trio.run(load, new_core(), self.file.read_bytes())
        return self.file.read_bytes().splitlines()[1:-1]


def update(store: ReplicaStore, obj: int, record: Candidate, changes: dict) -> None:
    head = store.history(obj).head
    store.add_version(obj, record.lt, head.src, changes, b"")
    store.set_history(obj, history_of(head, record))
    store.commit()


def copied(source: Path, target: Path) -> Path:
    subprocess.run(["cp", "-a", source, target], check=True)  # Unlike shutil, this keeps the database sparse.
    return target


def names_in(lines: list[bytes]) -> set[str]:
    return {line["name"] for line in map(json.loads, lines) if isinstance(line.get("name"), str)}


async def tree_made_by(make: Callable[[CheckedNamespace], Awaitable[object]]) -> tuple[Rows, list[bytes]]:
    """Return a tree's rows, and the lines of its usual dump."""
    bench = bench_on(LocalQu(REGISTRY, GENESIS))
    await make(bench)
    rows = {obj: {key[1:]: value for key, value in stored.scan(b"")} for obj, stored in bench.core.state.rows.items()}
    return {obj: some for obj, some in rows.items() if some}, (await dump(bench))[0].splitlines()[1:-1]


@pytest.fixture(scope="module")
def tree() -> tuple[Rows, list[bytes]]:
    return trio.run(tree_made_by, lambda bench: grow(bench, names=4))


@pytest.fixture
def ruin(tmp_path: Path, tree: tuple[Rows, list[bytes]]) -> Ruin:
    made = cluster.create(tmp_path / "c", clients=1, genesis=Genesis(0, 0, 0o777, START_NS))
    for folder in ("servers", "clients"):
        shutil.rmtree(made.directory / folder)  # Salvage needs no keys.
    return Ruin(made, *tree)


def test_own_objects_and_loss_notes_are_salvaged_despite_a_liar(ruin: Ruin) -> None:
    own = id_of("shelf", "x")
    file = ruin.named(b"linked")
    attributes = unpack_attributes(ruin.rows[file][b"a"])
    attributes.rdev = (7 << 8 | 28, 100)
    ruin.rows = ruin.rows | {own: {TYPE_KEY: OWN_TYPE.encode(), b"Sa": b"1"}}
    ruin.write((0, 1, 4, 5))
    ruin.change((0, 1, 4, 5), file, {b"a": attributes.pack()})
    ruin.change([5], own, {b"Sa": b"forged"})
    lines = [json.loads(line) for line in ruin.salvage()]
    assert lines[0] == {"object": f"{own:016x}", "rows": [["Sa", "1"]], "last": True}
    assert [line["loss"] for line in lines if "loss" in line] == [28]


def test_four_disks_give_the_same_dump_as_a_quorum(ruin: Ruin) -> None:
    ruin.write((0, 1, 4))
    ruin.write([5], without=list(ruin.rows)[::2])
    assert ruin.salvage() == ruin.lines


def test_volumes_and_acls_are_kept(ruin: Ruin) -> None:
    ruin.rows, _ = trio.run(tree_made_by, lambda bench: load(bench.core, WITH_VOLUME.read_bytes()))
    ruin.write(range(4))
    assert ruin.salvage() == WITH_VOLUME.read_bytes().splitlines()[1:-1]


def test_a_cluster_without_files_gives_its_root(ruin: Ruin) -> None:
    ruin.write(range(4), without=ruin.rows)
    assert [json.loads(line)["mode"] for line in ruin.salvage()] == ["0777"]


def test_a_liar_changes_nothing(ruin: Ruin) -> None:
    ruin.write((0, 1, 3))
    ruin.write([2], without=ruin.rows)
    ruin.change([0], ROOT, {b"eplain": None, b"a": b"nonsense"})
    store = ruin.open(0)
    update(store, 1 << 61, method_at(5, 1 << 61), ruin.rows[ruin.named(b"linked")])
    store.reap(ruin.named(b"linked"))
    store.close()
    for owner in (4, 5):
        store = open_store(copied(ruin.data(0), ruin.data(0).with_name(f"data.old{owner}")), GENESIS, "async")
        store.set_note(b"starts", msgpack.packb((owner, True, [1])))
        store.close()
    assert ruin.salvage() == ruin.lines


def test_random_damage_to_one_database_changes_nothing(ruin: Ruin) -> None:
    ruin.write(range(5))
    ruin.open(0).close()
    database = ruin.data(0) / "data.mdb"
    with database.open("r+b") as file:
        used = file.read(1 << 20).rstrip(b"\0")
        for seed in range(4):
            chance = Random(seed)
            damaged = bytearray(used)
            for page in chance.sample(range(2, len(used) // 4096), 3 + 4 * seed):
                at = page * 4096 + chance.choice((10, 16, 4000))
                damaged[at : at + 32] = chance.randbytes(32)
            os.pwrite(file.fileno(), damaged, 0)
            assert ruin.salvage() == ruin.lines


def test_a_destroyed_page_does_not_cost_the_whole_disk(ruin: Ruin) -> None:
    ruin.write(range(4))
    store = ruin.open(0)
    for number in range(100):
        store.set_note(b"padding %02d" % number, bytes(1000))
    store.close()
    with (ruin.data(0) / "data.mdb").open("r+b") as file:
        file.seek(file.read(1 << 22).rindex(b"padding 50" + bytes(1000)) // 4096 * 4096)
        file.write(bytes(4096))
    assert ruin.salvage() == ruin.lines


@pytest.mark.parametrize("fate", ["crash", "spin", "flood"])
def test_a_disk_that_cannot_be_read_to_its_end_stops_nothing(
    ruin: Ruin, monkeypatch: pytest.MonkeyPatch, fate: str
) -> None:
    def pieces_of(store, on_damage):
        if reading.origin_of(store, 6).owner != 1:
            yield from real(store, on_damage)
            return
        if fate == "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        if fate == "spin":
            signal.setitimer(signal.ITIMER_PROF, signal.getitimer(signal.ITIMER_PROF)[0] / 1000)
        while True:
            if fate == "flood":
                yield 5000, b"digest", [(b"key", bytes(1 << 20))], None

    real = reading.pieces_of
    monkeypatch.setattr(reading, "pieces_of", pieces_of)
    monkeypatch.setattr(reading, "_EXPANSION_MAX", 1)
    ruin.write(range(4))
    assert ruin.salvage() == ruin.lines


@pytest.mark.parametrize("count", [1, 2, 3])
def test_fewer_disks_give_what_they_have_and_exit_with_4(ruin: Ruin, count: int) -> None:
    ruin.write(range(count))
    assert ruin.salvage(code=4) == ruin.lines
    assert ("not confirmed" in ruin.output) == (count == 1)


def test_disks_of_different_moments_keep_a_directory_on_which_no_two_agree(ruin: Ruin) -> None:
    ruin.write(range(6))
    busy = ruin.named(b"d0")
    for server in range(6):
        with closing(ruin.open(server)) as store:
            for time in range(2, 2 * server + 4):
                update(store, busy, method_at(time, busy, on=store.history(busy).head), {})
    assert names_in(ruin.salvage(code=4)) == names_in(ruin.lines)


def test_a_missing_directory_is_reported_and_its_files_are_kept(ruin: Ruin) -> None:
    ruin.write([0], without=[ruin.named(b"d0")])
    names = names_in(ruin.salvage(code=4))
    assert "missing: /d0" in ruin.output
    assert names >= names_in(ruin.lines) - {"d0", "d1"} | {ASIDE.decode()}


def test_nonsense_on_the_only_disk_still_gives_a_valid_tree(ruin: Ruin) -> None:
    ruin.write([0])
    ruin.change([0], ROOT, {b"a": b"short"})
    ruin.change([0], ruin.named(b"d0"), {b"d": None})
    ruin.change([0], ruin.named(b"many names"), {b"elinked": b"short"})
    ruin.change([0], ruin.named(b"linked"), {b"einside": pack_entry(ruin.named(b"plain"), 2, 3)})
    assert "again" in names_in(ruin.salvage(code=4))


def test_rival_updates_are_both_applied(ruin: Ruin) -> None:
    ruin.write(range(4))
    for servers, client, name in (((0, 1), 1, b"eone"), ((2, 3), 2, b"eother")):
        ruin.change(servers, ROOT, {name: pack_entry(ruin.named(b"linked"), 1, 99)}, client)
    assert names_in(ruin.salvage(code=4)) == names_in(ruin.lines) | {"one", "other"}


def test_a_file_that_is_still_named_survives_half_a_removal(ruin: Ruin) -> None:
    ruin.write(range(4))
    linked = ruin.named(b"linked")
    ruin.change((0, 1), linked, dict.fromkeys(ruin.rows[linked]) | {FINAL_KEY: bytes(8)})
    assert ruin.salvage() == ruin.lines


@pytest.mark.parametrize("name", ["data.old1", "data.before-3", "data/old1", "data/old.part"])
def test_swapped_disks_that_were_set_aside_count(ruin: Ruin, name: str) -> None:
    ruin.write(range(4))
    moved = [set_aside(ruin.data(server)) for server in (2, 3)]
    moved = [old.rename(ruin.file.with_name(f"disk{number}")) for number, old in enumerate(moved)]
    ruin.write((2, 3), without=ruin.rows, rebuilt_to=0)
    ruin.salvage(code=4)
    for server, disk in zip((3, 2), moved, strict=True):
        disk.rename(ruin.cluster.server_directory(server) / name)
    assert ruin.salvage() == ruin.lines


def test_an_older_copy_is_not_current(ruin: Ruin) -> None:
    ruin.write((0, 1), start=1)
    ruin.write([2], start=2)
    ruin.write([3], start=1)
    assert ruin.salvage() == ruin.lines  # One server alone cannot declare the others outdated.
    shutil.rmtree(ruin.data(3))
    ruin.write([3], start=2)
    assert ruin.salvage(code=4) == ruin.lines


@pytest.mark.parametrize("damage", ["journal", "unclean"])
def test_two_disks_that_may_lack_their_last_updates_are_reported(ruin: Ruin, damage: str) -> None:
    ruin.write(range(4))
    for server in (0, 1):
        (ruin.data(server) / damage).write_text("async another-boot\n")
    assert ruin.salvage(code=4) == ruin.lines


def test_copies_from_other_machines_count_once_each(ruin: Ruin) -> None:
    ruin.write(range(4))
    folder = ruin.cluster.server_directory(2).rename(ruin.file.with_name("a"))
    data = ruin.file.with_name("b")
    ruin.data(3).rename(data)
    ruin.salvage("--data", ruin.file.with_name("typo"), code=1)
    ruin.salvage("--data", folder, "--data", copied(folder, ruin.file.with_name("again")), code=4)
    assert ruin.salvage("--data", folder, "--data", data) == ruin.lines


def test_another_clusters_data_is_not_used(ruin: Ruin) -> None:
    store = open_store(ruin.data(3), genesis_rows(0, 0, 0o777, 1), "async")
    update(store, 5000, method_at(1, 5000), {b"a": b"b"})
    store.close()
    ruin.salvage(code=1)
    ruin.write(range(3))
    assert ruin.salvage(code=4) == ruin.lines


def write_set(ruin: Ruin, number: int, servers: Iterable[int], is_dated: bool = True, present: int = 3) -> list[Path]:
    """Write disks of a set of servers.  Those of earlier sets have later versions, in which the root is empty."""
    ruin.cluster = replace(ruin.cluster, server_set=number)
    ruin.write(servers, without=ruin.rows)
    rows = dict(ruin.rows)
    if number < present:
        rows[ROOT] = {key: value for key, value in rows[ROOT].items() if not key.startswith(b"e")}
    if number > 1 and is_dated:
        rows[WITNESS] = {duplicate_requests.ENTRIES: duplicate_requests._entry(1, number, False, b"")}
    for server in servers:
        store = ruin.open(server)
        for obj, some in rows.items():
            update(store, obj, method_at(9 - number, obj), some)
        store.close()
    return [ruin.data(server) for server in servers]


def salvage_of_set(ruin: Ruin, copies: list[Path]) -> tuple[list[bytes], list[Path], bool]:
    """Return the lines of the tree, the unused directories, and whether the dump claims to lack nothing."""
    stats, report = reading.salvage(ruin.cluster, copies, file := io.BytesIO(), lambda _: None)
    unused = [Path(line.partition(" is not used: ")[0]) for line in report if " is not used: " in line]
    return file.getvalue().splitlines()[1:-1], unused, stats.is_consistent


def test_disks_from_before_a_resize_are_left_out(ruin: Ruin) -> None:
    retired = write_set(ruin, 1, (4, 5)) + write_set(ruin, 2, (3, 4, 5))
    write_set(ruin, 3, range(3))
    (late,) = write_set(ruin, 3, [3], is_dated=False)  # This server was down during the resize.
    assert salvage_of_set(ruin, [*retired, late.rename(ruin.file)]) == (ruin.lines, retired, True)


def test_one_disk_cannot_claim_a_later_resize(ruin: Ruin) -> None:
    forged = write_set(ruin, 4, [5])
    write_set(ruin, 3, range(4))
    assert salvage_of_set(ruin, forged) == (ruin.lines, forged, False)


@pytest.mark.parametrize(("present", "in_folders"), [(3, 4), (3, 1), (1, 4)])
def test_disks_of_a_cancelled_resize_are_left_out(ruin: Ruin, present: int, in_folders: int) -> None:
    cancelled = write_set(ruin, 4, (4, 5))
    current = write_set(ruin, present, range(4), present=present)
    copies = [data.rename(ruin.file.with_name(data.parent.name)) for data in current[in_folders:]]
    assert salvage_of_set(ruin, cancelled + copies) == (ruin.lines, cancelled, False)


def test_a_choice_by_date_alone_is_in_doubt(ruin: Ruin) -> None:
    cancelled = write_set(ruin, 4, range(4))
    copies = [data.rename(ruin.file.with_name(data.parent.name)) for data in write_set(ruin, 3, range(2))]
    assert not salvage_of_set(ruin, cancelled + copies)[2]


@pytest.mark.parametrize("count", [1, 4])
def test_disks_without_the_date_of_their_resize_are_used(ruin: Ruin, count: int) -> None:
    write_set(ruin, 3, range(count), is_dated=False)
    assert salvage_of_set(ruin, []) == (ruin.lines, [], False)


def test_sealed_disks_do_not_outvote_the_only_current_one(ruin: Ruin) -> None:
    retired = write_set(ruin, 2, (4, 5))
    for data in retired:
        data.with_name("sealed-for-3").touch()
    write_set(ruin, 3, [0])[0].with_name("sealed-for-4").touch()  # This resize has not ended.
    assert salvage_of_set(ruin, retired) == (ruin.lines, retired, False)


def test_sigterm_leaves_no_file(ruin: Ruin, monkeypatch: pytest.MonkeyPatch) -> None:
    ruin.write([0])
    monkeypatch.setattr(reading, "dated", lambda *_: signal.raise_signal(signal.SIGTERM))
    ruin.salvage(code=130)
    assert list(ruin.file.parent.iterdir()) == [ruin.cluster.directory]


def test_a_full_temporary_directory_is_named(ruin: Ruin, monkeypatch: pytest.MonkeyPatch) -> None:
    ruin.write([0])
    monkeypatch.setattr(versions, "_SCHEMA", versions._SCHEMA + "PRAGMA max_page_count = 1;")
    ruin.salvage(code=1)
    assert "TMPDIR" in ruin.output


def test_a_running_server_is_refused(ruin: Ruin) -> None:
    ruin.write(range(5))
    store = ruin.open(4)
    ruin.salvage(code=1)
    store.close()


@pytest.mark.parametrize("options", [("--data", "x"), ("--salvage", "--snapshot", "latest")])
def test_options_that_do_not_fit_are_refused(ruin: Ruin, options: tuple[str, ...]) -> None:
    assert here("dump", ruin.cluster.directory, ruin.file, *options)[0] == 2
