"""Find the files beside a restored file that may no longer match it, such as a database's log."""

import secrets
from typing import Final

from qunfs.maintenance.snapshots.drafts import DRAFT
from qunfs.maintenance.snapshots.exact_restore import KEPT
from qunfs.maintenance.snapshots.tree_diff import Path, SubtreeCopy, differences, follow, list_directory
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import is_directory

_SEPARATORS: Final = (b"-", b".", b"_")


async def changed_sibling(frozen: QueryUpdate, core: QueryUpdate, path: Path, target: Path, n: int) -> Path | None:
    """Return a file beside ``target`` that differs from its namesake beside the snapshot's ``path``, if that matters.

    ``frozen`` reads the snapshot, and ``core`` reads the live file system.  If the restore replaces a live file, any
    sibling may depend on that file.  If it brings back a deleted file, only live siblings with related names count,
    such as ``db`` and ``db-wal``, so that a lost document is restored without a question.  If the file is restored
    under another name, no sibling counts.
    """
    name = path[-1]
    if target[-1:] != path[-1:]:
        return None
    parent = target[:-1]
    then = await _files_in(frozen, path[:-1], n)
    now = await _files_in(core, parent, n)
    if name in now:
        siblings = then.keys() | now.keys()
    else:
        siblings = {other for other in now if _extends(other, name) or _extends(name, other)}
    with SubtreeCopy(frozen, n, lambda _: None) as old, SubtreeCopy(core, n, lambda _: None) as live:
        for other in sorted(siblings - {name}):
            if other not in then or other not in now or await _differ(old, then[other], live, now[other]):
                return (*parent, other)
    return None


def _extends(name: bytes, stem: bytes) -> bool:
    return name.startswith(tuple(stem + separator for separator in _SEPARATORS))


async def _files_in(core: QueryUpdate, path: Path, n: int) -> dict[bytes, int]:
    """Return a directory's entries, except for directories and what restores have left there."""
    along = await follow(core, path)
    # ``follow`` returns one id more than the path has names if the path exists.
    if len(along) <= len(path) or not is_directory(along[-1]):
        return {}
    entries = await list_directory(MetadataService(core, n, secrets.randbits), along[-1])
    files = {name: obj for name, obj in entries.items() if not is_directory(obj)}
    return {name: obj for name, obj in files.items() if not name.startswith(DRAFT) and KEPT not in name}


async def _differ(old: SubtreeCopy, old_id: int, live: SubtreeCopy, live_id: int) -> bool:
    await old.reader.alone(old_id)
    await live.reader.alone(live_id)
    was = old.item(old_id)
    now = live.item(live_id)
    return not (was and now) or not {"type", "contents"}.isdisjoint(differences(was, now))
