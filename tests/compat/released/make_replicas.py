"""Makes ``replicas-COMMIT.tar.xz`` with the program of a commit: what its replicas leave on disk, and read from it.

    git worktree add /tmp/released 4934f9b
    cd /tmp && QUNFS_PURE=1 PYTHONPATH=/tmp/released python .../tests/compat/released/make_replicas.py 4934f9b

Six replicas, once closed properly and once killed with a log that the database lacks.  Beside each replica's data lies
``read``: for each object its history's records, with the state and the answer that the program finds for each version.
"""

import sys
import tarfile
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgpack

from qunfs.protocol.history import Kind
from qunfs.protocol.messages import Status
from qunfs.server.disk_rows import DiskRows

try:
    from tests.simulation import scripted
except ImportError:  # Its place up to 734cec41.
    from tests.protocol import scripted

BUSY, MISSING, ON_A_COPY, LEFT, RIGHT, PLAIN, BARRED, FRESH, BURIED, BURIED_LAST = range(60, 70)
OBJECTS = (BUSY, MISSING, ON_A_COPY, LEFT, RIGHT, PLAIN, BARRED)
EVERYBODY, MOST = range(6), range(4)


def work(replicas: scripted.Scripted, between: Any) -> None:
    """Leave objects in every state that there is."""

    def send(kind: Kind, objects: Sequence[int], to: Sequence[int], view: Sequence[int] = range(5)) -> None:
        statuses = replicas.send(replicas.request(kind, objects, view), to)
        assert Status.ACCEPTED in statuses, (kind, objects, statuses)

    def unfinished(objects: Sequence[int], rounds: int) -> None:
        for _ in range(rounds):
            send(Kind.BARRIER, objects, EVERYBODY)
            send(Kind.COPY, objects, MOST)

    for obj in OBJECTS:
        send(Kind.METHOD, (obj,), EVERYBODY)
    send(Kind.METHOD, (BUSY,), MOST)
    unfinished((BUSY,), 25)
    send(Kind.METHOD, (MISSING,), MOST)
    unfinished((MISSING,), 45)  # more than are kept outside a history
    send(Kind.METHOD, (LEFT, RIGHT), MOST)
    unfinished((LEFT, RIGHT), 5)
    between()
    unfinished((BUSY,), 15)
    unfinished((LEFT, RIGHT), 5)
    send(Kind.BARRIER, (MISSING,), EVERYBODY)
    send(Kind.COPY, (MISSING,), (3, 4, 5))  # 4 and 5 have never had what is copied there
    send(Kind.METHOD, (ON_A_COPY,), MOST)
    send(Kind.BARRIER, (ON_A_COPY,), EVERYBODY)
    send(Kind.COPY, (ON_A_COPY,), EVERYBODY)
    send(Kind.METHOD, (ON_A_COPY,), EVERYBODY)
    send(Kind.METHOD, (ON_A_COPY,), (0, 1))
    for _ in range(3):
        send(Kind.METHOD, (PLAIN,), EVERYBODY)
    send(Kind.METHOD, (BARRED,), (0, 1, 2))
    send(Kind.BARRIER, (BARRED,), EVERYBODY)


def read(store: Any) -> bytes:
    """The histories of a replica, and what it has of each version."""
    found = {}
    for obj in OBJECTS:
        records = store.history(obj).records
        versions = [
            None if r.kind is Kind.BARRIER else (list(store.open(obj, lt).scan()), store.answer(obj, lt))
            for r in records
            for lt in [r.src if hasattr(r, "whole") else r.lt]  # in the first format each copy was a version
        ]
        found[obj] = [(r.wire, version) for r, version in zip(records, versions, strict=True)]
    return msgpack.packb(found)


def make(directory: Path, killed: bool) -> None:
    """One folder for each replica, with what the database and the log hold."""
    rows: list[DiskRows] = []

    def on_disk() -> DiskRows:
        rows.append(DiskRows(directory / str(len(rows)) / "data", "sync", journal_bytes=1 << 20, rows_max=1 << 20))
        return rows[-1]

    scripted.MemoryRows = on_disk  # type: ignore[assignment,misc]
    replicas = scripted.Scripted(OBJECTS, liar=False)

    def between() -> None:
        for store in replicas.stores.values():
            store.checkpoint()
            if hasattr(store, "bury"):  # since the third format
                store.bury(BURIED)
                store.rest(OBJECTS)

    work(replicas, between)
    for server, store in replicas.stores.items():
        if hasattr(store, "bury"):
            if not killed:
                store.rest(OBJECTS[1:])
            store.bury(BURIED_LAST)
            store.commit()
        (directory / str(server) / "read").write_bytes(read(store))
        if not killed:
            store.checkpoint()
        rows[server].close()
        (directory / str(server) / "data" / "lock.mdb").unlink()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made:
        for kind in ("closed", "killed"):
            make(Path(made) / kind, kind == "killed")
        target = Path(__file__).with_name(f"replicas-{sys.argv[1]}.tar.xz")
        with tarfile.open(target, "w:xz", preset=9) as archive:
            archive.add(made, ".")
