"""Clusters whose servers create their own keys, each in its own directory, with real commands."""

from pathlib import Path

import pytest

from qunfs.admin.servers import running_here
from qunfs.cluster import load
from qunfs.cluster.cluster_creation import free_addresses
from tests.cli.card_machines import FILE, await_health, card, distribute, in_own_directory
from tests.support.commands import run_here
from tests.support.programs import done, qunfs, said
from tests.support.upkeep_cluster import said_here

pytestmark = pytest.mark.full
__all__ = ["in_own_directory"]


def test_servers_are_rotated_and_replaced_by_card() -> None:
    addresses = free_addresses(6)
    servers = ",".join(map(card, "abcd", addresses, strict=False))
    distribute(said("init", "admin", "-b", 0, "-t", 1, "--servers", servers), "abcd")
    await_health()
    assert "4 of 4 replicas answer" in done("status", "a")
    assert "qunfs accept" in said("up", "admin", code=1)
    assert "qunfs card" in said("server", "rotate", "admin", 0, code=1)
    assert "same certificate" in said("server", "rotate", "admin", 0, "--address", "a.card", code=1)
    for command, machine, place in (("rotate", "a", 0), ("replace", "a", 0), ("replace", "a", 4), ("replace", "e", 5)):
        told = said_here("server", command, "admin", 0, "--address", card(machine, addresses[place]))
        distribute(told, "bcda" if machine == "a" else "bcdae")
        await_health()
    assert not running_here(load("a"))
    assert not Path("admin/servers").exists()


@pytest.mark.long(cases=["b"])
@pytest.mark.parametrize("machine", ["a", "b"])
def test_resize_by_card(machine: str) -> None:
    first, second = free_addresses(2)
    distribute(said("init", "admin", "-b", 0, "--contents", "replicated", "--servers", card("a", first)), "a")
    old = load("a")
    distribute(said("resize", "admin", "--servers", card(machine, second), code=3), f"{machine}a")
    distribute(said("resize", "admin"), f"{machine}a")
    await_health()
    assert not running_here(old)
    assert not Path("admin/servers").exists()


def test_accept_asks_and_installs_the_bytes_on_a_client_machine() -> None:
    run_here("init", "admin", "-b", 0)
    (own := Path("x/cluster.toml")).parent.mkdir()
    own.write_bytes(before := FILE.read_bytes())
    run_here("client", "add", "admin", "ann")
    for answer in ("", "y\n"):
        ended = qunfs("accept", "x", FILE, input=answer)
        assert (ended.returncode, own.read_bytes()) == (1, before)
        assert "lets in client ann with index 5, rights rw" in ended.stderr
    assert qunfs("accept", "x", FILE, "--yes").returncode == 0
    text = '"\\u001b[2J" = 1 # a remark\n' + FILE.read_text()
    assert qunfs("accept", "x", "-", input=text).returncode == 2
    for sent, code in ((text + '[times]\ngc_every = "\\u001b[2J"\n', 1), (text, 0)):
        ended = qunfs("accept", "x", "-", "--yes", input=sent)
        assert ended.returncode == code
        assert "\x1b" not in ended.stderr
    assert own.read_text() == text


def test_card_refuses_a_wildcard_address_and_an_unusable_directory() -> None:
    assert "--listen" in said("card", "a", "0.0.0.0:9000", code=1)
    Path("a").touch(exist_ok=False)
    assert "a: File exists; choose a directory" in said("card", "a", "127.0.0.1:9000", code=1)
