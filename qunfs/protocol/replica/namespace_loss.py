"""The *mark* that a replica stores if it starts empty together with its peers, although its server once had data.

To the protocol, a quorum with empty disks is a new cluster.  The mark tells maintenance jobs that files may be
missing from that cluster.  The mark is the version number of cluster.toml at the time of the loss, and stays in
force until a later version of that file accepts the loss.  No request sets or clears the mark.
"""

from collections.abc import Mapping
from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem, completing
from qunfs.protocol.store.interface import StoreView

SUMMARY: Final = "the replicas have lost their data, and began with an empty file system"
STATUS_KEY: Final = "namespace_lost_in"
"""Key of the mark in a replica's status."""
_NOTE: Final = b"namespace lost"
_BYTES: Final = 8


def set_mark(store: StoreView, version: int) -> None:
    """Record a loss under the given version of cluster.toml.  0 clears the mark."""
    store.set_note(_NOTE, version.to_bytes(_BYTES, "big"))


def stored_mark(store: StoreView) -> int:
    """Return a store's mark, or 0 if it has none."""
    return int.from_bytes(store.note(_NOTE), "big")


def is_pending(mark: int, accepted_in: int) -> bool:
    """Return whether a mark counts, given the version of cluster.toml that last accepted a loss, or 0."""
    return mark > 0 and mark >= accepted_in


def reported_mark(status: Mapping[str, object]) -> int:
    """Return the mark in a replica's untrusted status, or 0.

    The mark of a replica that does not serve yet is ignored, because that replica may still be rebuilt.
    """
    mark = status.get(STATUS_KEY)
    if is_serving(status) and isinstance(mark, int) and 0 < mark < 1 << 8 * _BYTES:
        return mark
    return 0


def is_serving(status: Mapping[str, object]) -> bool:
    """Return whether a replica's status shows that its startup handshake is over."""
    # A whole replica reports no stage, and one that serves while it rebuilds reports "learning".
    return status.get("stage") in (None, "learning")


def confirmed_mark(quorums: QuorumSystem, marks: Mapping[int, int]) -> int:
    """Return the highest mark that b+1 servers report or exceed, or 0.  So liars can neither invent nor raise one."""
    server = completing(quorums.exceeds_malevolent, sorted(marks, key=lambda one: -marks[one]))
    return 0 if server is None else marks[server]


def inherit_mark(store: StoreView, quorums: QuorumSystem, marks: Mapping[int, int]) -> None:
    """Replace the mark of a store that is about to be rebuilt by that of the peers, whose namespace it gets."""
    set_mark(store, confirmed_mark(quorums, marks))


def is_lost(quorums: QuorumSystem, statuses: Mapping[int, Mapping[str, object]]) -> bool:
    """Return whether b+1 of the replicas' untrusted statuses report a loss that has not been accepted."""
    return confirmed_mark(quorums, {server: reported_mark(one) for server, one in statuses.items()}) > 0
