"""The rules by which salvage chooses versions.  Unless a test says otherwise, servers 4 and 5 of six are lost."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

import pytest

from qunfs.maintenance.dump.version_choice import Disk, Offer, VersionChooser
from qunfs.protocol.model.history import ZERO, Candidate, method
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from tests.support.records import method_at, timestamp

X = 1
Y = 2
FIRST = method_at(1, X, Y)
SECOND = method_at(2, X, on=FIRST)
RIVAL = method_at(2, X, on=FIRST, client=2)
BOTH = method_at(3, X, Y, on=FIRST, client=3)


def disks_of(servers: Iterable[int]) -> list[Disk]:
    return [Disk(server, server) for server in servers]


class Shelf:
    """Disks, and the histories on them."""

    def __init__(self, disks: Sequence[Disk] = tuple(disks_of(range(4)))) -> None:
        self.disks = disks
        self.offers = defaultdict[int, list[Offer]](list)

    def hold(self, disks: Iterable[int], obj: int, *history: Candidate, rows=b"true", final=None) -> Shelf:
        for disk in disks:
            self.offers[obj] += [Offer(disk, one, rows, one is history[0], one is final) for one in history]
        return self

    def reap(self, disks: Iterable[int], obj: int) -> Shelf:
        return self.hold(disks, obj, ZERO, final=ZERO)

    def chosen(self, obj: int, is_named: bool = False) -> set[Candidate]:
        versions = VersionChooser(threshold(1), self.disks, self.offers.__getitem__).choose(obj, is_named).versions
        assert all(version.digest == b"true" for version in versions)
        return {version.record for version in versions}


def started(disks: Sequence[Disk] = tuple(disks_of(range(4)))) -> Shelf:
    return Shelf(disks).hold(range(len(disks)), X, FIRST).hold(range(len(disks)), Y, FIRST)


def test_two_disks_outweigh_a_lagging_one_and_a_liar() -> None:
    assert started().hold((0, 1), X, FIRST, SECOND).chosen(X) == {SECOND}


def test_one_disk_cannot_forge_a_version() -> None:
    assert started().hold([3], X, FIRST, SECOND).chosen(X) == {FIRST}
    assert Shelf().hold([3], X, SECOND).chosen(X) == set()


def test_disks_must_agree_on_the_rows() -> None:
    shelf = started().hold([0], X, SECOND, rows=b"false").hold((1, 2), X, FIRST, SECOND)
    assert shelf.chosen(X) == {SECOND}


@pytest.mark.parametrize("second", [Disk(3, 3), Disk(4, 3), Disk(3, 4)], ids=["same", "one place", "one owner"])
def test_the_disks_of_one_server_count_once(second: Disk) -> None:
    assert started([*disks_of(range(4)), second]).hold((3, 4), X, FIRST, SECOND).chosen(X) == {FIRST}


def test_a_disk_that_was_set_aside_counts() -> None:
    shelf = started([*disks_of(range(4)), Disk(0, 1), Disk(1, 0)])
    assert shelf.hold((4, 5), X, FIRST, SECOND).chosen(X) == {SECOND}


def test_a_late_update_that_lost_does_not_displace_its_successors() -> None:
    late = method_at(99, X, on=FIRST)
    third = method_at(3, X, on=SECOND)
    shelf = Shelf().hold((0, 1), X, SECOND, third).hold((2, 3), X, FIRST, late).hold(range(4), Y, FIRST)
    assert shelf.chosen(X) == {third}


def test_a_tombstone_and_a_closed_object_prove_a_removal() -> None:
    shelf = Shelf().hold((2, 3), X, FIRST).hold(range(4), Y, FIRST).reap([0], X).hold([1], X, SECOND, final=SECOND)
    assert shelf.chosen(X) == set()


def test_one_tombstone_removes_nothing() -> None:
    assert started().reap([3], X).chosen(X) == {FIRST}


def test_rivals_that_cannot_be_told_apart_are_both_taken() -> None:
    assert started().hold((0, 1), X, FIRST, SECOND).hold((2, 3), X, FIRST, RIVAL).chosen(X) == {SECOND, RIVAL}


def test_a_proven_version_excludes_its_rival() -> None:
    assert started().hold((0, 1), X, SECOND).hold((2, 3), X, FIRST, RIVAL).chosen(X) == {SECOND}
    five = started(disks_of(range(5))).hold((0, 1, 4), X, FIRST, SECOND).hold((2, 3), X, FIRST, RIVAL)
    assert five.chosen(X) == {SECOND}


def test_an_update_is_taken_on_all_its_objects_or_none() -> None:
    shelf = started().hold((0, 3), X, FIRST, BOTH).hold([0], Y, FIRST, BOTH)
    assert (shelf.chosen(X), shelf.chosen(Y)) == ({FIRST}, {FIRST})
    shelf.hold([3], Y, FIRST, BOTH)
    assert (shelf.chosen(X), shelf.chosen(Y)) == ({BOTH}, {BOTH})


def moved_on(servers: Iterable[int]) -> Shelf:
    """Disks 0 and 1 hold an update of both objects on X, and ``servers`` are two versions further on Y."""
    shelf = Shelf().hold(range(4), X, FIRST).hold((0, 1), X, FIRST, BOTH).hold((0, 1), Y, FIRST, BOTH)
    return shelf.hold(servers, Y, method(timestamp(9), (Y,), (timestamp(8),)))


def test_an_update_stands_if_one_of_its_holders_has_moved_on() -> None:
    assert moved_on((1, 2)).chosen(X) == {BOTH}


def test_an_update_has_lost_if_only_others_have_moved_on() -> None:
    assert moved_on((2, 3)).chosen(X) == {FIRST}


def test_a_named_object_survives_an_unfinished_removal() -> None:
    shelf = started().hold((0, 1), X, FIRST, SECOND, final=SECOND)
    assert (shelf.chosen(X), shelf.chosen(X, is_named=True)) == ({SECOND}, {FIRST})


def test_one_of_two_disks_is_believed() -> None:
    assert started(disks_of(range(2))).hold([0], X, FIRST, SECOND).chosen(X) == {SECOND}


def test_among_three_disks_one_is_believed_only_where_none_agree() -> None:
    assert started(disks_of(range(3))).hold([0], X, FIRST, SECOND).chosen(X) == {FIRST}
    assert Shelf(disks_of(range(3))).hold([0], X, SECOND).chosen(X) == {SECOND}


def is_complete(quorums: QuorumSystem, disks: Sequence[Disk]) -> bool:
    return VersionChooser(quorums, disks, lambda _: []).is_complete


@pytest.mark.parametrize(("b", "t", "needed"), [(0, 0, 1), (0, 1, 2), (1, 1, 4), (1, 2, 5), (2, 2, 7)])
def test_how_many_disks_suffice(b: int, t: int, needed: int) -> None:
    assert is_complete(threshold(b, t), disks_of(range(needed)))
    assert not is_complete(threshold(b, t), disks_of(range(needed - 1)))


def test_enough_disks_in_enough_groups_suffice() -> None:
    quorums = recursive_threshold([(1, 1), (0, 1)])
    assert is_complete(quorums, disks_of((0, 1, 4, 5, 8, 9, 12, 13)))
    assert not is_complete(quorums, disks_of((*range(13), 16, 20)))


def test_only_current_disks_suffice_and_one_may_be_damaged() -> None:
    def with_last(*last: Disk) -> bool:
        return is_complete(threshold(1), [*disks_of(range(4 - len(last))), *last])

    assert with_last(Disk(3, 3, is_damaged=True))
    assert not with_last(Disk(2, 2, is_damaged=True), Disk(3, 3, is_damaged=True))
    assert not with_last(Disk(3, 3, is_current=False))
    assert not with_last(Disk(3, 2))
