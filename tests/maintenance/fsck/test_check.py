"""How many queries, how much memory and how much waiting a check takes."""

from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest
import trio

from qunfs.maintenance.fsck.check import Check
from qunfs.maintenance.scan.namespace_database import ScanDatabase, printable
from qunfs.maintenance.scan.walk import SUPERUSER, Walk
from qunfs.objects.ids import ROOT, new_id
from qunfs.protocol.model.lease import OPEN, new_lease
from tests.support.damage import CheckedNamespace, N
from tests.support.delegation_calls import by, on_lease
from tests.support.scan_harness import UPKEEP_CLIENT, ScanHarness

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def trips(bench: CheckedNamespace) -> tuple[int, Counter[str]]:
    core = bench.checker()
    with ScanDatabase(N) as book:
        await Walk(core, book, N, lambda _: None).from_root()
    return core.trips, core.methods


@pytest.mark.full
async def test_many_objects_travel_together(bench: CheckedNamespace) -> None:
    directories = [await bench.make_dir(ROOT, b"d%d" % number) for number in range(60)]
    for directory in directories[:3]:
        for number in range(100):
            await bench.make(directory, b"f%d" % number)
    count, methods = await trips(bench)
    assert methods == {"fsck.rows": 61, "attr.getattr": 300}
    assert count <= 1 + 6 * (60 // 16 // 6 + 1) + 6 * 2


async def test_a_walk_queues_few_queries_at_one_quorum(bench: CheckedNamespace) -> None:
    """Busy replicas need longer for a deep queue than the client waits before it resends."""
    core = bench.checker()
    rng = Random(1)
    sent = Counter()

    async def query(*calls):
        sent[int(trio.current_time())] += len(calls)
        await trio.sleep(10)
        return await core.query(*calls)

    with ScanDatabase(N) as book:
        files = [new_id(0, N, False, rng.getrandbits) for _ in range(2000)]
        await Walk(SimpleNamespace(query=query), book, N, lambda _: None).from_ids(files)
    assert list(sent.values()) == [768, 768, 464]


async def test_progress_counts_the_files_too(bench: CheckedNamespace) -> None:
    """Files are read after their directories, and take most of the time."""
    for number in range(3):
        await bench.make(ROOT, b"f%d" % number)
    shown = []
    with ScanDatabase(N) as book:
        await Walk(bench.checker(), book, N, shown.append).from_root()
    assert shown == ["directories read: 1; files: 0", "directories read: 1; files: 3"]


async def test_a_long_directory_takes_few_pages(bench: CheckedNamespace) -> None:
    state = bench.state
    where = await bench.make_dir(ROOT, b"long")
    file = await bench.make(ROOT, b"f")
    for number in range(8000):
        bench.spoil.row(where, b"ename %08d" % number, file.to_bytes(8, "big") + b"\x01" + number.to_bytes(8, "big"))
        bench.spoil.row(where, b"k" + number.to_bytes(8, "big"), b"name %08d" % number)
    assert state.get(where, b"d") is not None
    _, methods = await trips(bench)
    assert methods["fsck.rows"] <= 5
    assert methods["attr.getattr"] == 1


async def test_what_was_seen_lies_in_a_file_and_not_in_memory() -> None:
    """The database has a cache of bounded size and a temporary file behind it."""
    with ScanDatabase(N) as book:
        assert book.number("PRAGMA cache_size") < 0
        assert book.rows("PRAGMA database_list") == [(0, "main", "")]


@pytest.mark.parametrize(
    ("name", "shown"), [(b"plain", "plain"), ("ü".encode(), "ü"), (b"\xff\x00", "\\udcff\\x00"), (b"\\", "\\\\")]
)
def test_names_for_people(name: bytes, shown: str) -> None:
    assert printable(name) == shown


async def test_all_write_back_holders_flush_at_once_and_before_the_walk() -> None:
    harness = ScanHarness()
    leases = [new_lease(UPKEEP_CLIENT, tag, 2) for tag in (b"one", b"two", b"six")]
    for lease in [*leases, new_lease(UPKEEP_CLIENT, b"odd", 1)]:
        await harness.update(by(SUPERUSER, on_lease(OPEN, lease)))
    began = {}

    async def flush_lease(_credentials, lease: bytes) -> bool:
        began[lease] = trio.current_time()
        await trio.sleep(2.2)
        await harness.create(lease.hex().encode())
        return False

    report = await Check(harness, harness, harness.quorums, harness.service, flush_lease=flush_lease).run()
    assert began == dict.fromkeys(leases, began[leases[0]])
    assert (report.files, report.faults) == (3, [])


async def test_a_lease_object_of_another_type_stops_no_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only old releases could create one, so a file and its directory stand in."""
    monkeypatch.setattr("qunfs.maintenance.scan.object_lists.is_lease_object", bool)
    harness = ScanHarness()
    await harness.create(b"file")
    assert (await harness.fsck()).files == 1
