"""The commands meet forged heads and tables, and a lying server, on a running cluster."""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from zlib import crc32

import msgpack
import pytest
from typer.testing import CliRunner

from qunfs.cli.program import program
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import table
from qunfs.maintenance.snapshots.catalog import Catalog, choose
from qunfs.maintenance.snapshots.pin_check import PinCheck
from qunfs.maintenance.snapshots.restoring import Restore
from qunfs.maintenance.snapshots.table import ID_BYTES, SnapshotReader
from qunfs.maintenance.snapshots.tree_diff import SubtreeCopy, follow
from qunfs.net.blocks import placing
from qunfs.nfs.calls import query_call
from qunfs.objects import state
from qunfs.objects.codes import REPLICATED, ftype3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import temporary_replicas
from tests.support.intruder import Forger, Table, attributes, directory, some_id
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.full


FILE = some_id(1)
SUB = some_id(2, is_dir=True)
REG = ftype3.NF3REG
DIR = ftype3.NF3DIR
LNK = ftype3.NF3LNK
SOUND: Table = directory(ROOT, {b"f": FILE, b"sub": SUB}) | directory(SUB, {}) | {(FILE, b"a"): attributes(REG)}
STORED = attributes(REG, size=5, store=REPLICATED)

ODD: dict[str, Table] = {
    "type 0": {(FILE, b"a"): attributes(0)},
    "file is a directory": {(FILE, b"a"): attributes(DIR)},
    "directory is a file": {(SUB, b"a"): attributes(REG)},
    "root is a file": {(ROOT, b"a"): attributes(REG)},
    "short attributes": {(FILE, b"a"): b"x"},
    "short attributes of the root": {(ROOT, b"a"): b"x"},
    "extremes": {(FILE, b"a"): attributes(REG, mode=2**32 - 1, nlink=-1, uid=2**32 - 1, mtime=-(2**63))},
    "huge size": {(FILE, b"a"): attributes(REG, size=2**64 - 1, store=REPLICATED)},
    "huge holes": {(FILE, b"a"): attributes(REG, size=1, store=REPLICATED, holes=2**64 - 1)},
    "huge generation": {(FILE, b"a"): attributes(REG, generation=2**64 - 1)},
    "notes": {(FILE, b"a"): attributes(REG, rdev=(2**32 - 1, 2**32 - 1))},
    "no target": {(FILE, b"a"): attributes(LNK)},
    "odd target": {(FILE, b"a"): attributes(LNK), (FILE, b"l"): b"\0" * 9999},
    "short root": {(FILE, b"a"): STORED, (FILE, b"r"): b"\1"},
    "deep root": {(FILE, b"a"): STORED, (FILE, b"r"): b"\x7f" * 33},
    "odd xattrs": {(FILE, b"x"): b"", (FILE, b"x\0\xff"): b"v", (SUB, b"xuser.a"): bytes(100_000)},
    "circle": directory(SUB, {b"self": SUB, b"top": ROOT}, SUB),
    "odd names": directory(SUB, dict.fromkeys([b"", b".", b"..", b"a/b", b"\0", b"\x1b[2J", b"n" * 999], FILE)),
    "odd ids": directory(SUB, {b"a": 0, b"b": 2**64 - 1, b"c": 2, b"d": some_id(9)}),
    "odd header": {(SUB, b"d"): state.DirectoryHeader(2**64 - 1, 2**64 - 1, -1).pack()},
    "short entry": {(ROOT, b"ef"): b""},
    "odd entry": {(ROOT, b"ef"): state.pack_entry(FILE, 255, 2**64 - 1), (ROOT, b"k" + b"\xff" * 8): b"f"},
    "other type": {(FILE, b"\0t"): b"dir", (SUB, b"\0t"): b"", (SUB, b"m"): b""},
}


@pytest.fixture(scope="module")
def shared() -> Iterator[UpkeepCluster]:
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield UpkeepCluster(system.cluster)


def forger_of(user: User) -> Forger:
    return Forger(user.blocks, user.survey.seal)


def crash_of(house: UpkeepCluster, command: str, *more: object) -> str:
    """Run a command, and return the end of its traceback if it prints one."""
    line = [*command.split(), str(house.cluster.directory), *map(str, more)]
    output = CliRunner().invoke(program(line), line, catch_exceptions=False).output
    return f"{command}: {output[-700:]}" * ("Traceback" in output)


def side_by_side(cases: Sequence[Table]) -> Table:
    """Return one table that has each case in a directory of its own, named by its number."""
    whole = {}
    tops = {}
    for number, odd in enumerate(cases):
        ids = {obj: some_id(100 + 3 * number + at, obj != FILE) for at, obj in enumerate((FILE, SUB, ROOT))}
        for (obj, key), value in (SOUND | odd).items():
            moved = value.replace(FILE.to_bytes(8), ids[FILE].to_bytes(8))
            whole[ids[obj], key] = moved.replace(SUB.to_bytes(8), ids[SUB].to_bytes(8))
        tops[b"%d" % number] = ids[ROOT]
    return whole | directory(ROOT, tops)


def test_odd_rows_crash_no_command(shared: UpkeepCluster, tmp_path: Path) -> None:
    name = shared.do(lambda user: forger_of(user).forge(side_by_side(list(ODD.values()))))
    assert not crash_of(shared, "snapshot diff", name)
    assert not crash_of(shared, "dump", tmp_path / "dump", "--snapshot", name)


def test_odd_rows_are_restored_or_refused(shared: UpkeepCluster, caplog: pytest.LogCaptureFixture) -> None:
    async def restore_each(user: User) -> None:
        core = user.survey.core
        n = shared.cluster.n
        name = await forger_of(user).forge(side_by_side([{}, *ODD.values()]))
        catalog = Catalog(user.survey.holders, user.survey.seal)
        snapshot = choose(await catalog.snapshots(), name)
        frozen = catalog.open(snapshot)
        pinned = PinCheck(catalog, snapshot, 3600)
        for path in ([b"%d" % number] for number in range(1 + len(ODD))):
            with SubtreeCopy(frozen, n, print) as old, SubtreeCopy(core, n, print) as live:
                restore = Restore(user.survey, old, live, user.service, pinned, snapshot.listing.name, False, print)
                with contextlib.suppress(LocalError, OSError):
                    await restore.run(path, await follow(frozen, path), None)
        assert b"0" in await user.names()

    shared.do(restore_each)
    assert not [record for record in caplog.records if record.name == "qunfs.client"], "no connection was lost"


@pytest.mark.parametrize(("obj", "kind"), [(FILE, REG), (SUB, DIR)], ids=["file", "directory"])
def test_late_ctime_crashes_no_command(shared: UpkeepCluster, obj: int, kind: int) -> None:
    name = shared.do(lambda user: forger_of(user).forge(SOUND | {(obj, b"a"): attributes(kind, ctime=2**63)}))
    assert not crash_of(shared, "snapshot diff", name, "--against", name)


def test_odd_heads_and_nodes_crash_no_command(shared: UpkeepCluster) -> None:
    async def forge(user: User) -> list[bytes]:
        forger = forger_of(user)
        key = ROOT.to_bytes(ID_BYTES) + b"a"
        sound = forger.build(SOUND)
        below = forger.add(msgpack.packb([(key, attributes(DIR))]))
        for _ in range(table.DEPTH_MAX):
            below = forger.add(msgpack.packb([(key + bytes([number]), below) for number in range(200)]))
        nodes = [b"", b"\x91" * 9999, b"\xdd\xff\xff\xff\xff", b"\x81\x90\x90", b"\x91\x92\1\2", b"\xd6\xff\0\0\0\0"]
        tops = [(table.DEPTH_MAX, below), (0, bytes(32)), (3, sound[1]), *[(0, forger.add(node)) for node in nodes]]
        most = dict.fromkeys(("began_ns", "keep_s", "until_ns", "files", "size", "unprotected_files"), 2**63 - 1)
        heads = [forger.head(sound, **most, label="\x1b[2J\ud800" * 999), *map(forger.head, tops)]
        await forger.enter(
            [b"", b"[" * 99999, b"9" * 9999, b"\xff", forger.head((-1, below)), forger.head((99, below))]
        )
        return await forger.enter(heads)

    for name in shared.do(forge):
        assert not crash_of(shared, "snapshot diff", name.hex(), "--against", name.hex())
    assert "\x1b" not in shared.text("snapshot list")
    for command in ("snapshot list", "contents scrub", "status"):
        assert not crash_of(shared, command)
    assert not crash_of(shared, "status", "--verbose")
    assert not crash_of(shared, "snapshot list", "--json")


def test_snapshot_is_readable_beside_a_liar_if_copies_were_deleted_before_it(shared: UpkeepCluster) -> None:
    async def thin_out(user: User) -> tuple[bytes, int]:
        """Leave a block on the first and the last server that a reader asks."""
        name = (await user.write(b"thesis", b"the only thesis")).root[1:]
        first, *others, last = placing.preference(name, shared.cluster.n)
        (sealed,) = await user.blocks.get([name])
        for server in (first, last):
            await user.blocks.put_to(server, {name: sealed})
        for server in others:
            await forger_of(user).wipe(server, [name])
        return name, first

    name, liar = shared.do(thin_out)
    assert not crash_of(shared, "snapshot take")
    with shared.liar(liar, "none"):
        shared.do(lambda user: user.blocks.get([name]))


def test_names_that_cut_the_table_small_cost_no_more_than_their_number(
    shared: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    prefix = ROOT.to_bytes(ID_BYTES) + state.ENTRY_ROWS
    names = [name for number in range(20_000) if not crc32(prefix + (name := b"%d" % number)) % 64]
    below = table.TableView._below
    visits = 0

    def counting(*arguments: Any) -> Any:
        nonlocal visits
        visits += 1
        return below(*arguments)

    async def read(user: User) -> None:
        forger = forger_of(user)
        top = forger.build(directory(ROOT, dict.fromkeys(names, FILE)))
        await forger.enter([])
        call = query_call(SUPERUSER, "fsck.rows", ROOT, (b"", 1 << 19), large=True)
        await SnapshotReader(user.blocks, user.survey.seal, *top).query(call)

    monkeypatch.setattr(table.TableView, "_below", counting)
    shared.do(read)
    assert visits < 10 * len(names)
