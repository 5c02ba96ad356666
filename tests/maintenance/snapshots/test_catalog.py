"""These tests decide what is listed, what a name means and what is due, without any server."""

import time
from dataclasses import replace
from itertools import combinations

import pytest
from msgspec import structs

from qunfs import cluster
from qunfs.cluster import config_updates
from qunfs.cluster.history import is_altered
from qunfs.cluster.snapshots import Snapshots, parse_schedule
from qunfs.maintenance.snapshots import schedule
from qunfs.maintenance.snapshots.catalog import (
    FORMAT,
    CatalogEntry,
    Snapshot,
    SnapshotHeader,
    believed,
    choose,
    directory_name,
    parse_head_untrusted,
)
from qunfs.net.blocks.messages import CatalogRow
from qunfs.protocol.model.errors import LocalError

GOOD = b"g" * 32
FALSE = b"f" * 32
HEAD = SnapshotHeader(FORMAT, "", 1, 60, 99, False, 0, "ab" * 32, 1, *[0] * 7)
HOUR = 3600
DAY = 86400


def snapshot(at_s: float, name: str = "00", **head: object) -> Snapshot:
    return Snapshot(
        CatalogEntry(int(at_s * 1e9), bytes.fromhex(name.ljust(64, "0")), 1 << 62, (1,)), structs.replace(HEAD, **head)
    )


@pytest.mark.parametrize(("b", "t"), [(1, 1), (1, 2), (2, 2)])
@pytest.mark.parametrize("told", [None, -5, 1 << 62])
def test_liars_alone_list_nothing_and_move_no_time(b: int, t: int, told: int | None) -> None:
    n = 3 * t + 2 * b + 1
    lies = [] if told is None else [CatalogRow(name, 9, False, told, told) for name in (GOOD, GOOD, FALSE)]
    for unheard in combinations(range(b, n), t):  # The last t servers have missed the snapshot.
        rows = {s: [CatalogRow(GOOD, 1, False, 100 + s, 500)] * (s < n - t) for s in range(b, n) if s not in unheard}
        (one,) = believed(b, rows | dict.fromkeys(range(b), lies))
        assert (one.name, one.until_ns, one.takers) == (GOOD, 500, (1,))
        assert 100 <= one.at_ns < 100 + n


def test_a_scrub_does_not_make_its_client_the_taker() -> None:
    rows = {server: [CatalogRow(FALSE, 9 if server < 2 else 1, server >= 2, 5, 9)] for server in range(6)}
    assert believed(1, rows)[0].takers == (9,)


@pytest.mark.parametrize(
    "change", [{"depth": 49}, {"depth": -1}, {"top": "zz"}, {"files": "9"}, {"until_ns": 1 << 63}, {"format": "other"}]
)
def test_a_head_that_makes_no_sense_is_none(change: dict) -> None:
    assert parse_head_untrusted(HEAD.pack()) == HEAD
    assert parse_head_untrusted(structs.replace(HEAD, **change).pack()) is None
    assert [parse_head_untrusted(text) for text in (b"", b"[]", b"\xff", b"[" * 100_000)] == [None] * 4


def test_names_of_snapshots() -> None:
    first = snapshot(10, "cafe01", label="good")
    second = snapshot(20, "beef02", label="twice")
    false = snapshot(30, "cafe02", label=first.id)
    found = [first, second, false, snapshot(40, "dddd", label="twice")]
    assert [choose(found, name) for name in (first.id, first.id.upper(), "good", "beef")] == [first] * 3 + [second]
    assert (choose(found, "latest"), choose(found, "latest", 25), choose(found, "twice", 40)) == (
        found[-1],
        second,
        second,
    )
    assert choose(found, directory_name(second)) == choose(found, f"{directory_name(second)}_{second.id}") == second
    for name, before_s, why in [
        ("twice", None, "2 snapshots"),
        ("cafe", None, "2 snapshots"),
        ("latest", 10, "oldest"),
    ]:
        with pytest.raises(LocalError, match=why):
            choose(found, name, before_s)


@pytest.mark.full
def test_the_longest_rule_that_is_due_decides(tmp_path) -> None:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    made = replace(made, snapshots=Snapshots(parse_schedule(["1h:2d", "1d:30d"])))
    own = []
    for now in range(100 * DAY + 7, 102 * DAY, 600):
        if keep_s := schedule.due_keep_s(made, own, now):
            own.append(snapshot(now + 5, keep_s=int(keep_s), until_ns=int(now + 4 + keep_s) * 10**9))
    assert [one.head.keep_s for one in own] == ([30 * DAY] + [2 * DAY] * 23) * 2
    assert schedule.due_keep_s(made, own, 99 * DAY) == 30 * DAY, "snapshots from the future serve no period"
    of_dumps = [one._replace(head=structs.replace(one.head, for_dump=True)) for one in own]
    assert schedule.due_keep_s(made, of_dumps, now) == 30 * DAY, "nor do those of dumps"
    now = time.time() + DAY
    assert [schedule.is_missed(made, now - hours * HOUR, now, DAY) for hours in (2.9, 3.1)] == [False, True]
    assert not schedule.is_missed(made, 0, now, 60)
    assert schedule.is_missed(made, 0, now - 9 * DAY, DAY), "although cluster.toml is dated in the future"


@pytest.mark.full
def test_a_schedule_and_a_drop_are_kept_in_the_file(tmp_path) -> None:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    config_updates.set_schedule(made.directory, parse_schedule(["1w:1y", "1h:2d"]))
    for since in (99, 77, 88):
        config_updates.drop_snapshots(made.directory, since)
    made = config_updates.add_client(made.directory, "other")
    assert (made.snapshots.changed(), made.times.text_of("keep_max")) == (
        {"schedule": ["1h:2d", "7d:365d"], "drops": [[4, 77], [5, 88]]},
        "365d",
    )
    assert not is_altered(made)
    assert is_altered(replace(made, snapshots=Snapshots()))
    with pytest.raises(LocalError, match="at least that"):
        config_updates.set_schedule(made.directory, None, DAY)


@pytest.mark.parametrize(("rule", "why"), [("1h", "not a rule"), ("2d:1h", "without a snapshot"), ("1m:1d", "limit")])
def test_a_bad_rule_is_explained(rule: str, why: str) -> None:
    with pytest.raises(LocalError, match=why):
        parse_schedule([rule])
