"""What a confined client may send: a stated rule for every method and message (docs/internals/sharing.md)."""

from dataclasses import replace
from enum import Enum
from functools import partial
from unittest.mock import Mock

import msgpack
import pytest

from qunfs import cluster
from qunfs.api.own_types import time_limit
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, register
from qunfs.api.own_types.values import packed, unpacked
from qunfs.net.blocks import messages as blocks
from qunfs.net.blocks.names import name_of
from qunfs.net.tls import Peer
from qunfs.nfs.calls import changes_of
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import FIRST_COUNTER, ROOT, TOPOLOGY
from qunfs.objects.lock_names import mailbox_of, revocation_list_of
from qunfs.objects.own_type_ids import id_of
from qunfs.objects.revocations import guard_of
from qunfs.objects.state import ACCESS, DirectoryHeader, entry_key, pack_entry
from qunfs.protocol.model import messages
from qunfs.protocol.model.change_feed_pages import START
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ZERO_TIMESTAMP
from qunfs.protocol.model.lease import object_of
from qunfs.protocol.model.messages import MaintenanceTask, Status, Type
from qunfs.protocol.model.methods import TYPE_KEY, MethodClass
from qunfs.protocol.model.operation import CHAIN, GROUP, Code
from qunfs.protocol.model.protocol_numbers import is_outdated
from qunfs.registers import messages as registers
from qunfs.registers.records import key_of, new_record
from qunfs.registers.variants import u_dissemination
from qunfs.server.blocks.request_handler import RequestHandler, shown_head
from qunfs.server.blocks.store import BlockStore
from qunfs.server.registers import RegisterService
from tests.support import shelf
from tests.support.confined import (
    CLAIM,
    CLIENT,
    FILE,
    LEASE,
    LINK,
    MODE,
    NEW,
    NEW_DIR,
    OTHER_TOP,
    PLAIN_DIR,
    PUBLISHED,
    SUB,
    TAG,
    TOP,
    VolumeHarness,
    empty,
    tree,
)
from tests.support.programs import TIMEOUT_S
from tests.support.register_liars import Keys
from tests.support.simulated_clock import WALL_ORIGIN_NS

pytestmark = pytest.mark.full


class Rule(Enum):
    """Whether a request is served for an admin client, a client confined to its volume, and one confined elsewhere."""

    OPEN = (True, True, True)
    INSIDE = (True, True, False)
    UNCONFINED = (True, False, False)
    NO_CLIENT = (False, False, False)


OPEN, INSIDE, UNCONFINED, NO_CLIENT = Rule
VOLUMES = (0, TOP, OTHER_TOP)


def _methods():
    """Return the rule, the objects and a valid argument of each method."""
    file = (FILE,)
    top = (TOP,)
    lease = (object_of(LEASE),)
    mailbox = mailbox_of(CLIENT)
    revoked = revocation_list_of(CLIENT)
    ctime = VolumeHarness().attributes(FILE).ctime
    naming = {
        "dir.create": (INSIDE, (TOP, NEW), (TOP, b"new", NEW, MODE, None)),
        "dir.link": (INSIDE, (TOP, FILE), (FILE, TOP, b"new")),
        "dir.mkdir": (INSIDE, (TOP, NEW_DIR), (TOP, b"new", NEW_DIR, MODE)),
        "dir.mknod": (INSIDE, (TOP, NEW), (TOP, b"new", NEW, MODE, 7, (0, 0))),
        "dir.remove": (INSIDE, (TOP, FILE), (TOP, b"file", FILE)),
        "dir.rename": (INSIDE, (TOP, SUB, FILE), (TOP, b"file", SUB, b"new", FILE, 0, 0, None, False)),
        "dir.rmdir": (INSIDE, (TOP, SUB), (TOP, b"sub", SUB)),
        "dir.symlink": (INSIDE, (TOP, NEW), (TOP, b"new", NEW, MODE, b"target")),
    }
    table = naming | {
        "attr.access": (INSIDE, file, 63),
        "attr.commit": (INSIDE, file, (changes_of(sattr3(size=0)), None, None, 0, b"", 0)),
        "attr.contents": (INSIDE, file, None),
        "attr.getattr": (INSIDE, file, None),
        "attr.getxattr": (INSIDE, file, b"user.x"),
        "attr.listxattr": (INSIDE, file, None),
        "attr.note": (INSIDE, file, (None, 0, 1)),
        "attr.push": (INSIDE, file, (ctime, b"", 0)),
        "attr.readlink": (INSIDE, (LINK,), None),
        "attr.removed": (INSIDE, file, None),
        "attr.removexattr": (INSIDE, file, b"user.x"),
        "attr.setattr": (INSIDE, file, (MODE, None)),
        "attr.setxattr": (INSIDE, file, (b"user.y", b"y", 0)),
        "attr.synced": (INSIDE, file, 0),
        "attr.verify": (INSIDE, file, bytes(8)),
        "counter.fetch": (UNCONFINED, (FIRST_COUNTER,), None),
        "counter.increment": (UNCONFINED, (NEW,), None),
        "dir.find": (INSIDE, top, b"file"),
        "dir.lookup": (INSIDE, top, b"file"),
        "dir.parent": (INSIDE, top, None),
        "dir.permissions": (INSIDE, top, None),
        "dir.readdir": (INSIDE, top, (0, 100, 10_000, 0)),
        "fsck.attach": (UNCONFINED, (PLAIN_DIR, FILE), (PLAIN_DIR, FILE, ctime, None)),
        "fsck.end": (UNCONFINED, file, None),
        "fsck.index": (UNCONFINED, (SUB,), None),
        "fsck.may_end": (UNCONFINED, file, None),
        "fsck.names": (UNCONFINED, (TOP, FILE), (FILE, ((TOP, b"file"),))),
        "fsck.outdated": (UNCONFINED, file, 0),
        "fsck.refresh": (UNCONFINED, file, None),
        "fsck.relink": (UNCONFINED, file, (ctime, 2)),
        "fsck.reparent": (UNCONFINED, (TOP, SUB, TOPOLOGY), (TOP, b"sub", SUB, ROOT, 0)),
        "fsck.retype": (UNCONFINED, (TOP, FILE), (TOP, b"file", FILE)),
        "fsck.rows": (UNCONFINED, file, (b"", 10_000)),
        "fsck.unbind": (UNCONFINED, (TOP, FILE), (TOP, b"file", FILE, 0, b"")),
        "lease.check": (OPEN, lease, None),
        "lease.heartbeat": (OPEN, lease, None),
        "lease.open": (OPEN, lease, None),
        "lease.overtake": (OPEN, lease, 2),
        "lease.recall": (OPEN, lease, 2),
        "lease.return": (OPEN, lease, None),
        "lease.step": (OPEN, lease, (2, 0)),
        "lease.take": (INSIDE, file, None),
        "load.begin": (UNCONFINED, (ROOT,), TAG),
        "load.own": (UNCONFINED, (ROOT,), ((),)),
        "load.put": (UNCONFINED, (NEW,), (((NEW, None, b"", (), 0, 0, ()),),)),
        "lock.ask": (INSIDE, (FILE, mailbox), CLAIM),
        "lock.hear": (OPEN, (mailbox,), 0),
        "lock.look": (INSIDE, file, None),
        "lock.publish": (INSIDE, file, PUBLISHED),
        "lock.revoke": (INSIDE, (FILE, mailbox, revoked), (CLAIM, 0)),
        "move.namespace": (UNCONFINED, file, (b"", 0)),
        "move.put": (UNCONFINED, file, ((FILE, b"x", b"y", ()),)),
        "move.read": (UNCONFINED, file, (b"", 0)),
        "once.find": (INSIDE, top, (TAG, 0)),
        "topo.fetch": (OPEN, (TOPOLOGY,), None),
        "void": (INSIDE, file, None),
        "volume.make": (UNCONFINED, (NEW_DIR,), None),
    }
    guard = guard_of(0, [CLAIM + ACCESS.pack(0, 0, 0o666)])
    for name, (rule, objects, argument) in list(table.items()):
        if name in naming:
            table["once." + name] = (rule, objects, (b"t" * 16, argument))
        if name in (*naming, "attr.setattr"):
            table["lock.unless." + name] = (rule, (*objects, revoked), (guard, *argument))
        if name in ("attr.commit", "attr.setattr"):
            table["lock.under." + name] = (rule, objects, (CLAIM, *argument))
    return table


def _own_methods(registry):
    """Register a method of a user-defined type, and return its rows for the table."""
    register(registry, shelf.put)
    objects = (id_of("shelf", "x"),)
    version = shelf.shelf.version
    trial = CallArgument("x", packed([["key", 1], {}], "arguments"), bytes(TOKEN_BYTES), b"", 0)
    outcome = CallOutcome(
        *unpacked(VolumeHarness(registry=registry).query(shelf.put.trial, objects, trial, version).answer)
    )
    commit = CallArgument(*trial[:3], outcome.pending, outcome.updates)
    return {shelf.put.trial: (UNCONFINED, objects, trial), shelf.put.commit: (UNCONFINED, objects, commit)}


def _prepared_for(name, registry):
    """Return a replica at which the method has something to do."""
    rows = {obj: dict(rows) for obj, rows in (empty() if name in ("load.begin", "load.own") else tree()).items()}
    if name in ("fsck.end", "fsck.may_end", "fsck.unbind"):
        rows[FILE] = {TYPE_KEY: b"attr"}
    elif name in ("fsck.index", "fsck.reparent"):
        rows[SUB][b"d"] = DirectoryHeader(ROOT, 3, 1).pack()
    elif name == "fsck.retype":
        rows[TOP][entry_key(b"file")] = pack_entry(FILE, 7, 3)
    site = VolumeHarness(0, rows, registry)
    if name.startswith("lease.") and name != "lease.open":
        site.do("lease.open", (object_of(LEASE),))
    if name == "lease.overtake":
        site.do("lease.recall", (object_of(LEASE),), 2)
    if name == "load.own":
        site.do("load.begin", (ROOT,), TAG)
        site.replicas[0].limits = replace(site.replicas[0].limits, loads_objects=True)
    if name == "attr.synced":
        site.do("attr.setattr", (FILE,), (changes_of(sattr3(size=1, wrote=True, store=b"s" * 16)), None))
    if name == "volume.make":
        site.do("dir.mkdir", (ROOT, NEW_DIR), (ROOT, b"new", NEW_DIR, MODE))
    return site


def _runs(registry, method, version, batch, objects, argument, volume):
    site = _prepared_for(method.name, registry)
    site.confine(volume, moves=method.raw)
    if method.kind is MethodClass.QUERY:
        result = site.query(method.name, objects, argument, version)
        assert result.code is Code.OK or (result.code, result.answer, result.followed) == (Code.BAD_ARGUMENT, b"", None)
        if result.code is Code.OK and method.name.startswith(("attr.", "dir.", "fsck.")):
            assert msgpack.unpackb(result.answer)[0] == 0, method.name
        return result.code is Code.OK
    before = [site.history(0, obj) for obj in objects]
    reply = site.update(method.name, objects, argument, version, batch)
    has_changed = before != [site.history(0, obj) for obj in objects]
    assert reply.status is (Status.ACCEPTED if has_changed else Status.REFUSED), (method.name, reply[:3])
    return has_changed


def _method_cases():
    registry = REGISTRY.copy()
    table = _methods() | _own_methods(registry)
    assert {*table, GROUP, CHAIN} == {name for name, _ in registry._methods}, "state a rule for each method"
    for (name, version), method in registry._methods.items():
        is_never_run = method.kind is MethodClass.UPDATE and is_outdated(version)
        if name in table and not is_never_run:
            rule, *call = table[name]
            for batch in ("",) if method.alone or method.kind is MethodClass.QUERY else ("", GROUP, CHAIN):
                yield (name, version, batch), rule, partial(_runs, registry, method, version, batch, *call)


def _is_served(message, shows, volume):
    site = VolumeHarness()
    site.do("void", (FILE,))
    site.confine(volume)
    site.replicas[0].on_maintenance = Mock()
    if message is messages.Adopt:
        message = messages.Adopt(site.history(0, FILE).head, 1)
    try:
        reply = site.send(message.pack(1), (FILE,))
    except MalformedMessage:
        return False
    return shows is None or shows(reply)


def _replica_cases():
    maintenance = {
        MaintenanceTask.NONE: NO_CLIENT,
        MaintenanceTask.REST: UNCONFINED,
        MaintenanceTask.REAP: UNCONFINED,
        MaintenanceTask.REWRITE: UNCONFINED,
    }
    assert set(maintenance) == set(MaintenanceTask), "state a rule for each maintenance task"
    table = [
        (OPEN, messages.Query((messages.QueryItem((FILE,), (b"",)),)), lambda reply: reply.results[0].code is Code.OK),
        (OPEN, messages.StatusQuery(), None),
        (OPEN, messages.AskTurns((FILE,), True), None),
        (OPEN, messages.Enqueue((FILE,), 1, 1, 100), lambda reply: reply.results[0].answer == b"0"),
        (OPEN, messages.Watch(FILE, b""), lambda reply: reply.values == {}),
        (OPEN, messages.LeaseRenewal(0, 1.0), lambda reply: reply.term_from == 1.0),
        (OPEN, messages.HistoryQuery(0, 1, (FILE,)), None),
        (UNCONFINED, messages.Sync(FILE, ZERO_TIMESTAMP, ZERO_TIMESTAMP, b"", True), None),
        (UNCONFINED, messages.ListObjects(0, 100), lambda reply: bool(reply.listed)),
        (UNCONFINED, messages.ChangeFeedRequest(START), None),
        (UNCONFINED, messages.UpdatePauseRequest(True), lambda reply: reply.values["holding"]),
        *[
            (rule, messages.StatusQuery(one), lambda reply: "chore" in reply.values)
            for one, rule in maintenance.items()
        ],
    ]
    from_servers = [
        messages.HistoryQuery(0, 100),
        messages.Vouch(FILE, ZERO_TIMESTAMP),
        messages.ClockQuestion(),
        messages.StartupQuery(0, 0, False),
        messages.QueryReply(()),
        messages.UpdateReply(Status.BUSY),
        messages.StatusReply({}),
        messages.VouchReply(b""),
        messages.SyncReply(False, b"", (), False),
        messages.ListObjectsReply(Status.BUSY),
        messages.ClockReply(0),
        messages.StartupReply(False, ()),
        messages.HistoryReply(False),
        messages.IncarnationsReply((0,)),
        messages.LeaseNotice(1),
        VolumeHarness().send(messages.ChangeFeedRequest(START).pack(1)),
    ]
    table += [(NO_CLIENT, message, None) for message in from_servers]
    stated = {Type.UPDATE, Type.ADOPT, *[message.pack(1)[0] for _, message, _ in table]}  # UPDATE has the methods'.
    assert stated == set(Type), "state a rule for each message"
    table.append((OPEN, messages.Adopt, lambda reply: (reply.status, reply.answer) == (Status.ACCEPTED, b"")))
    for rule, message, shows in table:
        yield message, rule, partial(_is_served, message, shows)


def _earns_lease(method, call, volume):
    site = VolumeHarness(volume)
    site.send(messages.LeaseRenewal(0, 1.0).pack())
    site.query(method, *call)
    return site.replicas[0].leases.count > 0


@pytest.mark.parametrize("method", sorted(REGISTRY.leased))
def test_a_confined_client_leases_nothing_outside_its_volume(method):
    _, *call = _methods()[method]
    assert tuple(_earns_lease(method, call, volume) for volume in VOLUMES) == INSIDE.value


def test_looking_up_the_parent_of_a_volume_does_not_lease_it():
    site = VolumeHarness(TOP)
    site.send(messages.LeaseRenewal(0, 1.0).pack())
    site.query("dir.lookup", (TOP,), b"..")
    assert set(site.replicas[0].leases._holders) == {TOP}


def _block_cases(made, directory):
    kinds = {blocks.PUT: OPEN, blocks.GET: OPEN}  # Only a reader of a file can learn the names of its blocks.
    verbs = {
        **dict.fromkeys(("USAGE", "HAS", "CATALOG", "CONDITION"), OPEN),
        **dict.fromkeys(("LIST", "CONDEMN", "PARDON", "DELETE", "SCRUBBED", "CHARGE", "CHARGED"), UNCONFINED),
        **dict.fromkeys(("PIN", "PINNED", "RETAIN", "ENTER", "ENTER_COPY"), UNCONFINED),
        **dict.fromkeys(("CHANGES", "CARRY", "CARRY_ROW"), NO_CLIENT),
    }
    assert {*kinds, blocks.QUESTION} == set(blocks.KINDS), "state a rule for each kind of request"
    assert set(verbs) == set(blocks.Verb.__members__), "state a rule for each verb"
    handler = RequestHandler(BlockStore(directory, made.identity), made.quorums)
    name = name_of(bytes(100))

    def is_served(kind, detail, volume):
        request = blocks.BlockRequest(kind, detail, [name, name], bytes(100))
        status, _ = handler.answer(replace(made.client(), volume=volume), request)
        assert status in (blocks.BlockStatus.OK, blocks.BlockStatus.FORBIDDEN)
        handler.commit()
        return status is blocks.BlockStatus.OK

    for kind, rule in kinds.items():
        yield f"block request {kind}", rule, partial(is_served, kind, 0)
    for verb, rule in verbs.items():
        yield verb, rule, partial(is_served, blocks.QUESTION, blocks.Verb[verb])
    yield "snapshot heads", UNCONFINED, lambda volume: shown_head(replace(made.client(), volume=volume), name) == name


def _register_cases(made):
    key = key_of(u_dissemination(0), b"x")
    client = made.client()
    own = key_of(u_dissemination(0), f"mounts/{client.name}/0".encode())
    record = new_record(key, 1, client.index, b"value", Keys(client.index))
    table = {
        registers.pack_question(registers.READ, 1, key): OPEN,
        registers.pack_question(registers.TIMESTAMP, 1, key, len(record)): UNCONFINED,
        registers.pack_store(1, key, record): UNCONFINED,
        registers.pack_store(1, own, new_record(own, 1, client.index, b"value", Keys(client.index))): OPEN,
        registers.pack_reply(1, registers.OK): NO_CLIENT,
        registers.pack_list(b""): OPEN,
        registers.pack_page(registers.Page(b"", [], True, True)): NO_CLIENT,
    }
    kinds = {kind for kind in range(256) if registers.is_about_registers(bytes([kind]))}
    assert {payload[0] for payload in table} == kinds, "state a rule for each register request"

    made.registers_directory(0).parent.mkdir(exist_ok=True)

    def is_served(payload, volume):
        service = RegisterService(replace(made, clients=(replace(client, volume=volume),)), 0, "async")
        try:
            reply = service._reply_to(Peer("client", client.index), payload, 0.0, WALL_ORIGIN_NS)
        except MalformedMessage:
            return False
        finally:
            service.close()
        return reply[0] == registers.PAGE or registers.parse_reply_untrusted(reply)[1] == registers.OK

    for payload, rule in table.items():
        yield f"register request {payload[0]}", rule, partial(is_served, payload)


@pytest.mark.sigalrm
def test_every_method_and_message_follows_its_stated_rule(tmp_path, monkeypatch):
    monkeypatch.setattr(time_limit, "SECONDS_MAX", TIMEOUT_S)
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")
    for cases in (_replica_cases(), _block_cases(made, tmp_path), _register_cases(made), _method_cases()):
        for what, rule, is_served in cases:
            assert tuple(map(is_served, VOLUMES)) == rule.value, (what, rule)
