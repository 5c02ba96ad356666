"""Replicas with two volumes, to which tests send hand-built requests."""

from dataclasses import replace
from functools import cache

from qunfs.nfs.calls import changes_of, parse_answer
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import FIRST_COUNTER, ROOT, new_private_id, type_of
from qunfs.objects.own_type_ids import OWN_TYPE, is_own
from qunfs.objects.state import ATTRIBUTES_ROW, unpack_attributes
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.lease import LEASE_TYPE, is_lease_object, new_lease
from qunfs.protocol.model.messages import Query, QueryItem, Status
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL, version_in
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.support import delegation_calls as calls
from tests.support.delegation_harness import DelegationHarness
from tests.support.harness import CREDENTIALS, RIGHTS, Harness
from tests.support.simulated_clock import WALL_ORIGIN_NS

CLIENT = 3
BYSTANDER = 2
NONCES = dict(new_private_id(CLIENT, 0, 1, number < 5, number) for number in range(10))
TOP, SUB, OTHER_TOP, PLAIN_DIR, NEW_DIR, FILE, LINK, OTHER_FILE, PLAIN_FILE, NEW = NONCES
MODE = changes_of(sattr3(mode=0o777))
LEASE = new_lease(CLIENT, b"tag", 2)
TAG = bytes(16)
CLAIM = CLIENT.to_bytes(4, "big") + bytes(20)
PUBLISHED = (CLAIM, True, True, False, 0, True, b"", (), (), ())
VERSIONS = [version_in(protocol) for protocol in range(OLDEST, PROTOCOL + 1)]
USER = Credentials(1000, 1000)


def _type_of(obj):
    if is_lease_object(obj):
        return LEASE_TYPE
    return OWN_TYPE if is_own(obj) else "counter" if obj == FIRST_COUNTER else type_of(obj)


class VolumeHarness(Harness):
    """Replicas that start with :func:`tree`.  All requests come from CLIENT."""

    def __init__(self, volume=0, rows=None, registry=REGISTRY, b=0, **rights):
        super().__init__(threshold(b, None), registry, rows or tree(), clients=(CLIENT, BYSTANDER))
        self.confine(volume, **rights)

    def confine(self, volume, **rights):
        self.rights[CLIENT] = replace(RIGHTS, volume=volume, **rights)

    def send(self, payload, objects=(), server=0):
        """Return the parsed reply, which follows any notices about leases, or None."""
        replies = self.deliver(server, Origin(False, CLIENT, 0), payload)
        return parse_reply_untrusted(replies[-1], (objects,), self.quorums.n)[1] if replies else None

    def query(self, method, objects, argument=None, version=PROTOCOL, at=b""):
        objects = tuple(sorted(objects))
        types = tuple(map(_type_of, objects))
        wire = Operation(objects, types, method, version, pack(argument), CREDENTIALS, lease=LEASE).wire
        return self.send(Query((QueryItem(objects, (b"",) * len(objects), wire, at),)).pack(1), objects).results[0]

    def update(self, method, objects, argument=None, version=PROTOCOL, batch="", who=CREDENTIALS, session=TAG, to=(0,)):
        """Send an update, alone or as the member of a ``batch``, and return the last server's reply."""
        self.operations += 1
        home = objects[0]
        objects = tuple(sorted(set(objects)))
        packed = pack(argument)
        types = tuple(map(_type_of, objects))
        now = self.wall_ns
        nonce = next((NONCES[obj] for obj in objects if obj in NONCES and not self.rows(obj)), b"")
        rest = {"nonce": nonce, "lease": LEASE if method.startswith(("lock.", "lease.")) else b""}
        if batch:
            packed = pack([Operation(objects, types, method, version, packed, who, now, **rest).wire])
        once = (now, home, session, self.wall_ns + self.operations)
        operation = Operation(objects, types, batch or method, version, packed, who, *once, **rest)
        views = tuple(self.view(obj, list(self.replicas)[:5]) for obj in objects)
        request = Request(Kind.METHOD, CLIENT, session, operation, views)
        return [self.send(self.signed(request, server), objects, server) for server in to][-1]

    def do(self, *call, **options):
        assert self.update(*call, **options).status is Status.ACCEPTED

    def status_of(self, *call, **options):
        return parse_answer(self.update(*call, **options).answer).status

    def rows(self, obj):
        return dict(self.stores[0].open(obj, self.history(0, obj).head.src).scan())

    def attributes(self, obj):
        return unpack_attributes(self.rows(obj)[ATTRIBUTES_ROW])


def empty():
    return genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS)


@cache
def tree():
    """Return the rows of the volumes /top and /other, and of /plain.  Each has a "file"; that of /top is locked."""
    site = VolumeHarness(rows=empty())
    site.operations = -100  # Tests continue this session.
    places = (b"top", TOP, FILE), (b"other", OTHER_TOP, OTHER_FILE), (b"plain", PLAIN_DIR, PLAIN_FILE)
    for name, directory, file in places:
        site.do("dir.mkdir", (ROOT, directory), (ROOT, name, directory, MODE))
        if directory != PLAIN_DIR:
            site.do("volume.make", (directory,))
        site.do("dir.create", (directory, file), (directory, b"file", file, MODE, bytes(8)))
    site.do("once.dir.mkdir", (TOP, SUB), (TAG, (TOP, b"sub", SUB, MODE)))
    site.do("dir.symlink", (TOP, LINK), (TOP, b"link", LINK, MODE, b"target"))
    site.do("attr.setxattr", (FILE,), (b"user.x", b"", 0))
    site.do("lock.publish", (FILE,), PUBLISHED)
    return {obj: rows for obj in (*empty(), *NONCES) if (rows := site.rows(obj))}


def stage_with_volume():
    """Return six replicas for real clients.  CLIENT is confined to /v, which is ``calls.DIR``."""
    stage = DelegationHarness()
    stage.rights.update({1: RIGHTS, BYSTANDER: RIGHTS, CLIENT: replace(RIGHTS, volume=calls.DIR)})
    assert stage.other.do(calls.mkdir(ROOT, b"v", calls.DIR)).ok
    assert stage.other.do(
        Call("volume.make", ((calls.DIR, "dir"),), pack(None), CREDENTIALS, calls.DIR, version=PROTOCOL)
    ).ok
    return stage
