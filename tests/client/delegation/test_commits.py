"""Queued commits and their blocks (docs/internals/file-layer.md, "Queued commits")."""

import errno
import math
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.client.blocks.encrypted_store import BlockBatch, EncryptedStore
from qunfs.client.delegation.caching_client import Mode
from qunfs.client.driver.run_queue import runs_concurrently
from qunfs.client.vfs import root_hashes, write_back
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.replication import BlockAccess
from qunfs.client.vfs.write_back import WriteBack
from qunfs.nfs.calls import changes_of, fattr3_of, parse_answer, query_call
from qunfs.nfs.types import sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import BytesLost
from qunfs.protocol.model.packing import pack
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEIGHBOUR,
    NEW,
    USER,
    chmod,
    commit,
    create,
    link,
    lookup,
    rename,
    stat,
)
from tests.support.delegation_harness import Actor, DelegationHarness
from tests.support.file_layers import SEAL, Blocks

DAY_S = 86400


@pytest.fixture
def holder(stage: DelegationHarness) -> Actor:
    holder = stage.holder(Mode.ASYNC)
    holder.do(create(DIR, b"tmp"))
    holder.flush()
    return holder


@pytest.fixture
def blocks() -> Blocks:
    return Blocks()


def uploader(client, blocks, space, grace_s=float):
    gauge = SimpleNamespace(space=lambda: space)
    return root_hashes.uploader_of(client, BlockAccess(blocks, SEAL, lambda: None, grace_s=grace_s, gauge=gauge))


@pytest.fixture
def store(stage: DelegationHarness, blocks: Blocks, monkeypatch, autojump_clock):
    """Runs an uploader for a moment."""
    monkeypatch.setattr(write_back, "WALL", SimpleNamespace(now=lambda: stage.clock.wall_ns(0)))

    boxes = {}

    async def run(actor: Actor) -> None:
        async def ahead(call):
            ticket = actor.client.submit_ahead(call, actor.now())
            actor.go_on()
            return actor.end(ticket).result

        client = SimpleNamespace(holder=actor.client, wake=actor.go_on, ahead=ahead)
        box = boxes.setdefault(actor, uploader(client, blocks, 1e12, lambda: DAY_S))
        await box.run(trio.move_on_after(0.1))

    return run


def root_of(block: bytes) -> bytes:
    return b"\0" + block.ljust(32) if block else b""


def writing(actor: Actor, obj: int, new: bytes, old: bytes = b""):
    changes = changes_of(sattr3(size=len(new), wrote=bool(new)))
    argument = (changes, None, root_of(old), len(old), root_of(new), actor.harness.clock.wall_ns(0))
    return replace(commit(obj), argument=pack(argument))


def enqueue(actor: Actor, obj: int, new: bytes, old: bytes = b"") -> None:
    assert parse_answer(
        actor.client.write_back_here(writing(actor, obj, new, old), actor.now(), {new.ljust(32): new})
    ).ok
    actor.go_on()


def root_at(stage: DelegationHarness, obj: int) -> bytes:
    return stage.other.do(query_call(USER, "attr.contents", obj)).result


async def test_a_commit_and_all_behind_it_wait_for_its_blocks(stage, holder, blocks, store) -> None:
    holder.do(chmod(FILE, 0o600))
    enqueue(holder, NEW, b"one")
    enqueue(holder, NEW, b"two", b"one")
    holder.do(rename(DIR, b"tmp", NEW, b"file", FILE))
    stage.wait(1)
    assert (stage.other.mode_of(FILE), root_at(stage, NEW)) == (0o600, b"")
    await store(holder)
    holder.flush()
    assert sorted(blocks.kept.values()) == [b"one", b"two"]
    assert root_at(stage, NEW) == root_of(b"two")
    assert holder.lease
    assert not holder.client.backlog.carried


@pytest.mark.full
@pytest.mark.parametrize("how", ["killed", "cut off"])
@pytest.mark.parametrize("is_sent", [False, True])
async def test_blocks_are_stored_again_after_a_long_time(stage, holder, blocks, store, how, is_sent) -> None:
    enqueue(holder, NEW, b"one")
    await store(holder)
    send = holder.send
    holder.send = lambda *_: None
    stage.wait(0.05 if is_sent else 0)
    holder.is_stopped = True
    stage.clock.now += 2 * 3600  # less than replicas object to
    blocks.kept.clear()
    if how == "killed":
        holder = holder.restart()
    else:
        holder.send = send
        holder.is_stopped = False
        holder.client.tick(holder.now())
        holder.go_on()
    stage.wait(30)
    assert root_at(stage, NEW) == b""
    await store(holder)
    assert holder.flush().error is None
    assert (root_at(stage, NEW), list(blocks.kept.values()), holder.log) == (root_of(b"one"), [b"one"], [])


async def test_a_commit_that_has_arrived_is_not_repeated(stage, holder, blocks, store) -> None:
    enqueue(holder, NEW, b"one")
    await store(holder)
    holder.receive = lambda *_: None
    stage.wait(0.05)
    holder.is_stopped = True
    assert stage.other.do(writing(stage.other, NEW, b"", b"one")).ok
    successor = holder.restart()
    await store(successor)
    successor.flush()
    assert (root_at(stage, NEW), successor.log) == (b"", [])


@pytest.mark.parametrize("is_queued", [True, False])
async def test_a_file_whose_blocks_are_refused_gets_no_name(stage, holder, blocks, store, is_queued) -> None:
    lost = []
    put = blocks.put
    holder.client.sender.on_lost_writes = lost.append
    holder.client.has_lost_writes = lost.__contains__

    async def choosy(some: dict) -> None:
        if b"bad" in some.values():
            raise OSError(errno.EIO, "a disk fails")
        await put(some)

    blocks.put = choosy
    enqueue(holder, NEW, b"bad")
    enqueue(holder, FILE, b"good")
    naming = holder.begin(rename(DIR, b"tmp", NEW, b"file", FILE) if is_queued else link(NEW, ROOT, b"file"))
    await store(holder)
    holder.flush()
    assert is_queued or isinstance(holder.end(naming).error, BytesLost)
    assert not stage.other.do(lookup(ROOT, b"file")).ok
    assert (lost, root_at(stage, NEW), root_at(stage, FILE)) == ([NEW], b"", root_of(b"good"))


@pytest.mark.full
@pytest.mark.parametrize(
    ("mine", "theirs", "left"),
    [(b"mine", None, b"mine"), (b"mine", b"theirs", b"theirs"), (b"", None, b""), (b"", b"old", b"old")],
    ids=["write after chmod", "write after write", "truncation after chmod", "truncation after an equal write"],
)
async def test_a_late_commit_undoes_nothing(stage, holder, store, mine, theirs, left) -> None:
    assert holder.do(writing(holder, FILE, b"old")).ok
    enqueue(holder, FILE, mine, b"old")
    holder.is_stopped = True
    assert stage.other.do(chmod(FILE, 0o600) if theirs is None else writing(stage.other, FILE, theirs, b"old")).ok
    successor = holder.restart()
    await store(successor)
    successor.flush()
    assert (root_at(stage, FILE), successor.client.sender.refused) == (root_of(left), left != mine)
    assert stage.other.do(stat(FILE)).attributes(FILE).mode == (0o600 if theirs is None else 0o777)


async def test_a_late_commit_without_an_old_root_replaces_nothing(stage, holder, store) -> None:
    changes = changes_of(sattr3(size=4, wrote=True))
    blind = replace(commit(FILE), argument=pack((changes, None, None, 0, root_of(b"mine"), stage.wall_ns)))
    assert parse_answer(holder.client.write_back_here(blind, holder.now(), {b"mine".ljust(32): b"mine"})).ok
    holder.is_stopped = True
    assert stage.other.do(writing(stage.other, FILE, b"theirs")).ok
    successor = holder.restart()
    await store(successor)
    successor.flush()
    assert (root_at(stage, FILE), successor.client.sender.refused) == (root_of(b"theirs"), 1)


@pytest.mark.parametrize("records_lost", range(1, 5))
async def test_a_kill_after_the_refusal_lets_no_rename_through(stage, holder, blocks, store, records_lost) -> None:
    blocks.is_full = True
    enqueue(holder, NEW, b"bad")
    holder.do(chmod(DIR, 0o770))
    holder.do(rename(DIR, b"tmp", NEW, b"file", FILE))
    await store(holder)
    holder.client.is_lease_needed = lambda: True  # A mount that is killed with a queue has not returned its lease.
    holder.flush()
    del holder.journal.records[-records_lost:]
    successor = holder.restart()
    await store(successor)
    successor.flush()
    assert successor.do(stat(FILE)).ok
    assert successor.log


def draft_at(actor: Actor, blocks: Blocks) -> FileDraft:
    reply = actor.do(query_call(USER, "attr.contents", FILE))
    draft = FileDraft(EncryptedStore(blocks, SEAL))
    draft.begin_at(ContentsVersion(reply.result, reply.attributes(FILE).size))
    return draft


async def append(actor: Actor, blocks: Blocks, *parts: bytes) -> None:
    """A holder queues them."""
    draft = draft_at(actor, blocks)
    for part in parts:
        draft.append(part)
        version, batch = await draft.seal()
        changes = changes_of(sattr3(size=version.size, wrote=True, store=REPLICATED))
        argument = (changes, None, *draft.base, version.root, actor.harness.clock.wall_ns(0))
        call = replace(commit(FILE), argument=pack(argument))
        if actor.lease:
            assert parse_answer(actor.client.write_back_here(call, actor.now(), batch.sealed, SEAL.seal(part))).ok
        else:
            await batch.store()
            assert actor.do(call).ok
        draft.begin_at(version)


async def turn(actor: Actor, store) -> None:
    await store(actor)
    backlog = actor.client.backlog
    actor.harness.until(lambda: not backlog.entries or backlog.is_held())


async def drained(actor: Actor, store, blocks: Blocks) -> bytes:
    """What the file has then."""
    for _ in range(50):
        if actor.client.backlog.entries:
            await turn(actor, store)
    assert (len(actor.client.backlog.entries), actor.client.backlog.carried) == (0, 0)
    return await draft_at(actor.harness.other, blocks).read(0, 999)


async def overtaken(holder: Actor, blocks: Blocks, theirs: bytes = b"theirs ") -> Actor:
    """The successor of a holder that was killed with two appends."""
    await append(holder, blocks, b"one ", b"two ")
    holder.is_stopped = True
    await append(holder.harness.other, blocks, theirs)
    return holder.restart()


@pytest.mark.parametrize("theirs", [b"theirs ", b"one ", b"one two "])
async def test_overtaken_appends_go_to_the_present_end(holder, blocks, store, theirs) -> None:
    successor = await overtaken(holder, blocks, theirs)
    assert await drained(successor, store, blocks) == theirs + b"one two "
    assert (successor.log, successor.client.sender.refused) == ([], 0)


@pytest.mark.full
@pytest.mark.parametrize("turns", range(3))
@pytest.mark.parametrize("lost", ["send", "receive"])
async def test_a_kill_during_the_repetition_loses_and_doubles_none(stage, holder, blocks, store, turns, lost) -> None:
    successor = await overtaken(holder, blocks)
    for _ in range(turns):
        await turn(successor, store)
    put = blocks.put
    blocks.put = lambda some: setattr(successor, lost, lambda *_: None) or put(some)  # just before its chain leaves
    await store(successor)
    stage.wait(0.1)
    successor.is_stopped = True
    blocks.put = put
    await append(stage.other, blocks, b"more ")
    last = successor.restart()
    words = (await drained(last, store, blocks)).split()
    words.remove(b"more")
    assert (words, last.log) == ([b"theirs", b"one", b"two"], [])


async def test_an_append_that_cannot_be_repeated_is_reported(holder, blocks, store) -> None:
    successor = await overtaken(holder, blocks)
    lost = []
    successor.client.sender.on_lost_writes = lost.append
    await turn(successor, store)
    assert successor.client.backlog.entries[0].is_overtaken
    blocks.is_full = True
    assert await drained(successor, store, blocks) == b"theirs "
    assert (lost, successor.client.sender.refused) == ([FILE, FILE], 2)


async def test_an_append_that_keeps_losing_asks_for_a_pause_and_ends(stage, holder, blocks, store, monkeypatch) -> None:
    monkeypatch.setattr(root_hashes, "ATTEMPTS", 5)
    successor = await overtaken(holder, blocks)
    put = blocks.put

    async def beside_another(some: dict) -> None:
        blocks.put = put
        await append(stage.other, blocks, b"x")
        await put(some)
        blocks.put = beside_another

    blocks.put = beside_another
    assert (await drained(successor, store, blocks)).rstrip(b"x") == b"theirs "
    assert successor.client.sender.refused == 2
    assert stage.other.do(stat(FILE)).attributes(FILE).pause_ms


async def test_every_fsync_that_waits_for_a_refused_commit_fails(holder, blocks, store) -> None:
    sent = trio.Event()
    queue = WriteBack(SimpleNamespace(holder=holder.client, flush=lambda _: sent.wait()))

    async def sync() -> None:
        with pytest.raises(StatusError):
            await queue.sync()

    blocks.is_full = True
    enqueue(holder, NEW, b"bad")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sync)
        nursery.start_soon(sync)
        await trio.testing.wait_all_tasks_blocked()
        await store(holder)
        holder.flush()
        sent.set()
    await queue.sync()


@pytest.mark.parametrize("bound", ["entries", "bytes"])
async def test_a_commit_waits_for_space_and_not_for_an_empty_queue(holder, blocks, store, bound) -> None:
    async def flush(until: int) -> None:
        ticket = holder.client.submit_flush(holder.now(), until)
        await store(holder)
        holder.end(ticket)

    client = SimpleNamespace(holder=holder.client, flush=flush)
    backlog = holder.client.backlog
    box = uploader(client, blocks, 1e12)
    queue = WriteBack(client, Mode.ASYNC, box)
    size = (256 << 10) - 1 if bound == "bytes" else 0
    queue.lease_on = lambda _: holder.lease
    enqueue(holder, NEW, b"one")
    for number in range(511 if bound == "entries" else 99):
        assert holder.knows(chmod((FILE, DIR)[number % 2], 0o700 + number % 64))
    assert box.is_crowded(size)
    await queue.wait_for_space(NEW, size)
    assert box.has_space(size)
    assert not holder.client.is_full()
    assert len(backlog.entries) > 50


async def test_an_upload_never_blocks_the_loop_in_which_earlier_updates_are_sent(holder, blocks, store) -> None:
    seen = []

    async def put(_blocks) -> None:
        seen.append(runs_concurrently.get())

    blocks.put = put
    enqueue(holder, NEW, b"one")
    await store(holder)
    assert seen == [True]


def test_a_copy_gives_its_root_only_where_it_would_answer(stage, holder) -> None:
    def here(who=USER):
        found = holder.client.contents_here(FILE, who, holder.now())
        return found and found[1]

    enqueue(holder, FILE, b"one")
    assert (here(), here(NEIGHBOUR)) == (root_of(b"one"), None)
    holder.do(chmod(FILE, 0o200))
    assert here() is None
    holder.do(chmod(FILE, 0o600))
    holder.is_stopped = True
    assert stage.other.do(writing(stage.other, FILE, b"theirs")).ok
    assert here() is None


def test_a_copy_gives_its_attributes_only_where_it_would_answer(stage, holder) -> None:
    def here(who=USER):
        return holder.client.attributes_here(FILE, who, 0, holder.now())

    enqueue(holder, FILE, b"one")
    assert (fattr3_of(FILE, here()).size, here(NEIGHBOUR)) == (3, None)
    holder.do(chmod(FILE, 0))
    assert fattr3_of(FILE, here()).mode == 0
    holder.do(chmod(FILE, 0o600))
    holder.is_stopped = True
    assert stage.other.do(writing(stage.other, FILE, b"theirs")).ok
    assert here() is None


@pytest.mark.full
async def test_a_block_that_the_cache_has_dropped_is_read_from_the_queue(holder, blocks) -> None:
    store = EncryptedStore(blocks, SEAL)
    store.unstored = uploader(SimpleNamespace(holder=holder.client), blocks, 0).find
    stored = BlockBatch(store)
    queued = BlockBatch(store)
    names = [queued.add(b"queued", cached=False), stored.add(b"stored", cached=False)]
    await stored.store()
    holder.client.write_back_here(writing(holder, FILE, b"one"), holder.now(), queued.sealed)
    await store.prefetch(names)
    assert [await store.get(name) for name in names] == [b"queued", b"stored"]
    assert blocks.fetched == 1


@pytest.mark.parametrize(
    ("size", "space", "fits"),
    [(9, 1e9, True), (write_back.CARRIED_MAX, 1e9, False), (9, 1e7, False), (9, math.inf, False)],
)
def test_only_small_commits_are_queued_and_only_with_space_to_spare(holder, blocks, size, space, fits) -> None:
    box = uploader(SimpleNamespace(holder=holder.client), blocks, space)
    assert box.has_space(size) is fits
