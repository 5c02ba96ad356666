"""Whether a file in another folder may replace one, and when.  tests/fuse_client/test_remote_syncs.py has mounts."""

import os
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from qunfs.client.vfs import cheap_lock, folder_record, power_cuts
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.content_versions import number_of, run_of
from qunfs.client.vfs.folder_registers import FolderRecord, read_wanted_mark, write_record, write_wanted_mark
from qunfs.client.vfs.power_cuts import is_known_synced
from qunfs.client.vfs.remote_syncs import WAIT_S, RemoteSyncs, answer_requests
from qunfs.protocol.model.errors import OperationGivenUp
from tests.support.content_files import content_file, cut_to
from tests.support.file_layers import ALICE
from tests.support.folder_copies import committed_attributes, new_file, site, truncate

__all__ = ["site"]

RECORD = FolderRecord(
    client="a",
    host="h",
    machine="m",
    directory="/",
    path="p",
    may_hold_data=True,
    sample=0,
    mark=1,
    is_unmounted=False,
    cuts=[],
)
CARRIED = {"machine": "", "mark": 0, "is_unmounted": True}


class Registers(dict):
    """The registers of a cluster with one client."""

    principal = SimpleNamespace(name="a", index=0, volume=0)
    cluster = SimpleNamespace(clients=[principal], client=lambda _: Registers.principal)
    reads = 0

    async def read(self, name):
        self.reads += 1
        return self.get(name)

    async def write(self, name, value):
        self[name] = value


class Pair:
    """A writer with an unsynced file, and another client."""

    def __init__(self, writer):
        self.writer = writer
        self.store = writer.store
        self.registers = Registers()
        self.core = SimpleNamespace(registers=lambda: self.registers)
        self.syncs = RemoteSyncs(self.core, writer.service)
        self.obj = self.version = 0

    async def publish(self, **changes):
        await write_record(self.registers, self.store.identity, replace(RECORD, **changes))

    async def outcome(self):
        """Return whether the file may replace another, and after how many seconds of the test's clock."""
        began = trio.current_time()
        return await self.syncs.wait(ALICE, self.obj), round(trio.current_time() - began)


@pytest.fixture
async def pair(site, monkeypatch, autojump_clock):
    async def here(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", here)  # The clock would jump past a thread.
    with closing(ContentStore(site.top / "live")) as store:
        store.cuts.run.number = 1
        store.cuts.note(1)
        store.cuts.end_doubt()
        made = Pair(site.mount(store))
        made.obj = await new_file(made.writer, b"f")
        made.version = (await committed_attributes(made.writer, made.obj)).generation
        yield made


async def fsync(m, obj):
    handle = await m.open(obj, os.O_RDONLY)
    await m.io.fsync(handle)
    await m.io.release(handle)


@pytest.mark.parametrize(
    ("record", "cut_at", "may"),
    [
        pytest.param(CARRIED, None, False, id="a record from a dump"),
        pytest.param(CARRIED | {"cuts": None}, None, False, id="the previous release's record from a dump"),
        pytest.param({"mark": 2}, None, True, id="at the mark"),
        pytest.param({"mark": 9}, 2, True, id="synced before a power cut"),
        pytest.param({"mark": 9}, 1, False, id="a higher mark after a power cut"),
        pytest.param({"is_unmounted": True}, None, False, id="an unmount that could not sync"),
        pytest.param({"is_unmounted": True, "cuts": None}, None, True, id="an unmount of the previous release"),
    ],
)
async def test_a_record_that_decides_causes_no_wait(pair, record, cut_at, may):
    assert number_of(pair.version) == 2
    await pair.publish(**{"cuts": [(run_of(pair.version), cut_at)] if cut_at else []} | record)
    assert await pair.outcome() == (may, 0)


@pytest.mark.parametrize(
    ("marks", "may"),
    [
        pytest.param({"a": 1, "inside": 2}, True, id="the folder's earlier user"),
        pytest.param({"a": 2, "inside": 1}, True, id="its earlier user in the volume"),
        pytest.param({"outside": 1, "inside": 2}, True, id="a low mark from another volume"),
        pytest.param({"outside": 9, "inside": 1}, False, id="a high mark from another volume"),
    ],
)
async def test_only_the_last_writer_s_record_counts(pair, marks, may):
    volumes = {"a": 0, "outside": 7, "inside": 8}
    clients = {name: SimpleNamespace(name=name, index=volume, volume=volume) for name, volume in volumes.items()}
    pair.registers.cluster = SimpleNamespace(clients=list(clients.values()), client=clients.get)
    file = SimpleNamespace(
        fileid=1, size=1, store=pair.store.identity, generation=pair.version, extension=SimpleNamespace(volume=8)
    )
    service = SimpleNamespace(getattr=AsyncMock(return_value=SimpleNamespace(obj_attributes=file)))
    pair.syncs = RemoteSyncs(pair.core, service)
    for client, mark in marks.items():
        await pair.publish(client=client, mark=mark, is_unmounted=True)
    assert await pair.outcome() == (may, 0)


@pytest.mark.parametrize("reason", ["flagged", "empty", "own"])
async def test_a_safe_file_needs_no_record(pair, reason):
    await pair.publish()
    if reason == "flagged":
        await fsync(pair.writer, pair.obj)
    elif reason == "empty":
        await truncate(pair.writer, pair.obj, 0)
    else:
        pair.syncs = RemoteSyncs(pair.core, pair.writer.service, pair.store.identity)
    assert await pair.outcome() == (True, 0)
    assert pair.registers.reads == 0


@pytest.mark.parametrize(("event", "may"), [("mark", True), ("flag", True), ("power cut", False)])
async def test_the_wait_ends_with_the_event(pair, nursery, event, may):
    async def later():
        await trio.sleep(9.7)
        if event == "flag":
            await fsync(pair.writer, pair.obj)
        elif event == "mark":
            await pair.publish(mark=2)
        else:  # The next run commits what is left.
            await truncate(pair.writer, pair.obj, 1)
            await fsync(pair.writer, pair.obj)
            await trio.sleep(0.6)
            await pair.publish(mark=9, cuts=[(run_of(pair.version), 1)])

    await pair.publish()
    nursery.start_soon(later)
    assert await pair.outcome() in ((may, 10), (may, 11))


async def test_a_silent_writer_is_awaited_once_until_it_is_back(pair):
    await new_file(pair.writer, b"g")
    await pair.writer.put(pair.obj, b"newer")
    await pair.publish()
    assert await pair.outcome() == (False, pytest.approx(WAIT_S, abs=1))
    assert await pair.outcome() == (False, 0)
    await pair.publish(mark=2)
    assert await pair.outcome() == (False, pytest.approx(WAIT_S, abs=1))


async def test_a_writer_whose_record_appears_late_is_still_asked(pair, nursery):
    nursery.start_soon(pair.outcome)
    await trio.sleep(1)
    await pair.publish()
    await trio.sleep(1)
    assert await read_wanted_mark(pair.registers, pair.store.identity) == number_of(pair.version)


async def test_a_folder_without_a_record_protects_the_target_until_it_is_mounted(pair):
    assert await pair.outcome() == (False, pytest.approx(WAIT_S, abs=1))
    assert await pair.outcome() == (False, 0)
    await pair.publish(mark=2)
    assert await pair.outcome() == (True, 0)


async def test_a_killed_program_stops_waiting(pair):
    async def wait():
        with pytest.raises(OperationGivenUp):
            await pair.outcome()

    await pair.publish()
    async with trio.open_nursery() as tasks:
        tasks.start_soon(wait)
        await trio.sleep(1)
        assert cheap_lock.give_up(*tasks.child_tasks)


async def test_the_writer_syncs_when_it_is_asked_and_then_stops_polling(pair, nursery):
    await pair.publish()
    pair.store.syncing.publish = lambda: pair.publish(mark=pair.store.cuts.mark)
    nursery.start_soon(answer_requests, pair.core, pair.store, pair.writer.files.write_back)
    await trio.sleep(5)
    assert pair.store.syncing.is_unsynced(pair.obj)
    assert await pair.outcome() in ((True, 0), (True, 1))
    assert not pair.store.syncing.is_unsynced(pair.obj)
    reads = pair.registers.reads
    await trio.sleep(5)
    assert pair.registers.reads == reads


async def test_a_writer_that_works_alone_does_not_poll(pair, nursery):
    nursery.start_soon(answer_requests, pair.core, pair.store, SimpleNamespace(lease=lambda: b"lease"))
    for _ in range(20):
        await trio.sleep(0.1)
        await pair.writer.put(pair.obj, b"x")
    assert pair.registers.reads == 0
    await trio.sleep(2)
    assert pair.registers.reads > 0


@pytest.mark.parametrize(("wanted", "mark"), [(50, 50), (1 << 60, 1)], ids=["a killed run's", "an impossible one"])
async def test_a_number_that_this_run_has_not_used(pair, nursery, wanted, mark):
    await write_wanted_mark(pair.registers, pair.store.identity, "a", wanted)
    assert await read_wanted_mark(pair.registers, pair.store.identity) == wanted
    nursery.start_soon(answer_requests, pair.core, pair.store, pair.writer.files.write_back)
    await trio.sleep(2)
    assert pair.store.cuts.mark == mark


async def test_a_mark_is_sent_again_after_a_failure_and_with_new_keys(pair, nursery, monkeypatch):
    attempts = AsyncMock(side_effect=[None, None, None, True, True])
    monkeypatch.setattr(folder_record, "exchange_or_log", attempts)
    principal = SimpleNamespace(rights="rw", certificate_der=b"old")
    core = SimpleNamespace(principal=principal, cluster=SimpleNamespace(replicates_contents=False))
    recorder = folder_record.FolderRecorder(core, pair.store, nursery, 0)
    nursery.start_soon(recorder.keep_valid)
    for _ in range(2):
        await recorder.update()
    await trio.sleep(10 * folder_record.RETRY_S)
    assert attempts.call_count == 4
    principal.certificate_der = b"new"
    await trio.sleep(10 * folder_record.RETRY_S)
    assert attempts.call_count == 5


@pytest.mark.waiting_clock
@pytest.mark.parametrize("is_cut", [False, True], ids=["a kill", "a power cut"])
async def test_recovery_shows_that_the_files_of_the_last_run_are_synced(site, monkeypatch, is_cut):
    await site.files(0)
    with closing(ContentStore(site.top / "live")) as store:
        store.cuts.note(store.cuts.mark)
        objects = [await new_file(site.mount(store), b"%d" % name) for name in range(5)]
    if is_cut:
        monkeypatch.setattr(power_cuts, "boot_id", lambda: "another")
        cut_to(content_file(site.top / "live", objects[0]), 3)
    async with site.mounted() as m:
        await m.io.recovery.run()
    for obj in objects:
        assert is_known_synced((await committed_attributes(m, obj)).generation, m.store.cuts.mark, m.store.cuts.past)
