"""Changes of cluster.toml travel to servers that each have a directory of their own."""

from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from qunfs.admin.health.codes import Code
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.direct_queries import status_as
from qunfs.admin.health.problems import problems
from qunfs.base.steps import Do, actions_of
from qunfs.cli.resize import EXIT_WAITING
from qunfs.cluster import load, unreviewed
from qunfs.cluster.cluster_creation import free_addresses
from qunfs.cluster.file import file_hash
from qunfs.net.config_messages import FETCH, PROPOSE
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from tests.cli.card_machines import FILE, await_health, card, distribute, in_own_directory
from tests.support import clusters
from tests.support.commands import here, run_here
from tests.support.programs import eventually
from tests.support.upkeep_cluster import said_here

pytestmark = pytest.mark.full
__all__ = ["in_own_directory"]


def accept(machines):
    for machine in machines:
        run_here("accept", machine, "--hash", file_hash(FILE.read_bytes()), "--yes")


def versions(machines="abcd"):
    return [load(machine).version for machine in machines]


def outdated():
    found = problems(collect_servers(load("admin")))
    return {one.server: actions_of(one.steps) for one in found if one.code is Code.CONFIG_OUTDATED}


def test_chores_need_no_file_but_for_a_new_machine():
    addresses = free_addresses(5)
    servers = ",".join(map(card, "abcd", addresses, strict=False))
    distribute(said_here("init", "admin", "-b", 0, "-t", 1, "--servers", servers, "--clients", "ann,bob"), "abcd")
    await_health()

    # A server that is down misses the proposal, which does not fail the command.
    run_here("down", "d")
    told = said_here("client", "add", "admin", "guest", "--squash", "root")
    assert file_hash(FILE.read_bytes()) in told
    assert here("propose", "admin")[0] == 1
    run_here("up", "d")
    assert outdated() == {**dict.fromkeys(range(3), frozenset({Do.ACCEPT})), 3: {Do.PROPOSE, Do.ACCEPT}}
    assert versions() == [1, 1, 1, 1]
    accept("ab")
    assert outdated() == {2: {Do.ACCEPT}, 3: {Do.ACCEPT}}
    accept("cd")  # Server 3 fetches it from the others.
    run_here("propose", "admin")

    for machine in "abc":
        unreviewed.set_trust(Path(machine), load(machine).client("ann"), ["revoke"])
    run_here("client", "remove", "admin", "guest", "--yes")
    assert (versions(), set(outdated())) == ([3, 3, 3, 2], {3})

    # The servers do not know ann's new keys, so bob proposes them.
    run_here("client", "rotate", "admin", "ann")
    accept("abcd")

    # The new file does not name the keys that server 0 still uses.
    await_health()
    run_here("server", "rotate", "admin", 0, "--address", card("a", addresses[0]))
    accept("bcda")
    await_health()

    run_here("down", "a")
    told = said_here("server", "replace", "admin", 0, "--address", card("e", addresses[4]))
    accept("bcd")
    distribute(told, "e")
    await_health()
    assert versions("bcde") == [6, 6, 6, 6]


def test_a_connection_for_the_file_is_not_counted_as_a_program(tmp_path):
    with clusters.running(tmp_path / "c", b=0, t=0) as made:
        first, second = made.clients[:2]
        for request in (bytes([FETCH]), bytes([PROPOSE]) + b"nonsense"):
            handler = Mock(on_connected=lambda connection, request=request: connection.send(request))
            with closing(Reactor(handler, made.client_tls(second.name), made.peers)) as reactor:
                reactor.dial(Peer("server", 0), made.servers[0].host, made.servers[0].port, None)
                eventually(lambda: (reactor.poll(0.1), handler.on_frames.called)[1])  # noqa: B023
                replica = status_as(made, made.client_tls(first.name), [0]).replicas[0]
                assert (replica.programs_max[first.index], replica.programs_max[second.index]) == (1, 0)


def test_the_first_file_of_a_resize_can_be_proposed():
    old, new = free_addresses(2)
    distribute(said_here("init", "admin", "-b", 0, "-t", 0, "--servers", card("a", old)), "a")
    await_health()
    assert here("resize", "admin", "--servers", card("b", new), "--yes")[0] == EXIT_WAITING
    assert here("propose", "admin", "--client", "nobody")[0] == 1
    run_here("propose", "admin")
    accept("a")
    assert load("a").resize is not None
