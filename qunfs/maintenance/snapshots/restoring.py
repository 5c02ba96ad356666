"""Restore files from a snapshot by creating new objects with its attributes and root hashes.  No file data is copied.

Each file and each missing directory is created under a temporary name, as a *draft*, and is renamed when it is
complete.  So anything with a final name is complete, and an interrupted restore finds its drafts when it is rerun.
Throughout, ``old`` refers to the snapshot and ``live`` to the current file system.
"""

import stat
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import trio
from blake3 import blake3

from qunfs.client.driver.wall_clock import WALL
from qunfs.maintenance.dump.lines import ObjectMetadata
from qunfs.maintenance.mirror.namespace import is_local
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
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
    pairs,
    path_text,
)
from qunfs.maintenance.snapshots.volume_check import check_volumes
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.scrubbing import Scrub
from qunfs.net.blocks.messages import NAMES_MAX
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_NOREPLACE, CREATE3res, createmode3, fattr3, ftype3, nfsstat3, sattr3
from qunfs.objects import acl
from qunfs.objects.codes import REPLICATED
from qunfs.objects.contents import is_root
from qunfs.objects.ids import is_directory
from qunfs.objects.state import NO_EXTENSION
from qunfs.protocol.model.errors import LocalError

DRAFT: Final = b".qunfs-restore-"
DIFFERS: Final = "it exists and differs, and is left as it is"
_LOST_BLOCKS: Final = "the snapshot has lost some of its blocks, so it cannot be read in full"
_AT_ONCE: Final = 32
_LISTED_MAX: Final = 1000
_CONFIRMED_S: Final = 60.0
_PRIVATE: Final = sattr3(mode=0o700)
_OK: Final = nfsstat3.NFS3_OK


@dataclass(slots=True)
class Plan:
    """The paths that a restore will affect, by action: ``restore``, ``replace``, ``remove`` or ``leave``."""

    names: dict[str, list[str]] = field(default_factory=dict)
    mixes: bool = False
    """True if the result will mix files from the snapshot with newer live files."""
    _whole: Path | None = None

    def add(self, action: str, change: Change) -> None:
        """Record a change, unless it is inside a directory that was already recorded as a whole."""
        if self._whole is None or change.path[: len(self._whole)] != self._whole:
            self.names.setdefault(action, []).append(str(change))
            self._whole = change.path if change.what in ([], ["type"]) else None


@dataclass(slots=True)
class RestoreResult:
    """The result of a restore: counts of the names that were created, replaced, unchanged and skipped."""

    made: int = 0
    replaced: int = 0
    unchanged: int = 0
    left: int = 0
    reasons: dict[str, str] = field(default_factory=dict)
    """Map from path to the reason why it was skipped or is unreadable.  Limited to the first ``_LISTED_MAX`` paths."""
    unlinked: list[str] = field(default_factory=list)
    """Restored files that are no longer hard-linked to their other names outside the restored tree or their volume."""
    kept: str | None = None
    """Path to which an exact restore has moved the replaced files."""
    plan: Plan = field(default_factory=Plan)
    volumes: list[str] = field(default_factory=list)
    """Restored volumes that have a different id than in the snapshot, so that their clients must be added again."""
    also_kept: list[str] = field(default_factory=list)
    """Further paths like ``kept``, because replaced files cannot leave their volume."""


class Destination(NamedTuple):
    """A name in a live directory.  ``there`` is the object that had this name when the directory was read, if any."""

    where: int
    name: bytes
    there: int | None = None


class _DirectoryFrame(NamedTuple):
    """A directory being restored, as a frame of the traversal stack.

    ``obj`` is the live directory, which may still have its temporary name.
    """

    old: int
    obj: int
    place: Destination
    entries: Iterator[tuple[bytes, int]]


class PinCheck:
    """A periodic check that a snapshot's blocks are still pinned.

    Replicas accept an old root hash only with a recent time at which its blocks were known to be stored.
    """

    def __init__(self, catalog: Catalog, snapshot: Snapshot, grace_s: float) -> None:
        self._catalog, self._snapshot, self._for_ns = catalog, snapshot, min(_CONFIRMED_S, grace_s / 8) * 1e9
        self._at_ns, self._lock = 0, trio.Lock()
        self._clock = JobClock(catalog.now_ns)

    async def lately(self) -> int:
        """Return a recent time at which the snapshot was listed.  Raise LocalError if it expired or was dropped."""
        async with self._lock:
            now = WALL.now()
            if not 0 <= now - self._at_ns <= self._for_ns:
                listed = [listing.name for listing in await self._catalog.listings()]
                if self._snapshot.listing.name not in listed or self._clock.now() > self._snapshot.until_ns:
                    raise LocalError(f"snapshot {self._snapshot.id} has expired or was dropped; restore another one")
                self._at_ns = now
            return self._at_ns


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
        self._old, self._live, self._service, self._pinned = old, live, service, pinned
        self._head, self._overwrite, self._on_progress = head, overwrite or self._is_exact, on_progress
        self._survey, self._damaged = survey, set[int]()
        """Ids of the snapshot's files that have lost blocks."""
        self._path: list[bytes] = []
        """Path of the directory currently being restored."""
        self._links: dict[int, int] = {}
        """Map from each hard-linked file of the snapshot to its live counterpart."""
        self._mislinked: set[Pair] = set()
        self._shared_target: int | None = None
        """Id of a shared target directory, such as /tmp, whose owner and mode must not change."""
        self._linking = trio.Lock()
        self._is_in_place = False
        self.done: Final = RestoreResult()

    async def run(
        self,
        path: Path,
        along: list[int],
        to: Path | None = None,
        approve: Callable[[Plan], Awaitable[bool]] | None = None,
    ) -> RestoreResult:
        """Restore ``path`` from the snapshot, in place or at ``to``, unless ``approve`` rejects the plan.

        ``along`` holds the ids of the snapshot's objects along ``path``, starting with the root.
        """
        target, self._is_in_place = path if to is None else to, to in (None, path)
        await self._old.read(along[-1])
        found = await follow(self._live.core, target)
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
            for depth in range(len(found), len(target)):
                found.append(await self._make_parent(found[-1], target[:depth], along[depth]))
            self._path = list(target[:-1])
            await self._restore(along[-1], Destination(found[len(self._path)], target[-1] if target else b"", there))
        return self.done

    def _plan(self, found: Iterable[Change], target: Path, old: int, there: int | None) -> None:
        """Record in ``done.plan`` what the restore will do about each change."""
        plan, top = self.done.plan, self._live.item(there)
        if top and top.attributes.is_directory and not self._is_in_place:
            has_other_owner = top.attributes.uid != self._item(old).attributes.uid and any(self._live.entries(there))
            self._shared_target = there if has_other_owner or top.attributes.mode & stat.S_ISVTX else None
        for change in found:
            a, b = change.pair
            if not a or self._obstacle(a, self._live.item(b)) or (b and b == self._shared_target):
                if not any(name.startswith(DRAFT) for name in change.path[len(target) :]):
                    plan.add("leave", change)
            else:
                plan.add("replace" if b else "restore", change)
                if change.what == ["links"]:
                    self._mislinked.add(change.pair)
        plan.mixes = "leave" in plan.names and (len(plan.names) > 1 or (self._overwrite and is_directory(old)))

    def _is_merged(self, _path: Path) -> bool:
        """Return whether the live directory at a path stays, and receives the snapshot's entries."""
        return True

    def _obstacle(self, old: int, there: ObjectMetadata | None) -> str | None:
        """Return why the snapshot's object ``old`` cannot be restored over ``there``, or None if it can."""
        if is_local(self._item(old).attributes):
            return "its contents were local, so the snapshot lacks them"
        if there and there.attributes.is_directory and not is_directory(old):
            return "a directory has this name, and is left as it is; move that away, or give another --to"
        if there and not self._overwrite:
            return DIFFERS
        return (
            "the snapshot has lost some of its blocks, so it is left as it is"
            if there and old in self._damaged
            else None
        )

    async def _restore(self, old: int, place: Destination) -> None:
        await (self._restore_tree if is_directory(old) else self._restore_file)(old, place)

    async def _find_damaged_files(self, old: int, live: int | None) -> None:
        """Find the snapshot's files with lost blocks, so that no live file is replaced by an unreadable one.

        A server detects corruption only when it reads a block.  So the blocks of files that will overwrite others are
        read, whereas the rest are only checked for presence.
        """
        await self._check_blocks(self._replacing(old, live), quick=False)
        await self._check_blocks(self._old.roots(), quick=True)
        self._damaged.update(self._survey.inventory.hurt(-1))

    async def _check_blocks(self, roots: Iterable[tuple[int, bytes]], *, quick: bool) -> None:
        inventory, scrub = self._survey.inventory, Scrub(self._survey, quick=quick, dry_run=True)
        for obj, root in roots:
            if is_root(root, 1):
                inventory.take_root(obj, root)
            else:  # Block servers would close the connection at each request for it.
                self._damaged.add(obj)
        await self._survey.read_trees()
        seen, total = 0, inventory.blocks()
        for names in inventory.names(NAMES_MAX):
            await scrub.check(names, seen, total)
            seen += len(names)

    def _replacing(self, old: int, live: int | None) -> Iterator[tuple[int, bytes]]:
        """Yield the id and root hash of each snapshot file that will overwrite different live contents."""
        for a, b in pairs(self._old, self._live, (old, live), []) if self._overwrite else ():
            was, there = self._old.item(a), self._live.item(b)
            if a and was and there and was.attributes.store == REPLICATED and was.target not in (b"", there.target):
                yield a, was.target

    # ---- directories

    async def _make_parent(self, where: int, path: Path, old: int) -> int:
        """Recreate a missing ancestor directory of the restored path, without its other entries."""
        await self._old.reader.alone(old)
        self._path, place = list(path[:-1]), Destination(where, path[-1])
        obj = await self._draft_directory(old, place)
        await self._restore_volume(old, obj, place)
        self._path.append(place.name)
        await self._finish_directory(old, obj, place)
        return obj

    async def _restore_tree(self, old: int, place: Destination) -> None:
        """Restore a directory tree.  The traversal is iterative, because a tree can be arbitrarily deep."""
        levels = [level] if (level := await self._enter(old, place)) else []
        while levels:
            level = levels[-1]
            async with trio.open_nursery() as nursery:
                for _ in range(_AT_ONCE):
                    name, old = next(level.entries, (b"", 0))
                    place = Destination(level.obj, name, self._live.child(level.obj, name))
                    if not name or is_directory(old):
                        break
                    nursery.start_soon(self._restore_file, old, place)
            if not name:
                levels.pop()
                with self._reporting(level.place) if levels else nullcontext():
                    await self._finish_directory(*level[:3])
            elif is_directory(old):
                with self._reporting(place):
                    levels += filter(None, [await self._enter(old, place)])
            self._on_progress(f"{self.done.made + self.done.replaced + self.done.unchanged} names restored")

    async def _enter(self, old: int, place: Destination) -> _DirectoryFrame | None:
        """Start restoring a directory and return its stack frame, or None if a file that must stay has its name."""
        there = self._live.item(place.there)
        if there is None:
            place = place._replace(there=None)
        elif not there.attributes.is_directory and not self._overwrite:
            self._skip(place, DIFFERS)
            return None
        obj = place.there if place.there and is_directory(place.there) else await self._draft_directory(old, place)
        await self._restore_volume(old, obj, place)
        self._path.append(place.name)
        return _DirectoryFrame(old, obj, place, self._old.entries(old))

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

    async def _draft_directory(self, old: int, place: Destination) -> int:
        """Create a directory under its temporary name, or reuse one left by an interrupted restore.  Return its id."""
        draft = self._draft(old)
        made = await self._make_private(place._replace(name=draft), _PRIVATE)
        if made.status is not nfsstat3.NFS3ERR_EXIST:
            return self._made(made, place)
        found = await self._service.lookup(SUPERUSER, place.where, draft)
        owners = (SUPERUSER.uid, self._item(old).attributes.uid)
        if not (found.obj_attributes and is_directory(found.object) and found.obj_attributes.uid in owners):
            raise ObjectError(
                f"cannot use {self._text(place._replace(name=draft))} as the staging directory: "
                "it exists, and no restore created it; move it away"
            )
        await self._live.read(found.object)
        for change in changes(self._old, self._live, (), (old, found.object), self._links):
            if self._is_exact and change.kind == "added" and not any(name.startswith(DRAFT) for name in change.path):
                raise ObjectError(
                    f"cannot reuse the staging directory {self._text(place._replace(name=draft))}: "
                    "it has files that are not in the snapshot; move it away"
                )
        return found.object

    async def _finish_directory(self, old: int, obj: int, place: Destination) -> None:
        """Finish a directory by setting its attributes and its final name.

        A directory that already existed keeps its attributes, unless the restore overwrites.
        """
        self._path.pop()
        item, was = self._item(old), self._live.item(obj)
        is_new = obj != place.there
        if is_new or (self._overwrite and obj != self._shared_target):
            with self._reporting(place):
                # Remove changed values too, or old and new ones together could exceed the size limit.
                for name, _ in set(was.xattrs if was else ()) - set(item.xattrs):
                    self._check((await self._service.removexattr(SUPERUSER, obj, name)).status, place)
                await self._fill(obj, (await self._service.getattr(SUPERUSER, obj)).obj_attributes, item, place)
        if is_new:
            if place.there:  # A rename cannot replace a file with a directory.
                self._check((await self._service.remove(SUPERUSER, place.where, place.name)).status, place)
            await self._name(old, place, RENAME_NOREPLACE)
        elif not (was and differences(item, was)) or (self._overwrite and obj == self._shared_target):
            self.done.unchanged += 1
        elif self._overwrite:
            self.done.replaced += 1
        else:
            self._skip(place, DIFFERS)

    # ---- files of all other types

    async def _restore_file(self, old: int, place: Destination) -> None:
        item = self._item(old)
        async with self._linking if item.attributes.nlink > 1 else nullcontext():
            with self._reporting(place):
                await self._restore_name(old, item, place)
                return
            await self._service.remove(SUPERUSER, place.where, self._draft(old))

    async def _restore_name(self, old: int, item: ObjectMetadata, place: Destination) -> None:
        """Restore one name of a non-directory, unless it is unchanged or cannot be restored."""
        there, draft = self._live.item(place.there), self._draft(old)
        if self._live.child(place.where, draft):
            await self._service.remove(SUPERUSER, place.where, draft)
        if there and not differences(item, there) and (old, place.there) not in self._mislinked:
            self.done.unchanged += 1
            if old in self._damaged:
                self._note(place, _LOST_BLOCKS)
        elif why := self._obstacle(old, there):
            self._skip(place, why)
        else:
            if old in self._damaged:
                self._note(place, _LOST_BLOCKS)
            if not await self._link(old, item, place, draft):
                made = await self._create(item, place.where, draft)
                if made.status is nfsstat3.NFS3ERR_EXIST:
                    await self._service.remove(SUPERUSER, place.where, draft)
                    made = await self._create(item, place.where, draft)
                await self._fill(self._made(made, place), made.obj_attributes, item, place)
                if item.attributes.nlink > 1:
                    if old in self._links or (self._is_in_place and self._old.has_other_names(old)):
                        self.done.unlinked.append(self._text(place))
                    self._links[old] = made.obj
            await self._name(old, place if there else place._replace(there=None), 0 if there else RENAME_NOREPLACE)

    def _may_link(self, old: int) -> bool:
        """Return whether the unchanged live file may be reused as the target of a restored hard link."""
        return (old, old) not in self._mislinked

    async def _link(self, old: int, item: ObjectMetadata, place: Destination, draft: bytes) -> bool:
        """Create the temporary name ``draft`` as a hard link to an already restored or surviving file.

        Return False if there is no such file, or if it lies in another volume, has lost bytes or has too many links.
        """
        if item.attributes.nlink > 1 and old not in self._links and self._is_in_place:
            await self._live.reader.alone(old)
            if (survivor := self._live.item(old)) and not differences(item, survivor) and self._may_link(old):
                self._links[old] = old
        if old not in self._links:
            return False
        await self._service.remove(SUPERUSER, place.where, draft)
        return (await self._service.link(SUPERUSER, self._links[old], place.where, draft)).status is _OK

    async def _create(self, item: ObjectMetadata, where: int, name: bytes) -> CREATE3res:
        kind = ftype3(item.attributes.type)
        if kind is ftype3.NF3REG:
            return await self._service.create(SUPERUSER, where, name, createmode3.GUARDED, _PRIVATE)
        if kind is ftype3.NF3LNK:
            return await self._service.symlink(SUPERUSER, where, name, sattr3(), item.target)
        return await self._service.mknod(SUPERUSER, where, name, kind, _PRIVATE, item.attributes.rdev)

    # ---- helpers for both files and directories

    async def _fill(self, obj: int, live: fattr3 | None, item: ObjectMetadata, place: Destination) -> None:
        """Give a live object the extended attributes, attributes, ACLs and root hash of the snapshot's object."""
        was, now = item.attributes, live.extension if live else NO_EXTENSION
        for name, value in item.xattrs:
            self._check((await self._service.setxattr(SUPERUSER, obj, name, value)).status, place)
        # With another ACL, the mode would admit other users.  So the object is private until its ACL is right.
        mode = was.mode if now.acl == was.acl else was.mode & ~0o077
        same = sattr3(mode, was.uid, was.gid, None, was.atime, was.mtime)
        if was.type == ftype3.NF3REG and was.size:
            same, stored = same._replace(size=was.size), await self._pinned.lately()
            done = await self._service.commit(SUPERUSER, obj, same, None, item.target, stored, more_holes=was.holes)
        else:
            done = await self._service.setattr(SUPERUSER, obj, same)
        self._check(done.status, place)
        acls = acl.as_xattrs(was.mode, was.acl, was.default_acl)
        for name, differs in zip(acl.NAMES, (now.acl != was.acl, now.default_acl != was.default_acl), strict=True):
            if differs:
                self._check((await self._service.setxattr(SUPERUSER, obj, name, acls.get(name, b""))).status, place)
        if mode != was.mode and not was.acl:  # Setting an access ACL also sets the mode.
            self._check((await self._service.setattr(SUPERUSER, obj, sattr3(was.mode))).status, place)

    async def _name(self, old: int, place: Destination, flags: int) -> None:
        """Rename a restored object from its temporary name to its final name."""
        where, name, there = place
        status = (await self._service.rename(SUPERUSER, where, self._draft(old), where, name, flags)).status
        if status is nfsstat3.NFS3ERR_EXIST and not is_directory(old):  # Another process has just created this name.
            self._links.pop(old, None)
            await self._service.remove(SUPERUSER, where, self._draft(old))
            self._skip(place, DIFFERS)
            return
        self._check(status, place)
        self.done.replaced += there is not None
        self.done.made += there is None

    def _draft(self, old: int) -> bytes:
        """Return an object's temporary name, which is the same in every run but unpredictable for users."""
        return DRAFT + blake3(old.to_bytes(8), key=self._head).hexdigest(8).encode() + b"-exact" * self._is_exact

    def _item(self, old: int) -> ObjectMetadata:
        if (item := self._old.item(old)) is None:
            raise MalformedSnapshot
        return item

    @contextmanager
    def _reporting(self, place: Destination) -> Iterator[None]:
        """Report an error that concerns only this name, instead of letting it end the restore."""
        depth = len(self._path)
        try:
            yield
        except ObjectError as error:
            del self._path[depth:]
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
        return path_text([name for name in (*self._path, place.name) if name])
