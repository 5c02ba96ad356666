"""Compare a content file with its attributes on the replicas, which can differ after a crash or a restore.

Say that the replicas have version R and size S.  A version is *excused* if a power cut may have lost it
(power_cuts.py).  The first row that fits applies:

=====================================================  =========  ==================================================
case                                                   state      action at the next open
=====================================================  =========  ==================================================
no file, or its header lacks R; S is 0                 BEHIND     empty it
no file, or its header lacks R; R is excused           SHORTENED  commit what is there
no file                                                DAMAGED    EIO, until a truncation accepts the loss
the header lacks R                                     OUTDATED   EIO, until a truncation keeps or drops the bytes
R or the header's version is excused; bytes are lost   SHORTENED  commit what is there (AHEAD if it has S bytes)
the file is shorter than its version                   DAMAGED    EIO, until a truncation accepts the loss
the header is clean, at R, and has the size S          BEHIND     cut to S (IN_SYNC if there is nothing to cut)
anything else                                          AHEAD      commit what is there
=====================================================  =========  ==================================================
"""

import os
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs.content_file import ContentFile
from qunfs.client.vfs.content_store import ContentStore
from qunfs.nfs.types import fattr3
from qunfs.protocol.model.limits import needs_mending


class ContentState(Enum):
    """The result of comparing a content file with the attributes on the replicas."""

    IN_SYNC = auto()
    """The file and its attributes agree."""
    AHEAD = auto()
    """The file has changes that the replicas never received, or have lost."""
    BEHIND = auto()
    """The file still has a tail that was truncated away."""
    SHORTENED = auto()
    """A power cut has lost committed changes that were never synced, usually the end of the file."""
    DAMAGED = auto()
    """The file is too short or missing, and no crash explains it."""
    OUTDATED = auto()
    """The file is an old copy, or is not this object's."""


UNCOMMITTED: Final = (ContentState.AHEAD, ContentState.SHORTENED)
"""The states in which the replicas must be told what the content file has."""


def compare(store: ContentStore, attributes: fattr3, contents: ContentFile | None) -> tuple[ContentState, int]:
    """Return a content file's state and its valid size.  ``contents`` is None if it is missing.  Raises OSError."""
    committed = attributes.generation
    if contents is None:
        if attributes.size == 0:
            return ContentState.IN_SYNC, 0
        return ContentState.SHORTENED if store.cuts.excuses_missing(committed) else ContentState.DAMAGED, 0
    header = contents.header
    size = contents.size
    is_excused = store.cuts.excuses(committed)
    if header is None or not store.includes(header, committed):
        if attributes.size == 0:
            return ContentState.BEHIND if size else ContentState.IN_SYNC, 0
        if is_excused:
            return ContentState.SHORTENED, contents.surviving_size()
        return ContentState.OUTDATED, size

    is_at = header.is_at(committed)
    is_committed = is_at and not header.is_dirty
    is_short = size < header.size or (is_committed and size < attributes.size)
    # The header and the bytes reach the disk in any order.  The replicas know best whether their version was synced.
    is_excused = is_excused or (not is_at and store.cuts.excuses(header.version))
    if is_excused and (is_short or contents.tail(header.size) != header.tail):
        size = contents.surviving_size()
        return ContentState.SHORTENED if size < attributes.size else ContentState.AHEAD, size
    if is_short:
        return ContentState.DAMAGED, size
    if is_committed and header.size == attributes.size:
        return ContentState.BEHIND if size > header.size else ContentState.IN_SYNC, header.size
    return ContentState.AHEAD, contents.surviving_size() if store.cuts.past else size


def recovered(attributes: fattr3, contents: ContentFile | None, state: ContentState, size: int) -> fattr3:
    """Return the attributes with which a file gets committed, given the result of :func:`compare`.  Raises OSError."""
    changed = attributes.shown_ctime + 1
    is_written = contents is not None and state is not ContentState.SHORTENED
    if contents is not None and is_written:
        changed = max(changed, os.fstat(contents.fd).st_mtime_ns + WALL.offset)
    if needs_mending(changed, WALL.now()):
        changed = WALL.now()
    return attributes._replace(size=size, used=size, mtime=changed if is_written else attributes.mtime, ctime=changed)


def as_if_opened(store: ContentStore, attributes: fattr3) -> fattr3:
    """Return the attributes that a file of this folder has after an open, so that stat(2) agrees with read(2)."""
    with suppress(OSError), store.opened(attributes.fileid) as contents:  # The open reports an error.
        state, size = compare(store, attributes, contents)
        if state in UNCOMMITTED:
            return recovered(attributes, contents, state, size)
    return attributes
