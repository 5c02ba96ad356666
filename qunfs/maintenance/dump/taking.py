"""Dump a namespace: read it, as a point-in-time view if possible, and write it to a file.

The dump is written from a temporary mirror.  Before its first line, the same mirror is stored as a snapshot, which
therefore keeps exactly the dump's blocks.  Bare pins would not do, because scrubs, resizes and drops renew only those
of listed snapshots.  A dump's snapshot does not count as a scheduled one.  A dump takes none while too many other dumps
have one, so that frequent dumps do not fill the catalog.

A dump or snapshot keeps the status of a file's loss note, because the file's bytes are incomplete there too.  The
note's author and any pause note concern only running writers, and are cleared.
"""

from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import groupby
from typing import BinaryIO, Final
from uuid import uuid4

import trio

from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.lines import EXTENSIONS_SINCE, Header, Protection
from qunfs.maintenance.dump.own_objects import MirrorWithOwnObjects
from qunfs.maintenance.dump.writing import DumpStats, write_lines
from qunfs.maintenance.mirror.namespace import Mirror, MirrorClient
from qunfs.objects.acl import needs_long_acls
from qunfs.objects.codes import REPLICATED, ftype3
from qunfs.objects.state import Attributes
from qunfs.protocol.model.change_feed_pages import ID_BYTES
from qunfs.protocol.model.protocol_numbers import LOCAL_HOLES, LONG_ACLS, WHOLE_DUMPS
from qunfs.protocol.model.quorum import QuorumSystem

STILL_S: Final = 30.0
"""Default timeout for getting a point-in-time view."""


@dataclass(slots=True)
class Dump:
    """A job that dumps one namespace.  ``still_s`` is the timeout for getting a point-in-time view."""

    core: MirrorClient
    quorums: QuorumSystem
    on_progress: Callable[[str], None]
    still_s: float = STILL_S
    key_fingerprint: bytes | None = None
    """Fingerprint of the cluster's contents key."""
    protect: Callable[[Mirror, bool], Awaitable[Protection | None]] | None = None
    """A function that keeps the blocks of a mirror's files, if it can.  It gets whether the mirror is consistent."""
    add_registers: Callable[[NamespaceCopy], Awaitable[None]] | None = None
    """A function that reads the cluster's registers into the copy."""

    async def write(self, file: BinaryIO) -> DumpStats:
        """Read the namespace and write the dump.  Raises OSError, and LocalError if the tree cannot be read."""
        with NamespaceCopy(self.quorums.n) as copy:
            if self.add_registers:
                await self.add_registers(copy)
            with closing(MirrorWithOwnObjects(self.quorums, self.on_progress)) as mirror:
                is_consistent = await mirror.update(self.core, self.still_s)
                set_aside = await fill_copy(copy, mirror, keeps_unlinked=not is_consistent)
                copy.take_own_rows(mirror.own_rows())
                protection = None
                if self.protect and copy.has_roots():
                    protection = await self.protect(mirror, is_consistent)
            written = await write_copy(copy, file, self.on_progress, is_consistent, self.key_fingerprint, protection)
            written.set_aside = set_aside
            written.torn_objects = len(mirror.torn)
            return written


async def fill_copy(copy: NamespaceCopy, mirror: Mirror, keeps_unlinked: bool) -> int:
    """Fill the database from which a dump is written with the rows of a mirror of the metadata.

    With ``keeps_unlinked``, link unreachable objects into a separate directory.  Return how many were linked there.
    """
    for count, (prefix, rows) in enumerate(groupby(mirror.rows(), key=lambda row: row[0][:ID_BYTES])):
        copy.take_rows(int.from_bytes(prefix), ((key[ID_BYTES:], value) for key, value in rows))
        if count % 1024 == 0:
            await trio.lowlevel.checkpoint()
    # These names are younger than the dump, so their absence is no fault.
    for entry in mirror.unfollowed:
        copy.rebind(entry.directory, entry.name, None)
    if not keeps_unlinked:
        return 0
    copy.excuse()
    return copy.set_aside()


async def write_copy(
    copy: NamespaceCopy,
    file: BinaryIO,
    on_progress: Callable[[str], None],
    is_consistent: bool,
    key_fingerprint: bytes | None,
    protection: Protection | None = None,
) -> DumpStats:
    """Write a copy of a namespace to a file as a new dump."""
    made = datetime.now(UTC).isoformat(timespec="seconds")
    has_blocks = copy.has_roots()
    header = Header(uuid4().bytes, made, key_fingerprint if has_blocks else None, _protocol_for(copy), protection)
    written = await write_lines(copy, file, header, on_progress, is_consistent)
    written.has_blocks = has_blocks
    written.protection = protection
    return written


def _protocol_for(copy: NamespaceCopy) -> int:
    """Return the protocol that a cluster needs to load a copy's dump, or 0 if any will do."""
    for_files = max(map(_protocol_of, copy.all_attributes()), default=0)
    return max(for_files, WHOLE_DUMPS if any(copy.own_rows()) else 0)


def _protocol_of(attributes: Attributes) -> int:
    """Return the first protocol that can load an object with these attributes, or 0 if any can."""
    if needs_long_acls(attributes.acl, attributes.default_acl):
        return LONG_ACLS
    if attributes.holes and attributes.store != REPLICATED:
        return LOCAL_HOLES
    if attributes.type == ftype3.NF3REG and attributes.rdev[0]:  # The file is marked as having lost data.
        return WHOLE_DUMPS
    return EXTENSIONS_SINCE if any(attributes.extension) else 0
