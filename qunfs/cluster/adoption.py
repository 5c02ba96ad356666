"""The rule by which a client takes a newer cluster.toml from the servers, without a person's review.

A quorum of the servers that the client now uses must report that they use that very file.  Such a quorum can already
answer every operation, so it gains no power.  And two quorums share a correct server, so clients cannot be split
between two forks.  b+1 votes would show only that one operator has accepted the file.  That operator and the liars
could then send every client to other servers.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from qunfs.cluster import accepting, fork_check
from qunfs.cluster.model import FILE_NAME, WAITING, Cluster
from qunfs.cluster.reload_check import require_successor
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of


def elected(current: Cluster, voters: Mapping[str, list[int]]) -> tuple[str, list[int]] | None:
    """Return the SHA-256 of the newer file that a quorum uses, and those servers, or None.

    ``voters`` maps the SHA-256 of each newer file to the servers of ``current`` that report it.
    """
    return next((one for one in voters.items() if current.quorums.contains_quorum(mask_of(one[1]))), None)


def adopt(current: Cluster, content: bytes) -> Cluster:
    """Check the elected file, install it if this client may and can, and return it.  Raises LocalError.

    A file that is not installed is not recorded as accepted either, or the one in the directory would be a rollback.
    """
    reviewed = accepting.review(current.directory, content, Path(f"the servers' {FILE_NAME}"))
    new = replace(reviewed.new, stamp=current.stamp).with_set(current.server_set)
    require_successor(new, current)  # The review knows only the directory, whose file may be older.
    if not _may_belong_to_server(current.directory):
        with suppress(LocalError):
            new = fork_check.take(accepting.install(reviewed)).with_set(current.server_set)
    return new


def _may_belong_to_server(directory: Path) -> bool:
    """Return whether a server may read this directory's file, now or later.  Only its operator may change that."""
    has_keys = any(os.path.lexists(directory / name) for name in ("servers", WAITING))
    return has_keys or os.path.islink(directory / FILE_NAME)
