"""An append belongs at the end that the file has when it is committed, and gets there once."""

import os
import random
from functools import partial

import pytest
import trio
import trio.testing

from qunfs.client.vfs import cheap_lock, commits, replicated_backend
from qunfs.client.vfs.errors import StatusError
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import sattr3
from qunfs.protocol.model.errors import OperationGivenUp, OutcomeUnknown
from tests.support.file_layers import ALICE

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


APPEND = os.O_WRONLY | os.O_APPEND
settled = trio.testing.wait_all_tasks_blocked


async def appending_to(one, old=b"old;", new=b"mine;"):
    """A file, and a handle with an append that is not committed."""
    obj = await one.create()
    await one.put(obj, old)
    handle = await one.open(obj, os.O_RDWR | os.O_APPEND)
    await one.write(handle, 0, new)
    return obj, handle


@pytest.mark.parametrize("mine", [b"mine;", random.Random(0).randbytes(3 * BLOCK_BYTES)], ids=["small", "large"])
@pytest.mark.parametrize(
    ("flags", "theirs", "before"),
    [(APPEND, b"x;", b"old;x;"), (os.O_TRUNC, b"", b""), (os.O_TRUNC, b"longer;", b"longer;"), (0, b"N", b"Nld;")],
)
@pytest.mark.parametrize("while_sent", [False, True])
async def test_it_follows_what_another_mount_has_done(mount, mine, flags, theirs, before, while_sent):
    one = mount()
    two = mount()
    obj, handle = await appending_to(one, new=mine)
    if while_sent:
        one.core.before_update.append(lambda: two.put(obj, theirs, flags=flags | os.O_WRONLY))
    else:
        await two.put(obj, theirs, flags=flags | os.O_WRONLY)
    await one.io.flush(handle)
    assert await two.get(obj) == await one.get(obj) == before + mine


async def test_equal_appends_both_arrive(mount):
    one = mount()
    two = mount()
    obj, handle = await appending_to(one)
    one.core.before_update.append(lambda: two.put(obj, b"mine;", flags=APPEND))
    await one.io.flush(handle)
    assert await two.get(obj) == b"old;mine;mine;"


async def test_other_writes_keep_their_offsets_and_their_order(mount):
    one = mount()
    two = mount()
    obj = await one.create()
    await one.put(obj, b"....")
    placed = await one.open(obj)
    appender = await one.open(obj, APPEND)
    for handle, offset, data in [(placed, 0, b"0"), (appender, 0, b"a"), (placed, 1, b"1"), (placed, 8, b"8")]:
        await one.write(handle, offset, data)
    await one.write(appender, 0, b"b")
    await two.put(obj, b"xx", flags=APPEND)
    await one.io.flush(appender)
    assert await two.get(obj) == b"01..xxa\x008b"


async def test_what_a_follower_has_read_stays_where_it_is(mount):
    one = mount()
    two = mount()
    obj, handle = await appending_to(one)
    await two.put(obj, b"first;", flags=APPEND)
    seen = await one.io.read(handle, 0, 99)
    await two.put(obj, b"last;", flags=APPEND)
    await one.io.flush(handle)
    assert await two.get(obj) == seen + b"last;" == b"old;first;mine;last;"


async def test_an_append_that_cannot_be_committed_cannot_be_read_yet(mount, blocks):
    one = mount()
    obj, handle = await appending_to(one)
    blocks.is_full = True
    assert await one.io.read(handle, 0, 4) == b"old;"
    with pytest.raises(OSError, match="full"):
        await one.io.read(handle, 0, 99)
    blocks.is_full = False
    await mount().put(obj, b"x;", flags=APPEND)
    assert await one.io.read(handle, 4, 99) == b"x;mine;"


def hold_answer(one):
    """The next commit takes effect, and its answer waits for the event."""
    commit = one.service.commit
    answer = trio.Event()

    async def held(*arguments):
        result = await commit(*arguments)
        await answer.wait()
        return result

    one.service.commit = held
    return answer


@pytest.mark.parametrize("arrived", [False, True])
async def test_a_commit_that_is_given_up_appends_once(mount, nursery, arrived):
    one = mount()
    two = mount()
    tasks = []
    obj, handle = await appending_to(one)
    answer = hold_answer(one) if arrived else trio.Event()
    one.core.before_update += [] if arrived else [answer.wait]

    async def killed():
        tasks.append(trio.lowlevel.current_task())
        with pytest.raises(OperationGivenUp):
            await one.io.flush(handle)
        await one.write(handle, 0, b"next;")
        await one.io.flush(handle)

    nursery.start_soon(killed)
    await settled()
    assert cheap_lock.give_up(tasks[0])
    await two.put(obj, b"x;", flags=APPEND)
    answer.set()
    await settled()
    assert await two.get(obj) == (b"old;mine;x;next;" if arrived else b"old;x;mine;next;")


async def test_an_open_beside_a_commit_does_not_append_again(mount, nursery):
    one = mount()
    two = mount()
    sizes = []
    obj, handle = await appending_to(one)
    answer = hold_answer(one)

    async def look():
        sizes.append((await one.open(obj)).file.size)

    nursery.start_soon(one.io.flush, handle)
    await settled()
    await two.put(obj, b"x;", flags=APPEND)
    nursery.start_soon(look)
    await settled()
    answer.set()
    await settled()
    assert sizes == [len(b"old;mine;x;")]


async def test_an_outcome_that_stays_unknown_is_an_error_and_not_repeated(mount):
    one = mount()
    obj, handle = await appending_to(one)
    commit = one.service.commit

    async def forgotten(*arguments):
        one.service.commit = commit
        await commit(*arguments)
        raise OutcomeUnknown

    one.service.commit = forgotten
    with pytest.raises(OutcomeUnknown):
        await one.io.commit(handle.file)
    with pytest.raises(StatusError, match="NFS3ERR_IO"):
        await one.io.flush(handle)
    await one.io.release(handle)
    assert await one.get(obj) == b"old;mine;"


async def test_the_regular_commit_waits_for_the_rest_of_a_slow_append(autojump_clock, mount, nursery):
    one = mount()
    two = mount()
    obj, handle = await appending_to(one)
    before = await two.get(obj)
    nursery.start_soon(one.io.commit_regularly)
    await one.io.write(handle, 0, b"half", expects_more=True)
    await trio.sleep(5)
    assert await two.get(obj) == before
    await one.write(handle, 0, b"-way")
    await trio.sleep(0.1)
    assert await two.get(obj) == before + b"mine;half-way"


@pytest.mark.parametrize("cause", ["close", "read", "memory", "all memory"])
async def test_no_commit_falls_between_the_parts_of_an_append(autojump_clock, mount, nursery, monkeypatch, cause):
    one = mount()
    two = mount()
    obj, handle = await appending_to(one)
    await one.io.write(handle, 0, b"half", expects_more=True)
    if cause == "memory":
        monkeypatch.setattr(replicated_backend, "FILE_HELD_MAX", handle.file.draft.weight)
    elif cause == "all memory":
        monkeypatch.setattr(replicated_backend, "HELD_MAX", handle.file.draft.held)
    else:
        nursery.start_soon(*{"close": (one.io.flush, handle), "read": (one.io.read, handle, 0, 99)}[cause])
    await trio.sleep(commits.NEXT_PART_S / 2)
    await two.put(obj, b"x;", flags=APPEND)
    await one.write(handle, 0, b"-way")
    await two.put(obj, b"y;", flags=APPEND)
    await one.io.flush(handle)
    assert b"mine;half-way" in await two.get(obj)


async def test_a_commit_that_has_waited_for_the_lock_does_not_split_an_append(autojump_clock, mount, nursery):
    one = mount()
    obj, handle = await appending_to(one)
    async with handle.file.lock:
        for call in (partial(one.io.write, handle, 0, b"half", expects_more=True), partial(one.io.flush, handle)):
            nursery.start_soon(call)
            await settled()
    await trio.sleep(commits.NEXT_PART_S / 2)
    assert await mount().get(obj) == b"old;"


async def test_a_part_that_was_the_last_is_committed_all_the_same(autojump_clock, mount):
    one = mount()
    obj, handle = await appending_to(one)
    await one.io.write(handle, 0, b"whole", expects_more=True)
    await one.io.flush(handle)
    assert await mount().get(obj) == b"old;mine;whole"


@pytest.mark.parametrize("seed", range(3))
async def test_all_arrive_in_each_writers_order_however_the_calls_interleave(mount, seed):
    mounts = [mount() for _ in range(3)]
    dice = random.Random(seed)
    seen = []
    obj = await mounts[0].create()

    async def work(writer):
        one = mounts[writer % 3]
        handle = await one.open(obj, APPEND)
        for number in range(12):
            await one.write(handle, 0, b"%d %d\n" % (writer, number))
            if dice.random() < 0.5:
                await one.io.flush(handle)
            if dice.random() < 0.3:
                seen.append(await one.get(obj))
        await one.io.release(handle)

    async with trio.open_nursery() as nursery:
        for writer in range(5):
            nursery.start_soon(work, writer)
    whole = await mount().get(obj)
    lines = [tuple(map(int, line.split())) for line in whole.splitlines()]
    assert sorted(lines, key=lambda line: line[0]) == [(writer, n) for writer in range(5) for n in range(12)]
    assert all(whole.startswith(each) for each in seen)


@pytest.mark.parametrize("loops", [1, 2])
async def test_mounts_that_append_in_a_loop_do_not_starve_a_slow_one(autojump_clock, mount, blocks, nursery, loops):
    slow = mount()
    put = blocks.put
    attempts = []
    obj = await slow.create()
    data = random.Random(1).randbytes(3 * BLOCK_BYTES)

    async def timed(sealed):
        attempts.extend([1] * (len(sealed) > 3))
        assert len(attempts) <= 8
        await trio.sleep(1.0 if len(sealed) > 3 else 0.1)
        await put(sealed)

    async def loop(one):
        while True:
            await one.put(obj, b".", flags=APPEND)

    blocks.put = timed
    slow.files.inodes.now = trio.current_time
    for _ in range(loops):
        nursery.start_soon(loop, mount())
    await slow.put(obj, data, flags=APPEND)
    assert data in await slow.get(obj)


async def test_a_pause_is_granted_once_and_no_time_asks_for_one(autojump_clock, mount):
    one = mount()
    began = trio.current_time()
    obj = await one.create()
    await one.service.setattr(ALICE, obj, sattr3(mtime=271_828))
    await one.put(obj, b".", flags=APPEND)
    assert trio.current_time() == began
    before = (await one.service.getattr(ALICE, obj)).obj_attributes
    noted = (await mount().service.note(ALICE, obj, pause_ms=3000)).obj_attributes
    await one.service.note(ALICE, obj, pause_ms=5)  # a quicker loser's comes and goes
    await one.service.note(ALICE, obj, pause_ms=-5)
    assert noted._replace(rdev=before.rdev) == before
    for _ in range(2):
        await one.put(obj, b".", flags=APPEND)
    assert trio.current_time() == began + 3


async def emptied_elsewhere(mount, flags=APPEND):
    one = mount(replicated=False)
    two = mount(replicated=False)
    obj = await one.create()
    handle = await one.open(obj, flags)
    await one.write(handle, 0, b"reported;")
    await one.io.flush(handle)
    await one.write(handle, 9, b"not yet;")
    await two.io.truncate((await two.open(obj, os.O_WRONLY | os.O_TRUNC)).file, sattr3(size=0), ALICE)
    return one, two, obj, handle


@pytest.mark.parametrize("noticed", ["by close", "by stat", "by an open"])
async def test_local_appends_go_on_in_a_file_that_another_mount_has_emptied(mount, noticed):
    one, _, obj, handle = await emptied_elsewhere(mount)
    if noticed == "by stat":
        one.files.cache((await one.service.getattr(ALICE, obj)).obj_attributes, 0.0)
    if noticed == "by an open":
        await one.open(obj, APPEND)
    await one.write(handle, 0, b"new;")
    await one.io.flush(handle)
    assert await one.get(obj) == b"not yet;new;"


async def test_local_appends_fail_if_the_other_mount_has_written(mount):
    one, two, obj, handle = await emptied_elsewhere(mount)
    await two.put(obj, b"theirs")
    with pytest.raises(StatusError, match="REMOTE"):
        await one.io.flush(handle)
    assert await two.get(obj) == b"theirs"


async def test_other_local_writes_that_an_open_drops_are_an_error(mount):
    one, _, obj, handle = await emptied_elsewhere(mount, os.O_WRONLY)
    await one.open(obj, APPEND)
    with pytest.raises(StatusError, match="REMOTE"):
        await one.io.flush(handle)


async def test_a_read_also_commits_the_append_that_arrives_right_after_its_commit(mount, monkeypatch):
    async def append_more(_obj):
        monkeypatch.undo()
        await mount().put(obj, b"theirs;", flags=APPEND)
        await one.write(handle, 0, b"more;")

    obj, handle = await appending_to(one := mount())
    monkeypatch.setattr(one.io.notes, "take_back", append_more)  # A commit may wait there, without the file's lock.
    assert await one.io.read(handle, 0, 99) == b"old;mine;theirs;more;"
