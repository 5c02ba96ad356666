"""What replicas of earlier commits left on their disks goes on: see ``make_replicas.py``."""

import tarfile
from collections.abc import Callable
from pathlib import Path
from unittest.mock import MagicMock

import msgpack
import pytest

from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, Kind, parse_candidate_untrusted
from qunfs.protocol.model.messages import TOMBSTONE
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.disk_rows import DiskRows
from qunfs.server.store import open_store
from qunfs.upgrade.database import convert, open_unconverted
from qunfs.upgrade.objects import recovered_store
from tests.simulation import scripted
from tests.simulation.scripted import Scripted
from tests.support.files_as_found import files_in
from tests.support.kill_points import killed_at

BUSY, MISSING, ON_A_COPY, LEFT, RIGHT, PLAIN, BARRED, NEW = range(60, 68)
OBJECTS = (BUSY, MISSING, ON_A_COPY, LEFT, RIGHT, PLAIN, BARRED)
SERVERS = range(6)
Read = dict[int, list[tuple[Candidate, tuple[list[tuple[bytes, bytes]], bytes] | None]]]
"""Per object: the records of the history that the released program had, each with state and answer of its version."""


def unpacked(commit: str, directory: Path) -> Path:
    with tarfile.open(Path(__file__).with_name(f"replicas-{commit}.tar.xz")) as archive:
        archive.extractall(directory)  # noqa: S202 - our own
    return directory


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Of the first format, which is converted."""
    return unpacked("4934f9b", tmp_path_factory.mktemp("released"))


@pytest.fixture(
    params=[f"{commit}-{kind}" for commit in ("4934f9b", "5e42ce1", "7a868a8") for kind in ("closed", "killed")]
)
def unconverted(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    commit, _, kind = request.param.partition("-")
    return unpacked(commit, tmp_path / commit) / kind


@pytest.fixture
def replicas(unconverted: Path) -> Path:
    for server in SERVERS:
        converted(unconverted / str(server) / "data")
    return unconverted


def converted(directory: Path) -> Path:
    convert(directory, {}, False, lambda _: None)
    return directory


def copied(origin: Path, target: Path) -> Path:
    for path in origin.rglob("*"):
        if path.is_file():
            place = target / path.relative_to(origin)
            place.parent.mkdir(parents=True, exist_ok=True)
            place.write_bytes(path.read_bytes())
    return target


def read(replica: Path) -> Read:
    found = msgpack.unpackb((replica / "read").read_bytes(), strict_map_key=False)
    return {
        obj: [
            (parse_candidate_untrusted(wire)[0], version and ([tuple(row) for row in version[0]], version[1]))
            for wire, version in records
        ]
        for obj, records in found.items()
    }


def check(store: VersionStore, before: Read, at_rest: bool = False) -> None:
    """Base, newest version and newest barrier are there, and the versions have the content that they had."""
    for obj, records in before.items():
        history = store.history(obj)
        versions = [record for record, version in records if version is not None]
        barriers = [record for record, _ in records if record.kind is Kind.BARRIER]
        expected = {versions[0], versions[-1], *barriers[-1:]}
        assert set(history.records) == expected
        by_time = {record.lt: version for record, version in records if version is not None}
        for record in (history.base, history.head):
            state, answer = by_time[record.lt]
            assert list(store.open(obj, record.src).scan()) == state
            if record.starts_segment:
                is_dropped = at_rest and answer and not any(value.endswith(answer) for _, value in state)
                assert store.answer(obj, record.src) == (answer if record.objects else None) or (
                    is_dropped and store.answer(obj, record.src) == b""
                )


def test_the_fixture_has_what_there_can_be(released: Path) -> None:
    lengths = set()
    unfinished = 0
    renewed_bases = 0
    on_copies = 0
    unlinked = 0
    for replica in SERVERS:
        for records in read(released / "killed" / str(replica)).values():
            versions = [record for record, version in records if version is not None]
            lengths.add(len(records))
            unfinished += len(versions[-1].objects) > 1 and not versions[-1].starts_segment
            renewed_bases += not versions[0].starts_segment
            on_copies += versions[-1].kind is Kind.METHOD and not versions[0].starts_segment
            unlinked += versions[-1].src not in [record.lt for record in versions]
    assert max(lengths) > 40
    assert min(lengths) <= 2
    assert unfinished
    assert renewed_bases
    assert on_copies
    assert unlinked


@pytest.mark.full
def test_a_replica_has_what_it_had(replicas: Path) -> None:
    for server in SERVERS:
        for _ in range(2):
            store = open_store(replicas / str(server) / "data", {})
            check(store, read(replicas / str(server)))
            store.close(clean=False)


@pytest.mark.full
def test_replicas_go_on_where_they_were(replicas: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = iter([DiskRows(replicas / str(server) / "data", "async") for server in SERVERS])
    monkeypatch.setattr(scripted, "MemoryRows", lambda: next(rows))
    cluster = Scripted((*OBJECTS, NEW), liar=False)
    cluster.oracles = MagicMock()  # they have not seen how it began
    before = {obj: newest_established(replicas, obj) for obj in OBJECTS}
    for number, objects in enumerate([(BUSY,), (LEFT, RIGHT), (ON_A_COPY,), (PLAIN, MISSING), (BARRED, NEW)]):
        cluster.isolated("fetch", objects, lying=True)
        cluster.isolated("update", objects, lying=True, number=number)
        for obj in objects:
            entries = [
                [value for key, value in cluster.stores[s].open(obj, cluster.history(s, obj).head.src).scan(b"e", b"f")]
                for s in SERVERS
            ]
            done = max(entries, key=entries.count)
            assert entries.count(done) >= 5
            assert done[-1] == b"isolated%d" % number
            assert before.get(obj, []) == done[: len(before.get(obj, []))]


def newest_established(replicas: Path, obj: int) -> list[bytes]:
    """The entries of the newest base, which are established."""
    bases = [read(replicas / str(server))[obj][0] for server in SERVERS]
    _, version = max(bases, key=lambda base: base[0].lt)
    assert version is not None
    return [value for key, value in version[0] if key.startswith(b"e")]


@pytest.mark.full
def test_what_it_had_shrinks_to_one_row_for_each_object(replicas: Path) -> None:
    server = 4  # which has never had some of the versions that were copied
    store = open_store(replicas / str(server) / "data", {}, "async")
    awake = [obj for obj, _ in store.awake(0, 99)[0]]
    assert (
        store.object_counts()["live_objects"] == len(awake) + store.object_counts()["resting_objects"] == len(OBJECTS)
    )
    store.rest(awake)
    store.close()
    rows = DiskRows(replicas / str(server) / "data", "async")
    assert [key[:1] for key, _ in rows.scan(b"o", b"z")] == [b"q"] * len(OBJECTS)
    check(VersionStore(rows, {}), read(replicas / str(server)), at_rest=True)
    rows.close()


@pytest.mark.full
@pytest.mark.parametrize("kind", ["closed", "killed"])
def test_tombstones_stay(tmp_path: Path, kind: str) -> None:
    store = open_store(converted(unpacked("7a868a8", tmp_path) / kind / "0" / "data"), {}, "async")
    assert store.histories(NEW, 9) == ([(NEW + 1, TOMBSTONE), (NEW + 2, TOMBSTONE)], False)
    assert (store.object_counts()["tombstones"], store.object_counts()["resting_objects"] > 0) == (2, kind == "closed")
    store.close()


def open_and_close(directory: Path, durability: str, report: Callable[[int], None]) -> None:
    rows = DiskRows(converted(directory), durability)
    store = VersionStore(rows, {})
    store.rest(OBJECTS[:3])
    store.rest(OBJECTS[3:])
    report(1)
    rows.close()


@pytest.mark.full
@pytest.mark.pure
def test_killed_while_it_opens_and_shrinks_it_opens_again(unconverted: Path, tmp_path: Path) -> None:
    point = 0
    was_killed = True
    while was_killed:
        point += 1
        replica = copied(unconverted / "4", tmp_path / str(point))
        was_killed, _ = killed_at(point, replica / "data", "sync", open_and_close)
        rows = DiskRows(converted(replica / "data"), "sync")
        store = VersionStore(rows, {})
        check(store, read(replica), at_rest=store.object_counts()["resting_objects"] > 0)
        assert store.object_counts()["live_objects"] == len(OBJECTS)
        rows.close()
    assert point > 3


@pytest.mark.full
def test_of_another_genesis_it_is_refused_and_left_as_it_is(released: Path, tmp_path: Path) -> None:
    replica = copied(released / "closed" / "0", tmp_path)
    with pytest.raises(StorageError, match="another genesis"):
        convert(replica / "data", {1: {b"mode": b"0755"}}, False, lambda _: None)
    assert (replica / "data/data.mdb").read_bytes() == (released / "closed/0/data/data.mdb").read_bytes()
    store = open_store(converted(replica / "data"), {})
    check(store, read(replica))
    store.close()


def test_a_damaged_history_keeps_no_others_from_being_taken_over(released: Path, tmp_path: Path) -> None:
    replica = copied(released / "closed" / "0", tmp_path)
    rows = DiskRows(replica / "data", "sync", has_checksums=False)
    header = rows.get(b"o" + BUSY.to_bytes(8, "big"))
    assert header is not None
    rows.apply([(b"o" + BUSY.to_bytes(8, "big"), header[:-1])])
    rows.close()
    rows = DiskRows(converted(replica / "data"), "sync")
    before = read(replica)
    del before[BUSY]
    check(VersionStore(rows, {}), before)
    rows.close()


def test_the_released_program_refuses_what_is_new() -> None:
    """It looks for the mark that it knows, and says that the data is another release's."""
    rows = MemoryRows()
    assert VersionStore(rows, {}).history(NEW) == ZERO_HISTORY
    mark = rows.get(b"m")
    assert mark is not None
    assert not mark.startswith((b"qunfs 3 ", b"qunfs 4 "))


@pytest.mark.full
def test_released_data_is_read_without_being_converted(unconverted: Path) -> None:
    before = files_in(unconverted)
    for server in SERVERS:
        with open_unconverted(unconverted / str(server) / "data") as rows:
            check(recovered_store(rows, {}), read(unconverted / str(server)))
            assert rows.log_damage is None
    assert files_in(unconverted) == before
