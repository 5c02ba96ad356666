"""Exact restore: build the snapshot's tree beside the live one, swap the two, and keep the replaced tree.

Usually one atomic update renames both trees.  That fails for a directory that clients hold by its id, such
as the root, a mounted directory or a volume: they would follow it into the backup.  So such a directory *stays*, as do
those above it, and only its entries are swapped.  The replaced files are never deleted, but get a name with ``KEPT``.

A *backup* is the replaced file or tree under that name.  :mod:`restoring` explains ``old``, ``live`` and *draft*.
``there`` is the id of the live object at a path, or None if there is none.
"""

import secrets
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

from qunfs.base.concurrency import gather
from qunfs.maintenance.dump.lines import ObjectMetadata
from qunfs.maintenance.mirror.namespace import is_local
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import chains
from qunfs.maintenance.snapshots.drafts import is_draft
from qunfs.maintenance.snapshots.restoring import FILES_TOGETHER, Destination, Restore
from qunfs.maintenance.snapshots.tree_diff import Change, ObjectError, Pair, Path, list_directory, pairs, path_text
from qunfs.nfs.types import RENAME_NOREPLACE, ftype3, nfsstat3, sattr3
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import ROOT, is_directory
from qunfs.protocol.model.errors import LocalError

KEPT: Final = b".replaced-"
_KEPT_MODE: Final = 0o700
_LACKS_CONTENTS: Final = "the snapshot lacks its contents, so it is left as it is"


class ExactRestore(Restore):
    """A restore that makes a path identical to the snapshot, instead of merging into the existing files."""

    mounted: Collection[int] = ()
    """Ids of mounted directories.  A mount would follow a moved directory, so only their entries are swapped."""
    _replaced: Destination | None = None
    """The name that is to be exchanged atomically with the restored tree, or None if there is no such exchange."""
    _staying: Mapping[Path, Collection[bytes]] = {}
    """Map from the path of each directory that must keep its id to the names of the earlier backups in it."""
    _spared: dict[str, int]
    """Map from path to the live file that stays there, because the snapshot lacks its contents."""
    _is_exact = True

    def _plan(self, found: Iterable[Change], target: Path, old: int, there: int | None) -> None:
        self._staying = self._find_staying(target, old, there)
        self._spared = {}
        for change in found:
            if change.kind == "added" and self._is_in_backup(change.path):
                continue
            if there and not self._is_in_place:
                raise LocalError(f"{path_text(target)} exists; with --exact, --to needs a new path")
            self.done.plan.add({"removed": "restore", "changed": "replace", "added": "remove"}[change.kind], change)
        names = list(target)
        for old_id, live_id in pairs(self._old, self._live, (old, there), names):
            was = self._old.item(old_id)
            now = self._live.item(live_id)
            is_lost = (
                was and now and (is_local(was.attributes) or (old_id in self._damaged and was.target != now.target))
            )
            if is_lost and live_id and now and now.attributes.type == ftype3.NF3REG:
                self._spared[path_text(names)] = live_id
                self.done.reasons[path_text(names)] = _LACKS_CONTENTS
            if self._live.is_volume(live_id) and self._moves_aside(tuple(names)):
                self.done.reasons[path_text(names)] = "the snapshot lacks this volume, so it is in the replaced tree"
        self._links.clear()  # These hard links point into the tree that will be replaced.

    def _is_merged(self, path: Path) -> bool:
        return tuple(path) in self._staying

    def _is_unchanged(self) -> bool:
        return not self.done.plan.names and self._live.is_complete()

    def _find_staying(self, target: Path, old: int, there: int | None) -> dict[Path, set[bytes]]:
        """Find the directories that clients hold by id: the root or a mounted target, volumes, and those above them.

        Return the value for ``_staying``.  ``old`` and ``there`` are the ids at ``target`` in the snapshot and in the
        live tree.
        """
        staying: dict[Path, set[bytes]] = {}
        along: list[Pair] = []  # The ids from the target down to the present path.
        names = list(target)
        for old_id, live_id in pairs(self._old, self._live, (old, there), names):
            along[len(names) - len(target) :] = [(old_id, live_id)]
            is_top = live_id == there and is_directory(old)
            is_held_top = is_top and (live_id in (ROOT, *self.mounted) or self._live.is_volume(live_id))
            if is_held_top or (
                is_directory(live_id or 0) and self._live.is_volume(live_id) and self._old.is_volume(old_id)
            ):
                for depth, (was, now) in enumerate(along, len(target)):
                    path = tuple(names[:depth])
                    if was and path not in staying:
                        staying[path] = {name for name, obj in self._live.entries(now) if self._is_kept(was, name, obj)}
        return staying

    def _is_in_backup(self, path: Path) -> bool:
        """Return whether a path lies in the backup of an earlier exact restore."""
        backups = [(depth, name) for depth, name in enumerate(path) if name.startswith(KEPT)]
        return any(name in self._staying.get(tuple(path[:depth]), ()) for depth, name in backups)

    def _moves_aside(self, path: Path) -> bool:
        """Return whether the live directory at a path is in use and will become part of a backup."""
        stays = path in self._staying or self._is_in_backup(path) or self._is_unchanged()
        return not (stays or any(map(is_draft, path)))

    async def _restore(self, old: int, place: Destination) -> None:
        if not place.there or self._is_unchanged():
            await super()._restore(old, place)
        elif self._text(place) in self._spared:
            self._skip(place, _LACKS_CONTENTS)
        elif self._staying:
            await self._swap_entries(old, place.there, place, min(self._staying, key=len))
        else:
            self._replaced = place._replace(there=None)
            await super()._restore(old, self._replaced)

    async def _is_due(self, old: int, item: ObjectMetadata, place: Destination, there: ObjectMetadata | None) -> bool:
        live = self._spared.get(self._text(place)) if self._spared else None
        if live:
            # The live file must survive the swap, so it is linked into the restored tree.
            is_linked = bool(place.there)
            if not is_linked:
                reply = await self._service.link(SUPERUSER, live, place.where, place.name)
                is_linked = reply.status is nfsstat3.NFS3_OK
            if is_linked:
                self._skip(place, _LACKS_CONTENTS)
                return False
        return await super()._is_due(old, item, place, there)

    def _is_plain_rename(self, place: Destination) -> bool:
        return place != self._replaced

    async def _name(self, old: int, place: Destination, flags: int) -> None:
        if self._is_plain_rename(place):
            await super()._name(old, place, flags)
            return
        draft = place._replace(name=self._draft(old))
        kept = await self._name_to_keep(place)
        live, built = [(await self._service.find(SUPERUSER, one.where, one.name)).object for one in (place, draft)]
        if not (live and built):
            raise LocalError(f"{self._text(place)} or its staging directory was moved meanwhile; run this again")
        aside = chains.rename(place.where, place.name, live, kept.name, None)
        into_place = chains.rename(place.where, draft.name, built, place.name, None)
        if refused := (await self._run_sequences([[aside, into_place]])).get(0):
            if refused.call is aside:  # As for a file that has lost bytes.
                await self._move(place, kept)
            await self._move(draft, place)
        self.done.replaced = 1
        self.done.kept = self._text(kept)

    async def _swap_entries(self, old: int, top: int, place: Destination, path: Path) -> None:
        """Replace the entries of the directory ``top``, which itself must stay in place.

        All live entries move out before any restored one moves in, so that old and new files never mix.  Subdirectories
        that must stay in place too get their own backups.
        """
        draft = place.below(top, self._draft(old))
        built, _ = await self._draft_directory(old, draft)
        remaining = set(self._staying[path])
        files: list[tuple[int, Destination]] = []
        for name, obj in self._old.entries(old):
            inside = place.below(built, name, self._live.child(built, name))
            with self._reporting(inside):
                live = self._live.child(top, name) if (*path, name) in self._staying else None
                if live:
                    remaining.add(name)
                    await self._swap_entries(obj, live, place.below(top, name, live), (*path, name))
                elif is_directory(obj):
                    remaining.add(name)  # If this name cannot be built, the live one stays.
                    await self._restore_tree(obj, inside)
                    remaining.remove(name)
                else:
                    files.append((obj, inside))
            if len(files) == FILES_TOGETHER:
                await self._restore_files(files)
                files.clear()
        await self._restore_files(files)
        names = await list_directory(self._service, top)
        if going := {name: obj for name, obj in names.items() if name not in remaining and not is_draft(name)}:
            kept = await self._name_to_keep(place.below(top, b""))
            now = self._live.item(top)
            owner = self._item(old).attributes.uid  # A different current owner may be an intruder.
            private = sattr3(mode=_KEPT_MODE, uid=owner if now and now.attributes.uid == owner else None)
            aside = self._made(await self._make_private(kept, private), kept)
            if self.done.kept:
                self.done.also_kept.append(self.done.kept)
            self.done.kept = self._text(kept)
            await self._move_entries(going, top, aside, place)
        await self._move_entries(await list_directory(self._service, built), built, top, place)
        with self._reporting(draft):
            self._check((await self._service.rmdir(SUPERUSER, top, draft.name)).status, draft)
        await self._finish_directory(old, top, place)

    async def _move_entries(self, entries: Mapping[bytes, int], source: int, to: int, place: Destination) -> None:
        """Move entries to another directory.  Files go together, so that the client groups their updates."""

        async def move(names: Iterator[bytes]) -> None:
            for name in names:
                with self._reporting(place.below(source, name)):
                    await self._move(place.below(source, name), place.below(to, name))

        # Moves of directories would only make each other retry.
        await move(name for name, obj in entries.items() if is_directory(obj))
        files = (name for name, obj in entries.items() if not is_directory(obj))
        await gather(move, [files] * FILES_TOGETHER)  # The tasks share one iterator.

    def _may_link(self, old: int) -> bool:
        """Return whether to reuse the live file, which is done only to keep hard links from outside the tree."""
        return self._old.has_other_names(old) and self._live.has_other_names(old)

    def _is_kept(self, old: int, name: bytes, obj: int) -> bool:
        """Return whether an entry is the backup directory of an earlier exact restore.

        Any user can create such a name, so the owner and mode are checked too.
        """
        if not name.startswith(KEPT) or self._old.child(old, name):
            return False
        item = self._live.item(obj)
        if not item:
            return False
        owners = (SUPERUSER.uid, self._item(old).attributes.uid)
        return is_directory(obj) and item.attributes.mode & 0o777 == _KEPT_MODE and item.attributes.uid in owners

    async def _name_to_keep(self, place: Destination) -> Destination:
        """Return an unused, timestamped name beside ``place``, under which to keep the replaced files."""
        stamp = KEPT + time.strftime("%Y%m%d-%H%M%S").encode()
        suffix = stamp
        while True:
            kept = place.name[: NAME_MAX - len(suffix)] + suffix
            if not (await self._service.find(SUPERUSER, place.where, kept)).object:
                return place._replace(name=kept, there=None)
            suffix = stamp + b"-" + secrets.token_hex(2).encode()

    async def _move(self, source: Destination, to: Destination) -> None:
        """Rename, even a file that is marked as having lost bytes.  It gets its mark back afterwards."""
        service = self._service
        rename = partial(service.rename, SUPERUSER, source.where, source.name, to.where, to.name, RENAME_NOREPLACE)
        if (status := (await rename()).status) is nfsstat3.NFS3_OK:
            return
        found = (await service.lookup(SUPERUSER, source.where, source.name)).obj_attributes
        if found and found.loss:
            await service.note(SUPERUSER, found.fileid, loss=0)
            status = (await rename()).status
            # A regular file's ``rdev[0]`` has the code of the loss in its low byte, and the mark's author above that.
            await service.note(SUPERUSER, found.fileid, loss=found.loss, author=found.rdev[0] >> 8)
            if status is not nfsstat3.NFS3_OK:  # A new mark can look like a full disk.
                raise ObjectError(f"{self._text(source)}: {status.name}; stop its writers, and run this again")
        self._check(status, source)
