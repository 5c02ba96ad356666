"""Check, before a restore, that files will end up in their own volume or in the one that ``--to`` names.

A path does not identify a volume: volumes can be renamed, and their paths can be given to other parties.

The check compares the volume numbers of the snapshot's directories with those of the live ones that would receive their
entries.  A volume that already equals the snapshot's passes, so that a rerun accepts one that the first run has
created.
"""

from collections.abc import Callable

from qunfs.maintenance.scan.walk import SUPERUSER, attributes_in, replies
from qunfs.maintenance.snapshots.tree_diff import Path, SubtreeCopy, changes, pairs, path_text
from qunfs.nfs.calls import query_call
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.errors import LocalError


async def check_volumes(
    old: SubtreeCopy,
    live: SubtreeCopy,
    path: Path,
    to: Path | None,
    ids: tuple[list[int], list[int]],
    is_merged: Callable[[Path], bool],
) -> None:
    """Raise LocalError if a volume has moved, or if a directory that will receive files lies in another volume.

    ``ids`` holds the snapshot's ids along ``path``, and the live ids along the target as far as it exists.
    ``is_merged`` tells whether the live directory at a path receives files, rather than being replaced.
    """
    (along, found) = ids
    target = path if to is None else to
    named = None if to is None else await _volume_of(live, [*filter(is_directory, found)][-1])

    async def check(old_id: int, live_id: int | None, names: Path, must_stay: bool, must_match: bool) -> None:
        # ``must_stay`` forbids that the directory is a volume that still exists under another path.  ``must_match``
        # forbids that the live directory lies in a volume other than the snapshot's or the one that ``to`` names.
        home = await _volume_of(old, old_id)
        text = path_text(names)
        if must_stay and home == old_id != live_id and await _volume_of(live, old_id) == old_id:
            why = f"the snapshot's volume {text} has another path now (see: qunfs client list DIR); rename it back"
        elif must_match and await _volume_of(live, live_id) not in (None, home, named):
            why = f"{text} does not belong to the same volume as in the snapshot; move it away"
        else:
            return
        source = path_text([*path, *names[len(target) :]])
        raise LocalError(f"{why}, or name the destination of its files: restore {source} with --to PATH")

    for depth, old_id in enumerate(along if to != path else ()):
        if depth < len(target) and path[:depth] == target[:depth]:
            await check(old_id, found[depth] if depth < len(found) else None, path[:depth], True, to is None)
    # ``found`` begins with the root, so it is longer than ``target`` only if the whole target exists.
    live_top = found[-1] if len(found) > len(target) else None
    tops = (along[-1], live_top)
    names = list(target)
    for was, now in pairs(old, live, tops, names):
        is_top = was and is_directory(was) and (old.is_volume(was) or live.is_volume(now))
        # A volume that an earlier run has restored has a new id, but there is nothing left to put into it.
        if was and is_top and any(changes(old, live, (), (was, now), {})):
            await check(was, now, names, to is None, is_merged(names))


async def _volume_of(tree: SubtreeCopy, obj: int | None) -> int | None:
    """Return a directory's volume, 0 if it lies in none, or None if there is no such directory."""
    if not obj or not is_directory(obj):
        return None
    (reply,) = await replies(tree.core, [query_call(SUPERUSER, "attr.getattr", obj)])
    if reply is None:
        raise LocalError("a directory cannot be read; try again, or see: qunfs fsck")
    attributes = attributes_in(reply, obj)
    return attributes.extension.volume if attributes else None
