"""Random changes, failures, backups and restores of a contents folder, against a model of what each copy holds.

The model never reads a header.  It knows which changes each copy of a file has seen, and which of them the replicas
have.  From that it demands:

* A file gives bytes that it has had since its last sync, or an error.  A copy that lacks a committed change gives none.
* A file that is known to be current gives no error.
* stat shows the size and mtime that a read finds.
"""

import errno
import os
import random
import shutil
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from msgspec import structs

from qunfs.base import records
from qunfs.client.vfs import content_versions, power_cuts
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.content_versions import SYNCED
from qunfs.client.vfs.errors import FAILURES, StatusError
from qunfs.client.vfs.write_back import WriteBack
from qunfs.nfs.types import SET_TO_CLIENT_TIME, SETATTR3res, nfsstat3, sattr3
from qunfs.protocol.model.errors import OperationGivenUp
from tests.client.vfs.simulated_disk import BLOCK, SimulatedDisk
from tests.support.content_files import content_file
from tests.support.file_layers import ALICE
from tests.support.folder_copies import Site, committed_attributes, truncate
from tests.support.local_qu import CountingRows

FILES = 4
COPIES = 4
SIZE_MAX = 4 * BLOCK
NO_ZEROS = bytes([1, *range(1, 256)])


class Killed(BaseException):
    pass


class Held(NamedTuple):
    """What one folder has of a file.  Each write or truncation is a *change*, and has a number."""

    states: tuple[bytes, ...] = (b"",)
    """The bytes that it may have.  There are several until a read shows what an interrupted change has done."""
    is_mixed: bool = False
    """True if its blocks and its size may come from different states."""
    change: int = 0
    seen: frozenset[int] = frozenset({0})
    """The changes that it has, or has replaced.  It must give no bytes while the replicas are at any other."""
    sure: frozenset[int] = frozenset({0})
    """The versions of the replicas with which it must be readable."""
    version: int = 0
    """The last version that was sent for it."""
    is_put_back: bool = False
    """True if it was restored singly, of which a mount knows nothing before it opens the file."""

    def allows(self, data):
        if not self.is_mixed:
            return data in self.states
        blocks = [(start, data[start : start + BLOCK]) for start in range(0, len(data), BLOCK)]
        has_own_blocks = all(any(state.startswith(block, start) for state in self.states) for start, block in blocks)
        return has_own_blocks and len(data) >= min(map(len, self.states))


class Queue(WriteBack):
    """A write-back queue.  Its updates are applied at once, as to a delegated copy, and undone if they get lost."""

    refused = 0

    def __init__(self, before_sending):
        super().__init__()
        self.undoings = []
        self._before_sending = before_sending
        self._dropped = {}

    @property
    def spared(self):
        return self._dropped

    def report_lost_writes(self, to, has_lost=None):
        self._report = to

    def is_unsent(self, obj):
        return any(obj == queued for queued, _ in self.undoings)

    async def flush(self, obj=0):
        if self.undoings:
            self._before_sending()
            self.undoings.clear()

    def lose(self, first):
        """Undo the updates from number ``first`` on, and let the replicas have the others."""
        for obj, undo in reversed(self.undoings[first:]):
            undo()
            self.refused += 1
            self._dropped[obj] = self.refused
            self._report(obj)
        self.refusals_reported = self.refused
        self.undoings.clear()


class Model:
    def __init__(self, top, monkeypatch, seed):
        self.site = Site(top)
        self.chance = random.Random(seed)
        self.disk = SimulatedDisk(monkeypatch, self.chance, self._moment)
        self.counts = Counter()
        self.numbers = count(1)
        monkeypatch.setattr(content_versions, "secrets", SimpleNamespace(randbelow=lambda _: next(self.numbers)))
        self.folder = top / "first"
        self.folders = {self.folder: defaultdict(Held)}
        self.objects = []
        self.change_of = {0: 0}
        """The change that each version was made for."""
        self.truncations = set()
        """The versions that truncations have made."""
        self.foreign = set()
        """The versions on which a folder has built although another made them, so that its history lacks their run."""
        self.committed = defaultdict(frozenset)
        """The changes of each file that the replicas have ever had."""
        self.mark = 0
        """The folder's mark on the replicas."""
        self.dumps = []
        self.backup = iter(())
        self.copied = defaultdict(list)
        """The states of each file since the backup began to read it."""
        self.is_recovered = True
        self.moments_left = None
        """The number of steps after which the mount is killed."""
        self.fault = None
        """What will happen to the next SETATTR."""
        self.has_failed = False
        self.late = []

    @property
    def files(self):
        return self.folders[self.folder]

    def update(self, obj, **fields):
        held = self.files[obj] = self.files[obj]._replace(**fields)
        if "states" in fields:
            self.unsynced[obj] += held.states
            self.copied[obj] += held.states

    def begin_change(self, obj, changed):
        """Note that a change may take effect from now on.  Return the states that it leaves if it does."""
        held = self.files[obj]
        change = next(self.numbers)
        after = tuple(dict.fromkeys(map(changed, held.states)))
        self.update(obj, states=held.states + after, change=change, seen=held.seen | {change})
        return after

    def note_sync(self, *objects):
        for obj in objects:
            self.unsynced[obj] = list(self.files[obj].states)

    # --- the mount and the replicas ---------------------------------------------------------------------------------

    async def mount(self):
        self.endings = AsyncExitStack()
        store = self.endings.enter_context(closing(ContentStore(self.folder)))
        self.disk.use(self.folder)
        store.cuts.compare_mark(self.mark)
        store.syncing.publish = self._publish
        store.syncing.soon = lambda _: None  # Its task would sync at times that the seed does not decide.
        self.queue = Queue(self._moment)
        self.writes_back = self.chance.random() < 0.5
        self.m = self.site.mount(store, self.queue)
        self._setattr = self.m.service.setattr
        self.m.service.setattr = self._send
        self.handles = {}
        self.unsynced = {}
        self.note_sync(*self.objects)
        self.synced_dumps = len(self.dumps)
        await self.endings.enter_async_context(store.serving())

    async def _publish(self):
        self.mark = max(self.mark, self.m.store.cuts.mark)

    async def kill(self):
        async def nothing(is_last):
            pass

        self.disarm()
        self.finish_backup()
        self.late.clear()
        for file in self.m.files.all():
            file.local.close()
        self.m.store.syncing.checkpoint = nothing
        await self.endings.aclose()

    async def unmount(self):
        self.finish_backup()
        await self.close_all()
        await self._deliver_late()
        await self.m.io.close()
        await self.queue.flush()
        await self.endings.aclose()
        await self._publish()

    async def stop(self):
        await self.chance.choice([self.kill, self.unmount])()

    def disarm(self):
        self.moments_left = None
        self.fault = None

    def _moment(self):
        """Let a backup read on, or kill the mount, between two of its steps."""
        if self.moments_left == 0:
            raise Killed
        if self.moments_left is not None:
            self.moments_left -= 1
        if self.chance.random() < 0.6:
            next(self.backup, None)

    def _saved(self, obj):
        """Return a function that sets an object back to its present state on the replicas."""
        replicas = self.site.core.state.rows
        saved = list(replicas[obj].scan(b""))

        def set_back():
            replicas[obj] = CountingRows()
            for key, value in saved:
                replicas[obj].put(key, value)

        return set_back

    async def _send(self, who, obj, new, guard=None, version=0, _holes=0):
        self._moment()
        await self._deliver_late()
        held = self.files[obj]
        plain = version & ~SYNCED
        self.change_of.setdefault(plain, held.change)
        self.update(obj, sure=held.sure | {plain}, version=plain)
        apply = partial(self._apply, who, obj, new, guard, version)
        fault = self.fault
        self.fault = None
        if fault is None:
            if self.writes_back:
                self.queue.undoings.append((obj, partial(self._undo, obj, self._saved(obj), held.sure)))
            result = await apply()
            self._moment()
            return result
        await self.queue.flush()
        self.has_failed = True
        self.counts[fault] += 1
        if fault == "refused":
            return SETATTR3res(nfsstat3.NFS3ERR_ROFS)
        if fault == "unanswered":
            await apply()
        elif fault == "late" and new.wrote:
            self.late.append(apply)
        raise OperationGivenUp

    def _undo(self, obj, set_back, sure):
        set_back()
        self.update(obj, sure=sure)

    async def _apply(self, who, obj, new, guard, version):
        result = await self._setattr(who, obj, new, guard, version)
        plain = version & ~SYNCED
        if result.status is nfsstat3.NFS3_OK:
            self.committed[obj] |= {self.change_of[plain]}
            if not new.wrote:
                self.truncations.add(plain)
            if not new.wrote and new.size == 0:  # That replaces all earlier changes, and the header may not show it.
                self.update(obj, seen=self.files[obj].seen | self.committed[obj], sure=frozenset({plain}))
        return result

    async def _deliver_late(self):
        while self.late:
            await self.late.pop()()

    # --- programs ---------------------------------------------------------------------------------------------------

    async def check(self, obj):
        """Read a file, compare it with the model, and return whether it is usable."""
        files = self.m.files
        attributes = await committed_attributes(self.m, obj)
        files.cache(attributes, files.inodes.now())
        shown = files.seen_here(attributes)
        held = self.files[obj]
        version = attributes.generation & ~SYNCED
        is_current = self.change_of[version] in held.seen
        may_be_emptied = attributes.size == 0 and version not in held.sure
        if may_be_emptied:
            self.update(obj, sure=frozenset(), seen=held.seen | self.committed[obj], states=(*held.states, b""))
        data = await self._read(obj)
        if data is None:
            assert version not in held.sure, "a current file gives an error"
            assert is_current or attributes.size, "an outdated copy of an empty file gives an error"
            self.counts["error"] += 1
            return False
        assert (is_current and held.allows(data)) or (may_be_emptied and not data), "wrong bytes"
        is_latest = (version, self.change_of[version]) == (held.version, held.change)
        if version in self.truncations and is_latest and not held.is_mixed:
            assert len(data) == attributes.size, "a truncation is undone"
        self.counts["mixed" if held.is_mixed else "exact"] += 1
        if obj not in self.handles:
            self.update(obj, states=(data,), is_mixed=False, is_put_back=False)
            after = await committed_attributes(self.m, obj)
            found = {after.generation & ~SYNCED} - self.files[obj].sure
            self.foreign |= found
            self.update(obj, sure=self.files[obj].sure | found)
            if not (self.has_failed or held.is_put_back):
                assert (shown.size, after.size, shown.mtime) == (len(data), len(data), after.mtime)
        return True

    async def _read(self, obj):
        try:
            return await self.m.get(obj)
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_IO:
                raise
        return None

    async def open(self, obj):
        if obj not in self.handles:
            if not await self.check(obj):
                await self.resize(obj, 0)
            self.handles[obj] = await self.m.open(obj)
        return self.handles[obj]

    async def close(self, obj):
        if obj in self.handles:
            await self.m.io.release(self.handles.pop(obj))

    async def close_all(self):
        for obj in list(self.handles):
            await self.close(obj)

    def _new_bytes(self):
        size = self.chance.choice([9, 9, 300, 2 * BLOCK])
        return self.chance.randbytes(self.chance.randint(1, size)).translate(NO_ZEROS)

    async def write(self, obj):
        handle = await self.open(obj)
        size = handle.file.size
        appends = size < SIZE_MAX and self.chance.random() < 0.6
        at = size if appends else self.chance.randint(0, min(size, SIZE_MAX))
        new = self._new_bytes()
        after = self.begin_change(obj, partial(written, at=at, new=new))
        await self.m.write(handle, at, new)
        self.update(obj, states=after)
        if self.chance.random() < 0.15:
            await self.fsync(obj)
        if self.chance.random() < 0.6:
            await self.close(obj)

    async def fsync(self, obj):
        await self.m.io.fsync(await self.open(obj))
        self.note_sync(obj)

    async def commit(self, obj):
        await self.m.io.commit((await self.open(obj)).file)

    async def truncate(self, obj):
        size = self.chance.choice([0, self.chance.randrange(30), self.chance.randrange(SIZE_MAX)])
        if self.chance.random() < 0.5:
            await self.open(obj)
        if size == 0 or obj in self.handles or await self.check(obj):
            await self.resize(obj, size)
            if size == 0 and self.chance.random() < 0.6:
                await self.write(obj)

    async def resize(self, obj, size):
        before = self.files[obj].states
        after = self.begin_change(obj, lambda state: state[:size].ljust(size, b"\0"))
        try:
            await truncate(self.m, obj, size)
        except StatusError:
            self.update(obj, states=before)
            raise
        self.update(obj, states=after)

    async def create(self, obj=None):
        """Write a new file in place of another."""
        if obj is not None:
            await self.close(obj)
            self.objects.remove(obj)
            self.m.store.discard(obj)
        new = await self.m.create(b"%d" % next(self.numbers))
        self.objects.append(new)
        self.note_sync(new)
        await self.write(new)

    async def touch(self, obj):
        """Change the file's mtime from another mount, and the content file's mode and times behind qunfs's back."""
        await self.queue.flush()
        await self._setattr(ALICE, obj, sattr3(mtime=self.chance.choice([5, 1 << 62, SET_TO_CLIENT_TIME])))
        with suppress(FileNotFoundError):
            path = content_file(self.folder, obj)
            path.chmod(self.chance.choice([0o600, 0o700, 0o1666]))
            os.utime(path, self.chance.choice([None, (5, 5)]))

    # --- the background ---------------------------------------------------------------------------------------------

    async def checkpoint(self, _obj):
        await self.m.store.syncing.checkpoint()
        self.note_sync(*self.objects)
        self.synced_dumps = len(self.dumps)

    async def send_queue(self, _obj):
        await self._deliver_late()
        await self.queue.flush()

    async def recover(self, _obj=None):
        """Run the pass after which other mounts see what this one does."""
        await self.m.io.recovery.run()
        for obj in self.objects:
            if not (self.has_failed or obj in self.handles) and self.m.store.has(obj):
                attributes = await committed_attributes(self.m, obj)
                if await self.check(obj):
                    assert attributes.size == len(self.files[obj].states[0])

    async def settle(self):
        """Wait for the recovery from a power cut.  Before its end, an old file may pass for one that lost writes."""
        if not self.is_recovered:
            await self.close_all()
            await self.recover()
            for obj in self.objects:
                await self.check(obj)
            await self.queue.flush()
            self.is_recovered = True

    # --- failures ---------------------------------------------------------------------------------------------------

    async def crash(self, _obj=None):
        await self.kill()
        is_cut = self.chance.random() < 0.5
        if is_cut or self.chance.random() < 0.5:
            self.queue.lose(self.chance.choice([0, self.chance.randint(0, len(self.queue.undoings))]))
        if is_cut:
            self.counts["cut"] += 1
            self.disk.cut()
            for obj in self.objects:
                if len(states := tuple(dict.fromkeys(self.unsynced[obj]))) > 1:
                    self.update(obj, states=states, is_mixed=True)
            del self.dumps[self.synced_dumps :]  # The cut would excuse any loss of their versions.
            self.is_recovered = False
        await self.mount()

    async def lose_lease(self, _obj):
        await self.close_all()
        self.queue.lose(0)

    async def restart(self, _obj):
        await self.unmount()
        await self.mount()

    # --- backups and restores ---------------------------------------------------------------------------------------

    async def back_up(self, _obj):
        await self.settle()
        self.finish_backup()
        self.backup = self._backing_up(self.chance.choice(["tar", "cp", "rsync"]))
        if self.chance.random() < 0.2:
            self.finish_backup()

    def finish_backup(self):
        for _ in self.backup:
            pass

    def _backing_up(self, tool):
        """Copy the mounted folder, and yield wherever the mount can get ahead of the tool."""
        target = self.site.top / str(next(self.numbers))
        shutil.copytree(self.folder, target, ignore=shutil.ignore_patterns("??", "removed-*"))
        files = defaultdict(Held)
        for obj in self.objects[::-1]:  # The last one is the most likely to change next.
            files[obj] = self.files[obj]
            with suppress(FileNotFoundError), content_file(self.folder, obj).open("rb") as source:
                data, files[obj] = yield from self._copying(obj, source.fileno(), tool)
                put(content_file(target, obj), data)
        self._add_folder(target, files)

    def _copying(self, obj, fd, tool):
        """Read a content file block by block.  Return its bytes, and what they hold."""
        self.copied[obj] = list(self.files[obj].states)
        size = 1 << 20 if tool == "cp" else os.fstat(fd).st_size
        for _ in range(self.chance.choice([1, 1, 1, 20])):
            yield
        first = self.files[obj]
        data = b""
        while block := os.pread(fd, min(BLOCK, size - len(data)), len(data)):
            data += block
            yield
            if len(block) < BLOCK:
                break
        states = self.copied[obj]
        if len(data) < size and tool == "rsync":
            return (yield from self._copying(obj, fd, tool))
        if len(data) < size and tool == "tar":  # It pads a file that has shrunk, and tells the user.
            data = data.ljust(size, b"\0")
            states += [state.ljust(size, b"\0") for state in (*states, b"")]
        if data == os.pread(fd, 1 << 20, 0):
            return data, self.files[obj]
        self.counts["torn"] += 1
        if first == self.files[obj] and first.change in self.committed[obj] and len(data) < os.fstat(fd).st_size:
            return data, first._replace(sure=frozenset())  # It lacks committed bytes, since its size was read first.
        return data, first._replace(states=tuple(dict.fromkeys(states)), is_mixed=True, sure=frozenset())

    def _add_folder(self, folder, files):
        """Old folders stay on the disk, since a copy that got their inode numbers would pass for the original."""
        self.folders[folder] = files
        if len(self.folders) > COPIES:
            del self.folders[self.chance.choice([each for each in self.folders if each not in (folder, self.folder)])]

    async def _other_folder(self):
        await self.settle()
        self.finish_backup()
        others = [each for each in self.folders if each != self.folder]
        if not others:
            await self.back_up(None)
            return await self._other_folder()
        return self.chance.choice([others[-1], *others])

    async def switch(self, _obj):
        """Mount another copy, which may have the inode numbers of the original, as a snapshot of the disk does."""
        other = await self._other_folder()
        await self.stop()
        self.folder = other
        note = records.load(power_cuts.Note, (other / power_cuts.NAME).read_bytes())
        if note.mark < self.mark and self.chance.random() < 0.5:
            power_cuts.save(other, structs.replace(note, data=(other / "data").stat().st_ino, cache="earlier"))
        await self.mount()

    def _taken_from(self, other, obj):
        """This folder's history may lack the runs which show that the file is ahead of restored replicas."""
        held = self.folders[other][obj]
        self.foreign.add(held.version)
        return held._replace(sure=held.sure & {held.version})

    async def restore_data(self, _obj):
        other = await self._other_folder()
        await self.stop()
        (self.folder / "data").rename(self.site.top / str(next(self.numbers)))
        shutil.copytree(other / "data", self.folder / "data")
        for obj in self.objects:
            self.files[obj] = self._taken_from(other, obj)
        await self.mount()

    async def restore_file(self, obj):
        """Put back or delete one file under the mount.  If it is open, a commit must then fail or have all writes."""
        other = await self._other_folder()
        if self.chance.random() < 0.5:
            await self.open(obj)
        await self.send_queue(obj)
        if obj in self.handles:  # Otherwise the restore could undo a change whose outcome the mount has not learned.
            await self.m.io.contents.fetch(self.handles[obj].file, ALICE)
        await self.checkpoint(obj)  # Otherwise a power cut would excuse the old file.
        live = self.files[obj]
        was_dirty = obj in self.handles and self.handles[obj].file.dirty
        path = content_file(self.folder, obj)
        source = content_file(other, obj)
        is_deleted = not source.exists() or self.chance.random() < 0.3
        # A copy that was made since the last commit has the same header, so only its inode can give it away.
        if was_dirty or is_deleted or self.chance.random() < 0.5:
            path.unlink(missing_ok=True)
        self.files[obj] = Held()
        if not is_deleted:
            put(path, source.read_bytes())
            self.files[obj] = self._taken_from(other, obj)._replace(is_put_back=True)
        self.disk.restored(path)
        self.note_sync(obj)
        if obj in self.handles:
            await self._write_after_restore(obj, live, was_dirty)

    async def _write_after_restore(self, obj, live, was_dirty):
        handle = self.handles[obj]
        with suppress(OSError, StatusError):
            assert live.allows(await self.m.io.read(handle, 0, 1 << 20))
        change = partial(written, at=0, new=self._new_bytes())
        version = (await committed_attributes(self.m, obj)).generation & ~SYNCED
        is_current = self.change_of[version] in self.files[obj].seen
        after = self.begin_change(obj, change)
        self.unsynced[obj] += live.states
        try:
            try:
                await self.m.write(handle, 0, change.keywords["new"])
            finally:
                await self.close(obj)
        except (OSError, StatusError) as error:
            assert getattr(error, "errno", errno.EIO) == errno.EIO  # noqa: PT017 - it may succeed as well
            self.counts["restore noticed"] += 1
        else:
            states = tuple(map(change, live.states)) + (after if is_current and not was_dirty else ())
            held = self.files[obj]
            seen = held.seen | live.seen | self.committed[obj]
            self.update(obj, states=states, seen=seen, sure=frozenset({held.version}))

    async def dump(self, obj):
        await self.settle()
        await self.send_queue(obj)
        self.dumps.append((self.mark, [self._saved(each) for each in self.objects]))

    async def load(self, _obj):
        await self.settle()
        if self.dumps:
            await self.stop()
            del self.dumps[self.chance.randint(max(1, len(self.dumps) - 2), len(self.dumps)) :]
            self.mark, objects = self.dumps[-1]
            for set_back in objects:
                set_back()
            for files in self.folders.values():
                files.update({obj: held._replace(sure=held.sure - self.foreign) for obj, held in files.items()})
            self.counts["load"] += 1
            await self.mount()

    async def step(self):
        chance = self.chance
        can_fail = {
            self.write: 30,
            self.check: 14,
            self.truncate: 16,
            self.close: 3,
            self.commit: 2,
            self.fsync: 2,
            self.create: 3,
            self.checkpoint: 2,
            self.send_queue: 2,
            self.recover: 2,
        }
        others = {
            self.touch: 3,
            self.crash: 4,
            self.lose_lease: 1,
            self.restart: 1,
            self.back_up: 6,
            self.switch: 2,
            self.restore_data: 1,
            self.restore_file: 3,
            self.dump: 2,
            self.load: 1,
        }
        weights = can_fail | others
        (operation,) = chance.choices(list(weights), list(weights.values()))
        if chance.random() < 0.6 and not self.has_failed:  # Faults often need several steps on the same file.
            chance.shuffle(self.objects)
        self.has_failed = False
        if operation in can_fail:
            self.moments_left = chance.randrange(7) if chance.random() < 0.15 else None
            self.fault = chance.choice(["refused", "given up", "unanswered", "late"]) if chance.random() < 0.3 else None
        try:
            await operation(self.objects[-1])
        except Killed:
            await self.crash()
        except FAILURES:
            if not self.has_failed:
                raise
        self.disarm()


def written(state, at, new):
    return state[:at].ljust(at, b"\0") + new + state[at + len(new) :]


def put(path, data):
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)


@pytest.mark.full(cases=["0", "1"])
@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
async def test_no_wrong_byte_and_no_error_on_a_current_file(tmp_path, monkeypatch, seed):
    model = Model(tmp_path, monkeypatch, seed)
    await model.mount()
    try:
        for _ in range(FILES):
            await model.create()
        for _ in range(1000):
            await model.step()
    finally:
        await model.kill()
    kinds = ["exact", "mixed", "error", "cut", "torn", "load", "restore noticed", "refused", "unanswered", "late"]
    assert [kind for kind in kinds if not model.counts[kind]] == []
