"""``qunfs reload`` lists every change of cluster.toml."""

import re
from dataclasses import fields, replace

import pytest

from qunfs.base.formatting import timestamp_text
from qunfs.cli.reload import reload
from qunfs.cluster import FILE_NAME, config_updates, create, fork_check, load, resizing
from qunfs.cluster.config_diff import changes
from qunfs.cluster.file import text_of
from qunfs.cluster.snapshots import DropOrder, ScheduleRule, Snapshots
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold

pytestmark = pytest.mark.full


@pytest.fixture
def made(tmp_path):
    return create(tmp_path, b=0, clients=9, contents="replicated")


def variants(value):
    """Yield copies of a value that each differ in one field, however deeply that is nested."""
    match value:
        case bool():
            yield not value
        case int() | float() | None:
            yield (value or 0) + 1
        case str() | bytes():
            yield value + ("x" if isinstance(value, str) else b"x")
        case tuple():
            yield from ((*value[:-1], last) for last in variants(value[-1]))
        case Snapshots():
            yield from (Snapshots(schedule=(ScheduleRule(60, 600),)), Snapshots(drops=(DropOrder(2, 0),)))
        case _:
            others = {
                "directory",
                "stamp",
                "content",
                "ignored_keys",
                "moves",
                "version",
                "history",
                "quorums",
                "resize",
            }
            for name in {field.name for field in fields(value)} - others:
                yield from (replace(value, **{name: one}) for one in variants(getattr(value, name)))


def test_a_change_of_any_field_is_listed_without_keys(made):
    assert changes(made, replace(made, version=2)) == []
    for other in (*variants(made), replace(made, quorums=threshold(0, 1, 4))):
        for listed in (changes(made, other), changes(other, made)):
            assert listed, text_of(other)
            assert other.identity != made.identity or not re.search(r"[\w+/]{32}", " ".join(listed))


def test_a_resize_is_listed_with_its_servers(made):
    begun = resizing.begin(made.directory, threshold(0, 0, 1), [("127.0.0.2", 9000)])
    assert changes(made, begun)[:2] == [
        "begins a resize with server_set 2, b 0, t 0",
        "adds resize server 0 with index 0, host 127.0.0.2, port 9000, block_port 9100",
    ]
    assert changes(begun, made) == ["has no resize under way", "lacks versions 1, 2 of the history"]


def test_reload_lists_dropped_snapshots_first_and_omits_nothing(made, capsys):
    fork_check.remember(made)
    clients = tuple(replace(client, quota_bytes=5) for client in made.clients)
    new = replace(made, version=2, clients=clients, snapshots=Snapshots(drops=(DropOrder(2, 10**9),)))
    (made.directory / FILE_NAME).write_text(text_of(new))
    with pytest.raises(LocalError, match="no replica runs"):
        reload(made.directory)
    assert capsys.readouterr().err.splitlines() == [
        "against version 1, this file",
        f"  drops all snapshots taken since {timestamp_text(10**18)}",
        *(f"  gives client {client.name} quota_bytes 5 instead of none" for client in clients),
    ]


def test_orders_to_drop_the_oldest_are_stored_beside_the_others(tmp_path):
    before = create(tmp_path / "c", b=0, contents="replicated")
    for order in ((50, (7,)), (90,), (60, (8,)), (40, (0,))):
        config_updates.drop_snapshots(before.directory, *order)
    assert "drops = [[3, 90], [4, 60, 8], [5, 40, 0]]" in (before.directory / "cluster.toml").read_text()
    assert f"drops all snapshots taken before {timestamp_text(60 * 10**9)}" in changes(before, load(tmp_path / "c"))
