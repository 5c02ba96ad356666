"""Name the *drafts* of a restore, and remove those that an interrupted one has left.

A draft is a restored file or directory that still has its temporary name.  Users can put their own files into one.  So
a file in it is removed only if the snapshot has the same file at that place.
"""

import re
from typing import Final

from blake3 import blake3

from qunfs.maintenance.mirror.namespace import is_local
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.tree_diff import SubtreeCopy, differences
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import is_directory

DRAFT: Final = b".qunfs-restore-"
"""Prefix of the temporary names."""
EXACT: Final = b"-exact"
"""Suffix of those of an exact restore."""
is_draft: Final = re.compile(re.escape(DRAFT) + b"[0-9a-f]{16}(%s)?" % EXACT).fullmatch


def draft_name(head: bytes, old: int) -> bytes:
    """Return the temporary name of an object of a snapshot.  It is the same in every run, but users cannot guess it."""
    return DRAFT + blake3(old.to_bytes(8), key=head).hexdigest(8).encode()


def drafts_in(tree: SubtreeCopy) -> list[tuple[int, bytes]]:
    """Return the directory and the name of each draft in a tree, whichever snapshot it is from."""
    found = tree.each("SELECT dir, name FROM entry WHERE name BETWEEN ? AND ?", DRAFT, DRAFT + b"g")
    return [(where, name) for where, name in found if is_draft(name)]


async def remove_draft(
    service: MetadataService, old: SubtreeCopy, live: SubtreeCopy, origins: dict[bytes, int], where: int, name: bytes
) -> None:
    """Remove a draft, except for what a restore has not put there.

    ``live`` is an unused copy.  ``origins`` maps the :func:`draft_name` of each of the snapshot's objects to its id.
    """
    if not (top := (await service.find(SUPERUSER, where, name)).object):
        return
    await live.read(top)
    found = [(where, name, origins.get(name.removesuffix(EXACT), 0), top)]
    for _, _, origin, obj in found:  # The list grows, so each directory comes before its entries.
        for entry, child in live.entries(obj):
            found.append((obj, entry, old.child(origin, entry) or origins.get(entry.removesuffix(EXACT), 0), child))
    for directory, entry, origin, obj in reversed(found):
        was = old.item(origin)
        now = live.item(obj)
        if is_directory(origin) and is_directory(obj):
            await service.rmdir(SUPERUSER, directory, entry)  # The replicas refuse if anything is left in it.
        # A file that is still a draft may be incomplete.  Of local contents, the snapshot has no copy.
        elif was and now and (is_draft(entry) or not (differences(was, now) or is_local(now.attributes))):
            await service.remove(SUPERUSER, directory, entry)
