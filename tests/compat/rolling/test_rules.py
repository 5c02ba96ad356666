"""These are the rules of qunfs/protocol/model/protocol_numbers.py, with replicas of two releases in one process."""

from contextlib import closing
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.client.driver import client as driver
from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.net import version_negotiation
from qunfs.net.tls import Peer
from qunfs.net.version_negotiation import PeerVersions, caller_untrusted, greeted_untrusted, greeting, name_to_call
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.update_batching import Group, as_member
from qunfs.protocol.model import methods
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import MalformedMessage, OperationRefused
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Status, Type
from qunfs.protocol.model.methods import Method, MethodClass, Registry
from qunfs.protocol.model.operation import CHAIN, GROUP, NO_ARGUMENT
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.protocol_numbers import FIRST, OLDEST, PROTOCOL, PROTOCOL_END, version_in
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.support.harness import CREDENTIALS, Harness, Process

NEXT = PROTOCOL + 1
OBJECT = 6
ALL = range(6)
OWN_VERSIONS = (2, PROTOCOL_END, (1 << 32) - 1)


def _note(views, context):
    """Append the protocol in which the update runs, and answer with all that is noted."""
    noted = (views[OBJECT].get(b"noted") or b"") + bytes([context.protocol])
    views[OBJECT].put(b"noted", noted)
    return noted


def _read(views, _context):
    return views[OBJECT].get(b"noted") or b""


def methods_of(protocol):
    """Return the methods of a release.  The next one also has "novel"."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(methods, "PROTOCOL", protocol)
        registry = Registry()
        registry.query("read")(_read)
        registry.update("note")(_note)
        for version in OWN_VERSIONS:
            registry.register(Method("own", version, MethodClass.UPDATE, _note, alone=True))
        if protocol == NEXT:
            registry.update("novel", version=NEXT)(_note)
    return registry


def call(method="note", version=1):
    return Call(method, ((OBJECT, "notes"),), NO_ARGUMENT, CREDENTIALS, OBJECT, version=version)


def group(method, *members):
    """Return a group of members, each of which is a call and the protocol that it is sent in."""
    made = Group()
    assert all(made.add(as_member(one, 0, protocol=protocol), frozenset()) for one, protocol in members)
    return made.call(method)


class Mixed(Harness):
    """All servers but the ``old`` ones run the next release, and all have this release's protocol in their file."""

    def __init__(self, old=()):
        self.statuses = set()
        """Those of all replies to updates."""
        super().__init__(threshold(1, None), methods_of(PROTOCOL), clients=(1,))
        self.registry = methods_of(NEXT)
        for server in set(ALL) - set(old):
            self.start(server)

    def carry(self, server, origin, payload):
        self.carry_in(0.0001, server, origin, payload)

    def step(self, server, origin, payload):
        sends = super().step(server, origin, payload)
        for send in sends:
            if send.payload[0] == Type.UPDATE_REPLY:
                self.statuses.add(parse_reply_untrusted(send.payload, ((OBJECT,),), len(ALL))[1].status)
        return sends

    def finish(self, servers=ALL):
        for server in servers:
            self.replicas[server].limits = replace(DEFAULT_LIMITS, protocol=NEXT)

    def wait(self, seconds):
        over = []
        self.clock.after(seconds, lambda: over.append(True))
        self.until(lambda: over, seconds + 1)

    def heads(self):
        return [self.history(server, OBJECT).head.src for server in ALL]

    def noted(self):
        """Return what the latest version of each replica has."""
        return [self.stores[server].open(OBJECT, head).get(b"noted") for server, head in enumerate(self.heads())]


class User(Process):
    """This is a client of the next release."""

    def __init__(self, servers, protocol=PROTOCOL):
        chance = Random(len(servers.listeners))
        self.done = {}
        client = servers.new_client(Identity(1, chance.randbytes(16)), chance)
        super().__init__(servers, client, Origin(False, 1, len(servers.listeners)))
        self.send_in(protocol)

    def send_in(self, protocol):
        self.client.use_limits(replace(DEFAULT_LIMITS, protocol=protocol))

    def begin(self, update):
        ticket = self.client.submit_update(update, self.now())
        self.go_on()
        return ticket

    def end(self, ticket):
        self.harness.until(lambda: ticket in self.done)
        if self.done[ticket].error is not None:
            raise self.done[ticket].error
        return self.done[ticket].result

    def do(self, update):
        return self.end(self.begin(update))

    def read(self):
        ticket = self.client.submit_query([replace(call("read"), home=0)], self.now())
        self.go_on()
        return self.end(ticket)[0].value

    def completed(self, done):
        self.done[done.ticket] = done


@pytest.mark.parametrize("old", [(), (0, 1, 2)])
def test_an_early_update_waits_and_runs_once(old):
    servers = Mixed(old)
    user = User(servers, NEXT)
    before = servers.heads()
    ticket = user.begin(call())
    servers.wait(5)
    assert (user.done, servers.heads()) == ({}, before)
    for server in old:
        servers.start(server)
    servers.finish()
    assert user.end(ticket) == user.read() == bytes([NEXT])
    assert not user.client.findings()


def test_an_early_update_outlasts_the_window_of_the_clocks():
    servers = Mixed()
    user = User(servers, NEXT)
    ticket = user.begin(call())
    servers.wait(1)
    servers.now += 2 * DEFAULT_LIMITS.client_time_window_ns / 1e9
    servers.finish()
    assert user.end(ticket) == user.read() == bytes([NEXT])


@pytest.mark.full
@pytest.mark.parametrize("raised", range(1, 6))
def test_an_update_runs_once_if_only_some_servers_have_the_new_file(raised):
    servers = Mixed()
    early = User(servers, NEXT)
    other = User(servers)
    servers.finish(range(raised))
    ticket = early.begin(call())
    servers.wait(2)
    other.do(call())
    servers.finish()
    assert early.end(ticket)[-1] == NEXT
    assert sorted(other.read()) == [PROTOCOL, NEXT]
    assert not early.client.findings() + other.client.findings()


@pytest.mark.parametrize(("first", "second"), [(PROTOCOL, NEXT), (NEXT, PROTOCOL)])
def test_a_repeat_in_another_protocol_does_not_run_again(first, second):
    servers = Mixed()
    servers.finish()
    update = replace(call(), session=b"s" * 16, sequence=1, since=servers.wall_ns)
    assert User(servers, first).do(update) == User(servers, second).do(update) == bytes([first])
    assert User(servers).read() == bytes([first])


@pytest.mark.full
@pytest.mark.parametrize("raised", range(7))
def test_a_client_sends_the_next_protocol_only_when_a_quorum_has_greeted_with_it(raised, tmp_path, monkeypatch):
    """Its own file is ahead of the servers' here, and a call may come before the greetings."""
    monkeypatch.setattr(driver, "PROTOCOL", NEXT)
    monkeypatch.setattr(driver, "OLDEST", PROTOCOL)
    monkeypatch.setattr(ClientNetworkDriver, "on_connected", lambda *_: None)
    with closing(driver.QuClient(replace(cluster.create(tmp_path / "c"), protocol=NEXT), None, Registry())) as core:
        assert core._client._context.limits.protocol == PROTOCOL
        for server in ALL:
            core.on_connected(SimpleNamespace(peer=Peer("server", server), protocol=PROTOCOL + (server < raised)))
        assert core._client._context.limits.protocol == (NEXT if raised >= 5 else PROTOCOL)


@pytest.mark.parametrize("protocol", [FIRST, OLDEST - 1])
def test_an_outdated_update_gets_busy(protocol):
    servers = Mixed()
    user = User(servers, protocol)
    before = servers.heads()
    user.begin(call())
    servers.wait(0.5)
    assert (user.done, servers.heads()) == ({}, before)
    assert servers.statuses == {Status.BUSY}


def test_an_outdated_update_is_built_again_in_the_protocol_that_its_client_has_learnt():
    servers = Mixed()
    user = User(servers, FIRST)
    ticket = user.begin(call())
    user.send_in(PROTOCOL)
    assert user.end(ticket) == user.read() == bytes([PROTOCOL])
    assert not user.client.findings()


@pytest.mark.parametrize("method", [GROUP, CHAIN])
def test_a_group_with_an_outdated_member_keeps_waiting(method):
    servers = Mixed()
    user = User(servers)
    before = servers.heads()
    user.begin(group(method, (call(), PROTOCOL), (call(), OLDEST - 1)))
    servers.wait(20)
    assert (user.done, servers.heads()) == ({}, before)
    assert servers.statuses == {Status.BUSY}


@pytest.mark.parametrize("method", [GROUP, CHAIN])
@pytest.mark.parametrize("later", ["note", "novel"])
def test_a_later_member_gives_both_releases_the_same_state(method, later):
    servers = Mixed(old=(0, 2, 4))
    user = User(servers)
    user.do(replace(call(), everyone=True))
    servers.wait(1)
    disguised = replace(group(method, (call(), PROTOCOL), (call(later), NEXT)), version=version_in(PROTOCOL))
    ticket = user.begin(replace(disguised, everyone=True))
    servers.wait(1)
    assert servers.noted() == [bytes([PROTOCOL])] * 6
    with pytest.raises(OperationRefused, match="bad argument"):
        user.end(ticket)
    assert not user.client.findings()


@pytest.mark.parametrize("method", [GROUP, CHAIN])
def test_a_group_waits_for_its_latest_member_and_each_keeps_its_protocol(method):
    servers = Mixed()
    user = User(servers)
    ticket = user.begin(group(method, (call(), PROTOCOL), (call("novel", NEXT), NEXT)))
    servers.wait(2)
    assert not user.done
    servers.finish()
    user.end(ticket)
    assert user.read() == bytes([PROTOCOL, NEXT])


@pytest.mark.parametrize("method", [GROUP, CHAIN])
@pytest.mark.parametrize("version", [0, *OWN_VERSIONS, NEXT + 1, PROTOCOL_END - 1])
def test_no_other_version_of_a_member_tells_the_releases_apart(method, version):
    servers = Mixed(old=(0, 2, 4))
    members = (call(), PROTOCOL), (call("novel", version), PROTOCOL), (call("own", version), PROTOCOL)
    User(servers).begin(replace(group(method, *members), version=version_in(PROTOCOL), everyone=True))
    servers.wait(1)
    assert set(servers.noted()) in ({None}, {bytes([PROTOCOL])})


@pytest.mark.parametrize("protocol", [PROTOCOL, NEXT])
@pytest.mark.parametrize("version", OWN_VERSIONS)
def test_methods_that_number_themselves_have_no_protocol(protocol, version):
    assert User(Mixed(old=(0, 2, 4)), protocol).do(call("own", version)) == b"\0"


@pytest.mark.parametrize("old", ALL)
def test_a_server_that_was_left_behind_is_not_taken_for_a_liar(old):
    """After a forced finish, a client that still has the old file stays connected to a server of the old release."""
    servers = Mixed(old=(old,))
    User(servers).do(replace(call(), everyone=True))
    servers.finish(set(ALL) - {old})
    user = User(servers, NEXT)
    assert user.read() == bytes([PROTOCOL])
    assert user.do(call()) == user.read() == bytes([PROTOCOL, NEXT])
    assert not user.client.findings()


@pytest.mark.parametrize("local", [False, True])
def test_a_greeting_is_understood_on_its_own_transport(local):
    assert greeted_untrusted(greeting(PROTOCOL, local), PROTOCOL, local) == PROTOCOL
    with pytest.raises(MalformedMessage, match="another transport"):
        greeted_untrusted(greeting(PROTOCOL, local), PROTOCOL, not local)


def test_a_newer_server_is_welcome_until_the_finish():
    assert greeted_untrusted(b"qunfs %d up to %d" % (PROTOCOL, NEXT), PROTOCOL, False) == PROTOCOL


@pytest.mark.parametrize(
    ("payload", "words"),
    [
        (b"qunfs %d" % NEXT, "this program is too old"),
        (b"qunfs 99999 up to 0", "this program is too old"),
        (b"qunfs %d" % (OLDEST - 1), "that server is too old"),
        (b"qunfs %d up to 0" % PROTOCOL, "that server is too old"),
        (b"qunfs 0 up to %d" % PROTOCOL, "bring it the newest cluster.toml"),
        *[(odd, "refuses us") for odd in (b"", b"qunfs ", b"qunfs -1", b"qunfs 12\n", b"qunfs 12 up to ", b"\xff\0")],
        pytest.param(b"qunfs " + b"9" * 5000, "refuses us", id="long"),
    ],
)
def test_an_odd_greeting_is_refused_in_a_short_line(payload, words):
    with pytest.raises(MalformedMessage, match=words) as refusal:
        greeted_untrusted(payload, PROTOCOL, False)
    assert len(str(refusal.value)) < 300


@pytest.mark.parametrize(
    "name",
    [
        *("", "version-0.qunfs", "version-1.qunfs\n", "version-\u0663.qunfs", "version-" + "9" * 17 + ".qunfs"),
        *("version-1.protocol-12.qunfs", "version-1.protocol--1.a.qunfs", "version-1.protocol-123456.a.qunfs"),
        *("version-1.protocol-12.\x1b[2J.qunfs", "version-1.protocol-12." + "a" * 61 + ".qunfs"),
    ],
)
def test_an_odd_name_says_nothing(name):
    assert caller_untrusted(name) is None


@pytest.mark.parametrize("release", ["1.2.3", "1.2.dev3+g0123abc.d20260101", "", "..", "1!2.0", "\xe4 b", "9" * 200])
def test_every_release_has_a_name_that_tls_takes(release, monkeypatch):
    monkeypatch.setattr(version_negotiation, "RELEASE", release)
    name = name_to_call(7)
    assert name.encode("idna") == name.encode()
    assert caller_untrusted(name)[:2] == (7, PROTOCOL)
    if release.startswith("1.2."):
        assert caller_untrusted(name) == PeerVersions(7, PROTOCOL, release)
