"""A replica fetches objects of which it has lost even the ids (docs/internals/lost-data.md, "Lost ranges")."""

import pytest

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.messages import HistoryQuery, HistoryReply
from qunfs.protocol.replica.peer_answers import answer_history_query
from qunfs.protocol.store.layout import NOTE, key_of
from qunfs.protocol.store.lost_ranges import LOST_RANGES, pack_ranges
from tests.protocol.adversaries.damage import BESIDE_A, FIVE, METHOD, Damage
from tests.protocol.adversaries.forgetting import without
from tests.simulation.scripted import A, B


def lose(stage: Damage, server: int, obj: int, last: int = 0) -> None:
    """Remove all rows of an object, as a repair of the database does when their page is lost, and restart."""
    store = stage.stores[server]
    store.checkpoint()
    gone = [(key, None) for key, _ in store._rows.scan(b"o") if key[1:9] == key_of(b"o", obj)[1:]]
    store._rows.apply([*gone, (b"c", None), (NOTE + LOST_RANGES, pack_ranges([(obj, last or obj)]))])
    stage.oracles.damaged(server, obj)
    stage.start(server)


def test_servers_that_have_lost_different_ranges_heal_together() -> None:
    stage = Damage()
    for server, obj in enumerate(stage.objects):
        lose(stage, server, obj)
    stage.go(6.0)
    for server in range(3):
        stage.sweep(server)
    stage.go(6.0)
    assert all(map(stage.is_whole, stage.benign))
    assert [stage.held(obj)[server].head for server, obj in enumerate(stage.objects)] == list(stage.first.values())


def test_a_repairable_set_lists_a_range_and_its_objects_outlast_a_restart() -> None:
    stage = Damage()
    lose(stage, 0, A)
    stage.go(6.0)
    with pytest.raises(ObjectDamaged):
        stage.stores[0].history(A)
    stage.sweep(0)
    stage.go(3.0, without(5))
    assert not stage.stores[0].lost_ranges()
    stage.restart(0)
    stage.go(6.0)
    assert stage.held(A)[0].head == stage.first[A]


def test_a_range_without_objects_ends_too() -> None:
    stage = Damage()
    lose(stage, 0, BESIDE_A + 1, BESIDE_A + 99)
    stage.go(6.0)
    stage.sweep(0)
    stage.go(3.0)
    assert (stage.is_whole(0), stage.stores[0].lost_ranges()) == (True, [])


def test_an_object_that_no_peer_lists_waits_for_its_siblings_record() -> None:
    new = BESIDE_A + 6
    stage = Damage(unused=[new])
    stage.take(stage.showing(METHOD, [stage.shown(A, FIVE), stage.shown(new, FIVE)], 1), [0])
    lose(stage, 0, new)
    stage.go(6.0)
    stage.sweep(0)
    stage.go(3.0)
    assert not stage.stores[0].lost_ranges()
    assert not stage.knows(0, new) or stage.held(new)[0].head == stage.held(A)[0].head


def test_a_listing_claims_nothing_about_a_lost_range() -> None:
    stage = Damage()
    lose(stage, 0, B)
    assert A < B < BESIDE_A

    def listed(after: int) -> HistoryReply:
        return answer_history_query(stage.stores[0], HistoryQuery(after, 99, ()), ())

    assert ([obj for obj, _ in listed(0).histories], listed(0).more) == ([A], True)
    assert not listed(B - 1).known
    assert ([obj for obj, _ in listed(B).histories], listed(B).more) == ([BESIDE_A], False)
