"""Restore files from a snapshot by creating new objects with its attributes and root hashes.  No file data is copied.

Each file and each missing directory is created under a temporary name, as a *draft*, and is renamed when it is
complete.  So anything with a final name is complete, and an interrupted restore finds its drafts when it is rerun.  It
finishes those that it can use, and removes the rest (see :mod:`drafts`).  The files of a directory share their updates
(see :mod:`chains`).  Updates of one directory cannot overlap, so many directories are restored at once.

If the replicas refuse a step, only that name is skipped.  Full disks and an expired snapshot end the restore.

Throughout, ``old`` refers to the snapshot and ``live`` to the current file system.

A parameter ``old`` is an object's id in the snapshot, ``item`` is its metadata there, and ``there`` is the live object
that has its name now.  ``where`` is the id of a live directory.  A restore is *in place* if it restores a path to that
same path.
"""

import stat
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

import trio

from qunfs.client.driver.run_queue import runs_concurrently
from qunfs.maintenance.dump.lines import ObjectMetadata
from qunfs.maintenance.mirror.namespace import is_local
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import chains
from qunfs.maintenance.snapshots.drafts import EXACT, draft_name, drafts_in, is_draft, remove_draft
from qunfs.maintenance.snapshots.pin_check import PinCheck
from qunfs.maintenance.snapshots.restore_result import RestorePlan, RestoreResult
from qunfs.maintenance.snapshots.table import MalformedSnapshot
from qunfs.maintenance.snapshots.tree_diff import (
    FROM_THE_ROOT,
    Change,
    ObjectError,
    Pair,
    Path,
    SubtreeCopy,
    changes,
    differences,
    follow,
    list_directory,
    pairs,
    path_text,
)
from qunfs.maintenance.snapshots.volume_check import check_volumes
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.scrubbing import Scrub
from qunfs.net.blocks.messages import NAMES_MAX
from qunfs.nfs.calls import NEAR_MAX
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_NOREPLACE, CREATE3res, ftype3, nfsstat3, sattr3
from qunfs.objects import acl
from qunfs.objects.codes import REPLICATED
from qunfs.objects.contents import is_root
from qunfs.objects.ids import is_directory
from qunfs.objects.state import NO_EXTENSION
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError

DIFFERS: Final = "it exists and differs, and is left as it is"
_LOST_BLOCKS: Final = "the snapshot has lost some of its blocks, so it cannot be read in full"
_LEFT_BEHIND: Final = "an interrupted restore has left this, with files that are not this snapshot's; move or remove it"
FILES_TOGETHER: Final = 32
"""Number of a directory's files that are prepared at a time.  They fill four chains, since each holds eight."""
_DIRECTORIES_AT_ONCE: Final = 32
_LISTED_MAX: Final = 1000
"""Maximum number of paths for which the result gives a reason."""
_OK: Final = nfsstat3.NFS3_OK


class Destination(NamedTuple):
    """A name in a live directory.  ``there`` is the object that had this name when the directory was read, if any."""

    where: int
    name: bytes
    there: int | None = None
    above: Destination | None = None
    """The directory's own name, for messages.  None for the root."""

    def below(self, where: int, name: bytes, there: int | None = None) -> Destination:
        """Return a name in the directory ``where``, which has this name or will get it."""
        return Destination(where, name, there, self)


@dataclass(slots=True)
class _OpenDirectory:
    """A directory being restored.  ``obj`` is the live directory, which may still have its temporary name."""

    old: int
    obj: int
    place: Destination
    entries: Iterator[tuple[bytes, int]]
    is_fresh: bool
    """True if this run has created it, so that it is private, and has neither other entries nor a default ACL."""
    parent: _OpenDirectory | None = None
    files: list[tuple[int, Destination]] = field(default_factory=list)
    """Entries that wait for more files to share their updates."""
    subdirectories: int = 0
    """Number of its subdirectories that have been met so far."""
    unfinished: int = 1
    """Number of its open subdirectories, plus one until all its files are restored."""


class _Draft(NamedTuple):
    """A non-directory of the snapshot that is to be created at ``place``."""

    old: int
    item: ObjectMetadata
    place: Destination


class Restore:
    """A restore that merges a snapshot into the existing files.  Methods raise LocalError and OSError."""

    _is_exact = False

    def __init__(
        self,
        survey: ReferenceScan,
        old: SubtreeCopy,
        live: SubtreeCopy,
        service: MetadataService,
        pinned: PinCheck,
        head: bytes,
        overwrite: bool,
        on_progress: Callable[[str], None],
    ) -> None:
        self._old = old
        self._live = live
        self._service = service
        self._pinned = pinned
        self._head = head
        """Name of the snapshot's header block, from which the temporary names are derived."""
        self._overwrite = overwrite or self._is_exact
        self._on_progress = on_progress
        self._survey = survey
        self._run_sequences = partial(chains.run_sequences, service.core, survey.core.protocol)
        self._damaged: set[int] = set()
        """Ids of the snapshot's files that have lost blocks."""
        self._links: dict[int, int] = {}
        """Map from each hard-linked file of the snapshot to its live counterpart."""
        self._mislinked: set[Pair] = set()
        """Pairs of a snapshot's file and a live file that differ only in which names are hard links of each other."""
        self._shared_target: int | None = None
        """Id of a shared target directory, such as /tmp, whose owner and mode must not change."""
        self._linking: WeakValueDictionary[int, trio.Lock] = WeakValueDictionary()
        """Map from each hard-linked file that is being restored to the lock that its names take in turn."""
        self._reading = trio.Lock()
        """Lock for reading more of the live file system, because walks share one list of objects to read."""
        self._resumable: list[_OpenDirectory] = []
        """Stack of the open directories that have unread entries and no task."""
        self._tasks = 0
        self._is_in_place = False
        self.done: Final = RestoreResult()

    async def run(
        self,
        path: Path,
        along: list[int],
        to: Path | None = None,
        approve: Callable[[RestorePlan], Awaitable[bool]] | None = None,
    ) -> RestoreResult:
        """Restore ``path`` from the snapshot, in place or at ``to``, unless ``approve`` rejects the plan.

        ``along`` holds the ids of the snapshot's objects along ``path``, starting with the root.
        """
        target = path if to is None else to
        self._is_in_place = to in (None, path)
        await self._old.read(along[-1])
        for draft in drafts_in(self._old):  # The snapshot was taken during another restore.
            self._old.rows("DELETE FROM entry WHERE dir = ? AND name = ?", *draft)
        found = await follow(self._live.core, target)
        # ``found`` begins with the root, so it is longer than ``target`` only if the whole target exists.
        there = found[-1] if len(found) > len(target) else None
        if there is not None:
            await self._live.read(there)
            self._is_in_place |= there == along[-1] and self._live.is_volume(there)  # The volume was only renamed.
        elif not is_directory(found[-1]) or (not self._is_in_place and len(found) < len(target)):
            raise LocalError(
                f"{path_text(target[:-1])} is not a directory; create it, or choose another --to ({FROM_THE_ROOT})"
            )
        await self._find_damaged_files(along[-1], there)
        self._plan(changes(self._old, self._live, target, (along[-1], there), self._links), target, along[-1], there)
        await check_volumes(self._old, self._live, path, to, (along, found), self._is_merged)
        if approve is None or await approve(self.done.plan):
            place = Destination(found[0], b"")
            for depth, name in enumerate(target, 1):
                place = place.below(found[depth - 1], name)
                # This ancestor of the target is missing from the live tree.
                if len(found) == depth < len(target):
                    found.append(await self._make_parent(along[depth], place))
            await self._restore(along[-1], place._replace(there=there))
            await self._remove_drafts(along, found[: len(target)])
        return self.done

    async def _remove_drafts(self, along: list[int], above: list[int]) -> None:
        """Remove or report the drafts of earlier runs, in the target and in the live directories ``above`` it."""
        service = self._service
        found = drafts_in(self._live)
        for where in above:
            found += [(where, name) for name in await list_directory(service, where) if is_draft(name)]
        if not found:
            return
        objects = [*along, *(old for (old,) in self._old.each("SELECT id FROM object"))]
        origins = {draft_name(self._head, old): old for old in objects}
        for where, name in found:
            with SubtreeCopy(self._live.core, self._survey.holders.quorums.n, self._on_progress) as live:
                await remove_draft(service, self._old, live, origins, where, name)
        left = [(where, name) for where, name in found if (await service.find(SUPERUSER, where, name)).object]
        for path, (_, name) in zip(await self._survey.paths([where for where, _ in left]), left, strict=True):
            self.done.reasons[f"{path.rstrip('/')}/{name.decode()}"] = _LEFT_BEHIND

    def _plan(self, found: Iterable[Change], target: Path, old: int, there: int | None) -> None:
        """Record in ``done.plan`` what the restore will do about each change."""
        plan = self.done.plan
        top = self._live.item(there)
        if top and top.attributes.is_directory and not self._is_in_place:
            has_other_owner = top.attributes.uid != self._item(old).attributes.uid and any(self._live.entries(there))
            self._shared_target = there if has_other_owner or top.attributes.mode & stat.S_ISVTX else None
        for change in found:
            old_id, live_id = change.pair
            is_shared_target = live_id and live_id == self._shared_target
            if not old_id or self._obstacle(old_id, self._item(old_id), self._live.item(live_id)) or is_shared_target:
                if not any(map(is_draft, change.path[len(target) :])):
                    plan.add("leave", change)
            else:
                plan.add("replace" if live_id else "restore", change)
                if change.what == ["links"]:
                    self._mislinked.add(change.pair)
        plan.mixes = "leave" in plan.names and (len(plan.names) > 1 or (self._overwrite and is_directory(old)))

    def _is_merged(self, _path: Path) -> bool:
        """Return whether the live directory at a path stays, and receives the snapshot's entries."""
        return True

    def _obstacle(self, old: int, item: ObjectMetadata, there: ObjectMetadata | None) -> str | None:
        """Return why the snapshot's object ``old`` cannot be restored over ``there``, or None if it can."""
        if is_local(item.attributes):
            return "its contents were local, so the snapshot lacks them"
        if there and there.attributes.is_directory and not is_directory(old):
            return "a directory has this name, and is left as it is; move that away, or give another --to"
        if there and not self._overwrite:
            return DIFFERS
        if there and old in self._damaged:
            return "the snapshot has lost some of its blocks, so it is left as it is"
        return None

    async def _restore(self, old: int, place: Destination) -> None:
        if is_directory(old):
            await self._restore_tree(old, place)
        else:
            await self._restore_files([(old, place)])

    async def _find_damaged_files(self, old: int, live: int | None) -> None:
        """Find the snapshot's files with lost blocks, so that no live file is replaced by an unreadable one.

        A server detects corruption only when it reads a block.  So the blocks of files that will overwrite others are
        read, whereas the rest are only checked for presence.
        """
        await self._check_blocks(self._replacing(old, live), quick=False)
        await self._check_blocks(self._old.roots(), quick=True)
        self._damaged.update(self._survey.inventory.hurt(-1))

    async def _check_blocks(self, roots: Iterable[tuple[int, bytes]], *, quick: bool) -> None:
        inventory = self._survey.inventory
        scrub = Scrub(self._survey, quick=quick, dry_run=True)
        for obj, root in roots:
            if is_root(root, 1):
                inventory.take_root(obj, root)
            else:  # Block servers would close the connection at each request for it.
                self._damaged.add(obj)
        await self._survey.read_trees()
        seen = 0
        total = inventory.blocks()
        for names in inventory.names(NAMES_MAX):
            await scrub.check(names, seen, total)
            seen += len(names)

    def _replacing(self, old: int, live: int | None) -> Iterator[tuple[int, bytes]]:
        """Yield the id and root hash of each snapshot file that will overwrite different live contents."""
        if not self._overwrite:
            return
        for old_id, live_id in pairs(self._old, self._live, (old, live), []):
            was = self._old.item(old_id)
            there = self._live.item(live_id)
            if not (old_id and was and there):
                continue
            if was.attributes.store == REPLICATED and was.target not in (b"", there.target):
                yield old_id, was.target

    # ---- directories

    async def _make_parent(self, old: int, place: Destination) -> int:
        """Recreate a missing ancestor directory of the restored path, without its other entries."""
        await self._old.reader.alone(old)
        obj, _ = await self._draft_directory(old, place)
        await self._restore_volume(old, obj, place)
        await self._finish_directory(old, obj, place)
        return obj

    async def _restore_tree(self, old: int, place: Destination) -> None:
        """Restore a directory tree.  The traversal is iterative, because a tree can be arbitrarily deep."""
        if top := await self._enter(old, place):
            if not top.is_fresh:
                self._find_links_in_drafts(old, top.obj)
            async with trio.open_nursery() as nursery:
                self._offer(nursery, top)
            await self._finish_directory(top.old, top.obj, top.place, top.is_fresh)

    def _find_links_in_drafts(self, old: int, live: int) -> None:
        """Find the hard-linked files that an interrupted restore has left in the drafts below a directory.

        This cannot wait until each draft is opened, because another directory may need the file first.
        """
        pending = [(old, live, False)]
        while pending:
            old, live, is_in_draft = pending.pop()
            for name, entry in self._old.entries(old):
                if is_directory(entry):
                    named = self._live.child(live, name) or 0
                    draft = self._live.child(live, self._draft(entry)) or 0
                    if is_directory(named):
                        pending.append((entry, named, is_in_draft))
                    elif is_directory(draft):
                        pending.append((entry, draft, True))
                elif is_in_draft and self._item(entry).attributes.nlink > 1:
                    named = self._live.child(live, name) or 0
                    there = self._live.item(named)
                    if there and not differences(self._item(entry), there):
                        self._links.setdefault(entry, named)

    def _offer(self, nursery: trio.Nursery, directory: _OpenDirectory) -> None:
        """Leave a directory's remaining entries to the next free task."""
        self._resumable.append(directory)
        if self._tasks < _DIRECTORIES_AT_ONCE:
            self._tasks += 1
            nursery.start_soon(self._work, nursery)

    async def _work(self, nursery: trio.Nursery) -> None:
        """Restore entries until none are on offer.  Going depth first keeps the number of open directories small."""
        runs_concurrently.set(True)
        while self._resumable:
            directory = self._resumable.pop()
            if found := await self._restore_up_to_subdirectory(directory):
                await self._descend(nursery, directory, *found)
            else:
                await self._leave(directory)
        self._tasks -= 1

    async def _descend(self, nursery: trio.Nursery, parent: _OpenDirectory, old: int, place: Destination) -> None:
        """Open a subdirectory for this task, and offer the rest of its parent to others."""
        parent.unfinished += 1
        parent.subdirectories += 1
        # A new subdirectory gets its parent's preferred quorum until a reply shows that the parent has NEAR_MAX
        # subdirectories.  So the first ones are created one at a time, and the later ones spread over the servers.
        must_wait = parent.subdirectories <= NEAR_MAX
        if not must_wait:
            self._offer(nursery, parent)
        below = None
        with self._reporting(place):
            below = await self._enter(old, place)
        if must_wait:
            self._offer(nursery, parent)
        if below:
            below.parent = parent
            self._resumable.append(below)
        else:
            await self._leave(parent)

    async def _restore_up_to_subdirectory(self, directory: _OpenDirectory) -> tuple[int, Destination] | None:
        """Go through a directory's entries, and return the next subdirectory, or None once all files are restored."""
        for name, old in directory.entries:
            there = None if directory.is_fresh else self._live.child(directory.obj, name)
            place = directory.place.below(directory.obj, name, there)
            if is_directory(old):
                return old, place
            directory.files.append((old, place))
            if len(directory.files) == FILES_TOGETHER:
                await self._restore_files(directory.files, directory.is_fresh)
                directory.files.clear()
        await self._restore_files(directory.files, directory.is_fresh)
        return None

    async def _leave(self, directory: _OpenDirectory) -> None:
        """Count a part of a directory as done, and finish each directory below the top that this completes."""
        directory.unfinished -= 1
        while directory.parent and not directory.unfinished:
            with self._reporting(directory.place):
                await self._finish_directory(directory.old, directory.obj, directory.place, directory.is_fresh)
            directory = directory.parent
            directory.unfinished -= 1

    async def _enter(self, old: int, place: Destination) -> _OpenDirectory | None:
        """Start restoring a directory, or return None if a file that must stay has its name."""
        there = self._live.item(place.there)
        if there is None:
            place = place._replace(there=None)
        elif not there.attributes.is_directory and not self._overwrite:
            self._skip(place, DIFFERS)
            return None
        if place.there and is_directory(place.there):
            obj = place.there
            is_fresh = False
        else:
            obj, is_fresh = await self._draft_directory(old, place)
        await self._restore_volume(old, obj, place)
        return _OpenDirectory(old, obj, place, self._old.entries(old), is_fresh)

    async def _restore_volume(self, old: int, obj: int, place: Destination) -> None:
        """Turn a directory that takes the place of a volume into a volume, before it gets any entries."""
        if obj == old or not (self._is_in_place and self._old.is_volume(old)):
            return
        status = (await self._service.make_volume(SUPERUSER, obj)).status
        if status in (nfsstat3.NFS3ERR_NOTEMPTY, nfsstat3.NFS3ERR_XDEV):
            self._note(place, "it is no longer a volume; move it, or the volume around it, away and restore it again")
        else:
            self._check(status, place)
            self.done.volumes.append(self._text(place))

    async def _make_private(self, place: Destination, private: sattr3) -> CREATE3res:
        """Create a directory with these attributes, and undo what it inherits from a default ACL."""
        made = await self._service.mkdir(SUPERUSER, place.where, place.name, private)
        if made.status is _OK and made.obj_attributes and made.obj_attributes.extension.default_acl:
            for name in acl.NAMES:
                self._check((await self._service.removexattr(SUPERUSER, made.obj, name)).status, place)
            self._check((await self._service.setattr(SUPERUSER, made.obj, private)).status, place)
        return made

    async def _draft_directory(self, old: int, place: Destination) -> tuple[int, bool]:
        """Create a directory under its temporary name, or reuse one left by an interrupted restore.

        Return its id, and whether it is new.
        """
        draft = self._draft(old)
        made = await self._make_private(place._replace(name=draft), chains.PRIVATE)
        if made.status is not nfsstat3.NFS3ERR_EXIST:
            return self._made(made, place), True
        found = await self._service.lookup(SUPERUSER, place.where, draft)
        owners = (SUPERUSER.uid, self._item(old).attributes.uid)
        if not (found.obj_attributes and is_directory(found.object) and found.obj_attributes.uid in owners):
            raise ObjectError(
                f"cannot use {self._text(place._replace(name=draft))} as the staging directory: "
                "it exists, and no restore created it; move it away"
            )
        async with self._reading:
            await self._live.read(found.object)
        for change in changes(self._old, self._live, (), (old, found.object), self._links):
            if self._is_exact and change.kind == "added" and not any(map(is_draft, change.path)):
                raise ObjectError(
                    f"cannot reuse the staging directory {self._text(place._replace(name=draft))}: "
                    "it has files that are not in the snapshot; move it away"
                )
        return found.object, False

    async def _finish_directory(self, old: int, obj: int, place: Destination, is_fresh: bool = False) -> None:
        """Finish a directory by setting its attributes and its final name.

        A directory that already existed keeps its attributes, unless the restore overwrites.
        """
        item = self._item(old)
        was = self._live.item(obj)
        is_new = obj != place.there
        # A rename cannot replace a file with a directory.
        renaming = self._renaming(old, obj, place) if is_new and not place.there else []
        refused = None
        if is_new or (self._overwrite and obj != self._shared_target):
            live = None if is_fresh else (await self._service.getattr(SUPERUSER, obj)).obj_attributes
            # Remove changed values too, or old and new ones together could exceed the size limit.
            calls = [chains.remove_xattr(obj, name) for name, _ in set(was.xattrs if was else ()) - set(item.xattrs)]
            calls += chains.fill(obj, live.extension if live else NO_EXTENSION, item, 0)
            refused = (await self._run_sequences([calls + renaming])).get(0)
            if refused and refused.call.method != chains.RENAME:
                with self._reporting(place):
                    self._check(refused.status, place)
        if renaming and not refused:
            self._count(place)
        elif is_new:
            if place.there:
                self._check((await self._service.remove(SUPERUSER, place.where, place.name)).status, place)
            await self._name(old, place, RENAME_NOREPLACE)
        elif not (was and differences(item, was)) or (self._overwrite and obj == self._shared_target):
            self.done.unchanged += 1
        elif self._overwrite:
            self.done.replaced += 1
        else:
            self._skip(place, DIFFERS)

    # ---- files of all other types

    async def _restore_files(self, files: Iterable[tuple[int, Destination]], is_fresh: bool = False) -> None:
        """Restore names of non-directories in one directory.  For ``is_fresh``, see :class:`_OpenDirectory`."""
        drafts: list[_Draft] = []
        for old, place in files:
            item = self._item(old)
            there = self._live.item(place.there) if place.there else None
            if not await self._is_due(old, item, place, there):
                continue
            draft = _Draft(old, item, place if there else place._replace(there=None))
            if item.attributes.nlink > 1:
                async with self._linking.setdefault(old, trio.Lock()):
                    if not await self._link(draft):
                        await self._create([draft], is_fresh)
            else:
                drafts.append(draft)
        await self._create(drafts, is_fresh)
        self._on_progress(f"{self.done.made + self.done.replaced + self.done.unchanged} names restored")

    async def _is_due(self, old: int, item: ObjectMetadata, place: Destination, there: ObjectMetadata | None) -> bool:
        """Return whether to restore a name, and otherwise count it as unchanged or skipped."""
        is_same = there and not differences(item, there) and (old, place.there) not in self._mislinked
        if is_same:
            self.done.unchanged += 1
        elif why := self._obstacle(old, item, there):
            self._skip(place, why)
            return False
        if old in self._damaged:
            self._note(place, _LOST_BLOCKS)
        return not is_same

    async def _create(self, drafts: list[_Draft], is_fresh: bool, may_retry: bool = True) -> None:
        """Create, fill and rename files, with as few updates as they fit into."""
        has_contents = any(chains.has_contents(draft.item) for draft in drafts)
        stored = await self._pinned.lately() if has_contents else 0
        objects: list[int] = []
        sequences: list[list[Call]] = []
        for old, item, place in drafts:
            obj, creation = chains.create(self._survey.core, place.where, self._draft(old), item)
            calls = [creation]
            if not is_fresh and item.attributes.type != ftype3.NF3LNK:  # It may inherit from a default ACL.
                calls.append(chains.remove_xattr(obj, acl.ACCESS_NAME))
            objects.append(obj)
            sequences.append(calls + chains.fill(obj, NO_EXTENSION, item, stored) + self._renaming(old, obj, place))
        refusals = await self._run_sequences(sequences)
        for index, draft in enumerate(drafts):
            old, item, place = draft
            refused = refusals.get(index)
            if refused and refused.call.method != chains.RENAME:
                await self._remove_draft(old, place)
                if refused.status is nfsstat3.NFS3ERR_EXIST and may_retry:  # An earlier run has left this draft.
                    await self._create([draft], is_fresh, may_retry=False)
                else:
                    with self._reporting(place):
                        self._check(refused.status, place)
                continue
            if item.attributes.nlink > 1:
                if old in self._links or (self._is_in_place and self._old.has_other_names(old)):
                    self.done.unlinked.append(self._text(place))
                self._links[old] = objects[index]
            await self._finish_file(old, place, is_renamed=not refused and self._is_plain_rename(place))

    async def _finish_file(self, old: int, place: Destination, *, is_renamed: bool) -> None:
        """Count a file that a chain has renamed, or else rename its complete draft over whatever has the name now.

        If the rename fails, ``_reporting`` records the error and suppresses it, and the draft is removed.
        """
        if is_renamed:
            self._count(place)
            return
        with self._reporting(place):
            await self._name(old, place, 0 if place.there else RENAME_NOREPLACE)
            return
        await self._remove_draft(old, place)

    async def _remove_draft(self, old: int, place: Destination) -> None:
        await self._service.remove(SUPERUSER, place.where, self._draft(old))

    def _may_link(self, old: int) -> bool:
        """Return whether the unchanged live file may be reused as the target of a restored hard link."""
        return (old, old) not in self._mislinked

    async def _link(self, draft: _Draft) -> bool:
        """Restore a name as a hard link to an already restored or surviving file.

        Return False if there is no such file, or if it lies in another volume, has lost bytes or has too many links.
        """
        old, item, place = draft
        if old not in self._links and self._is_in_place:
            async with self._reading:
                await self._live.reader.alone(old)
            survivor = self._live.item(old)
            if survivor and not differences(item, survivor) and self._may_link(old):
                self._links[old] = old
        if old not in self._links:
            return False
        obj = self._links[old]
        calls = [chains.link(obj, place.where, self._draft(old)), *self._renaming(old, obj, place)]
        refused = (await self._run_sequences([calls])).get(0)
        if refused and refused.status is nfsstat3.NFS3ERR_EXIST and refused.call.method != chains.RENAME:
            await self._remove_draft(old, place)
            refused = (await self._run_sequences([calls])).get(0)
        if refused and refused.call.method != chains.RENAME:
            return False
        await self._finish_file(old, place, is_renamed=not refused and self._is_plain_rename(place))
        return True

    # ---- helpers for both files and directories

    def _is_plain_rename(self, _place: Destination) -> bool:
        """Return whether one rename gives an object this name, so that a chain can do it in place of ``_name``."""
        return True

    def _renaming(self, old: int, obj: int, place: Destination) -> list[Call]:
        """Return the calls with which a chain gives the draft ``obj`` its final name, if it can."""
        if not self._is_plain_rename(place):
            return []
        return [chains.rename(place.where, self._draft(old), obj, place.name, place.there)]

    async def _name(self, old: int, place: Destination, flags: int) -> None:
        """Rename a restored object from its temporary name to its final name."""
        where = place.where
        name = place.name
        status = (await self._service.rename(SUPERUSER, where, self._draft(old), where, name, flags)).status
        if status is nfsstat3.NFS3ERR_EXIST and not is_directory(old):  # Another process has just created this name.
            self._links.pop(old, None)
            await self._remove_draft(old, place)
            self._skip(place, DIFFERS)
            return
        self._check(status, place)
        self._count(place)

    def _count(self, place: Destination) -> None:
        if place.there is None:
            self.done.made += 1
        else:
            self.done.replaced += 1

    def _draft(self, old: int) -> bytes:
        name = draft_name(self._head, old)
        return name + EXACT if self._is_exact else name

    def _item(self, old: int) -> ObjectMetadata:
        if (item := self._old.item(old)) is None:
            raise MalformedSnapshot
        return item

    @contextmanager
    def _reporting(self, place: Destination) -> Iterator[None]:
        """Report an error that concerns only this name, instead of letting it end the restore."""
        try:
            yield
        except ObjectError as error:
            self._skip(place, str(error).removeprefix(f"{self._text(place)}: "))

    def _skip(self, place: Destination, why: str) -> None:
        self.done.left += 1
        self._note(place, why)

    def _note(self, place: Destination, why: str) -> None:
        if len(self.done.reasons) < _LISTED_MAX:
            self.done.reasons[self._text(place)] = why

    def _made(self, made: CREATE3res, place: Destination) -> int:
        self._check(made.status, place)
        return made.obj

    def _check(self, status: nfsstat3, place: Destination) -> None:
        if status is nfsstat3.NFS3ERR_NOSPC:
            raise LocalError(f"{self._text(place)}: the replicas are out of space; free some, and run this again")
        if status is not _OK:
            raise ObjectError(f"{self._text(place)}: {status.name}; stop whatever changes it, and run this again")

    def _text(self, place: Destination) -> str:
        names = [place.name]
        while place.above:
            place = place.above
            names.append(place.name)
        return path_text([name for name in reversed(names) if name])
