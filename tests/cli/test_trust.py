"""``qunfs accept`` with bundles and ``--always``, on machines that each have a directory of their own."""

from pathlib import Path

import pytest

from qunfs.admin.servers import upkeep_pid
from qunfs.cli.init import parse_addresses
from qunfs.cluster import cards, load
from qunfs.cluster.cluster_creation import free_addresses
from qunfs.cluster.file import file_hash
from qunfs.cluster.unreviewed import trust_in
from tests.cli.card_machines import FILE, await_health, card, distribute, in_own_directory
from tests.support.commands import run_here
from tests.support.programs import qunfs
from tests.support.upkeep_cluster import said_here

pytestmark = pytest.mark.full
__all__ = ["in_own_directory"]


def test_trust_is_given_shown_and_withdrawn() -> None:
    run_here("init", "c", "-b", 0, "--clients", "ann")
    run_here("client", "add", "c", "guest", "--squash", "root")
    for code, *options in (
        (2, "--always", "quota", "--yes"),
        (2, "--from", "ann", "--yes"),
        (2, "--always", "quota,review", "--from", "ann", "--yes"),
        (2, "--always", "none", "--from", "ann", "--yes"),
        (1, "--always", "quota", "--from", "guest", "--yes"),
        (1, "--always", "quota", "--from", "nobody", "--yes"),
        (1, "--always", "quota", "--from", "ann"),
    ):
        assert (qunfs("accept", "c", *options).returncode, trust_in(Path("c"))) == (code, None), options
    run_here("accept", "c", "--always", "revoke, quota", "--from", "ann", "--yes")
    assert trust_in(Path("c")).kinds == {"quota", "revoke"}
    assert "ann may change quota, revoke" in qunfs("accept", "c").stderr
    run_here("accept", "c", "--always", "none")
    assert trust_in(Path("c")) is None


def test_trusted_changes_apply_at_once_and_others_wait() -> None:
    server = card("s", free_addresses(1)[0])
    options = ("--servers", server, "--clients", "ann", "--contents", "replicated")
    distribute(said_here("init", "admin", "-b", 0, *options), "s")
    run_here("up", "admin")
    assert upkeep_pid(load("admin"))
    run_here("accept", "s", FILE, "--always", "quota,schedule,revoke,grant", "--from", "ann", "--yes")

    run_here("client", "add", "admin", "guest", "--squash", "root")
    told = said_here("bundle", "admin", "--client", "guest", "-o", "guest.tar")
    assert file_hash(FILE.read_bytes()) in told
    assert qunfs("accept", "laptop", "guest.tar").returncode == 1
    assert not Path("laptop").exists()
    run_here("accept", "laptop", "guest.tar", "--hash", file_hash(FILE.read_bytes()), "--yes")
    run_here("status", "laptop")
    run_here("client", "quota", "admin", "guest", "--size", "1G")
    run_here("snapshot", "schedule", "admin", "1h:2d")
    run_here("client", "remove", "admin", "guest", "--yes")
    assert load("s").content == FILE.read_bytes()
    await_health()

    in_use = load("s").content
    run_here("client", "add", "admin", "second-admin")
    assert load("s").content == in_use


def test_servers_may_be_separated_by_white_space() -> None:
    assert parse_addresses(" a:1 b:2,\nc:3\r\n\td:4\n") == [("a", 1), ("b", 2), ("c", 3), ("d", 4)]
    Path("my server.card").write_text(cards.create(Path("s"), "e", 5).text())
    assert parse_addresses("a:1, my server.card") == [("a", 1), ("e", 5)]
