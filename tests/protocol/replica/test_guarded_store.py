"""Damage to what a replica has stored of one object stays with that object: others of it, and other replicas, go on."""

from collections.abc import Iterator
from itertools import count
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Status
from qunfs.server.disk_rows import DiskRows
from tests.simulation import scripted
from tests.simulation.scripted import A, B, Scripted
from tests.simulation.watched import WatchedStore

HURT = 2
EVERYBODY = range(6)


def damage(replicas: Scripted, kind: str, obj: int = A) -> None:
    """Spoil what a replica has of an object in its database, and start it again."""
    store = replicas.stores[HURT]
    store.checkpoint()
    rows = store._rows
    key = obj.to_bytes(8, "big")
    version = b"v" + key + store.history(obj).head.packed_src
    record = rows.get(version)
    assert record is not None
    spoiled = {
        "header": (b"o" + key, b"short"),
        "parent": (version, bytes([7] * 45) + record[45:]),
        "record": (version, record[:-1]),
    }
    rows.apply([spoiled[kind]])
    if isinstance(rows, DiskRows):
        rows.close()
        rows = DiskRows(rows._path.parent, "sync")
    replicas.start_on(HURT, WatchedStore(rows, DEFAULT_LIMITS))  # type: ignore[arg-type]


@pytest.fixture(params=["memory", "disk"])
def replicas(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scripted]:
    if request.param == "disk":
        numbers = count()
        monkeypatch.setattr(scripted, "MemoryRows", lambda: DiskRows(tmp_path / str(next(numbers)), "sync"))
    replicas = Scripted((A, B), liar=False)
    for objects in ((A,), (B,), (A, B), (A,)):
        replicas.send(replicas.request(Kind.METHOD, objects), EVERYBODY)
    yield replicas
    for store in replicas.stores.values():
        if isinstance(store._rows, DiskRows):
            store._rows.close()


@pytest.mark.full
@pytest.mark.parametrize("kind", ["header", "parent", "record"])
def test_clients_work_on_with_the_damaged_object_too(replicas: Scripted, kind: str) -> None:
    damage(replicas, kind)
    for number, objects in enumerate([(A,), (B,), (A, B), (A,)]):
        assert replicas.isolated("fetch", objects, lying=True) < 6
        assert replicas.isolated("update", objects, lying=True, number=number) < 12


def test_a_request_for_it_is_refused_and_changes_nothing(replicas: Scripted) -> None:
    request = replicas.request(Kind.METHOD, (A, B))
    only_b = replicas.request(Kind.METHOD, (B,))
    damage(replicas, "header")
    before = replicas.stores[HURT].history(B)
    assert replicas.send(request, [HURT]) == [Status.BUSY]
    assert replicas.stores[HURT].history(B) == before
    assert replicas.send(only_b, [HURT]) == [Status.ACCEPTED]
    assert replicas.stores[HURT].damaged == {A}


def test_what_follows_for_a_damaged_sibling_harms_nobody(replicas: Scripted) -> None:
    """A METHOD on one object proves the joint record before it, which is to become the base of the other too."""
    replicas.send(replicas.request(Kind.METHOD, (A, B)), EVERYBODY)
    request = replicas.request(Kind.METHOD, (B,))
    damage(replicas, "header")
    replicas.oracles = MagicMock()  # they take it for a history that stays as it was
    assert replicas.send(request, [HURT]) == [Status.ACCEPTED]
    assert replicas.history(HURT, B).head.objects == (B,)


def test_other_replicas_fetch_from_others(replicas: Scripted) -> None:
    for _ in range(2):
        replicas.send(replicas.request(Kind.METHOD, (A,), (0, 1, 2, 3, 4)), (0, 1, 2, 3, 4))
    request = replicas.request(Kind.METHOD, (A,), (0, 1, 2, 3, 4))
    damage(replicas, "header")
    assert replicas.send(request, [5]) == [Status.ACCEPTED]
