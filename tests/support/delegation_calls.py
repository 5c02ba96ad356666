"""The calls that tests of delegations and groups make.  All objects have the root's preferred quorum."""

from dataclasses import replace

from qunfs.nfs.calls import changes_of, query_call
from qunfs.nfs.types import sattr3
from qunfs.objects.attributes import with_version
from qunfs.objects.ids import ROOT, new_id, new_private_id, type_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.lease import CHECK, LEASE_TYPE, TAKE, object_of
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import LATE_SYNCS

SERVERS = 6
USER = Credentials(1000, 1000)
NEIGHBOUR = Credentials(1001, 1001)
STRANGER = Credentials(2000, 2000)
"""No client may act for this one."""


def file(number: int) -> int:
    return new_id(ROOT, SERVERS, False, lambda _: SERVERS * number)


DIR = new_id(ROOT, SERVERS, True, lambda _: 0)
FILE = file(1000)
NEW = file(1001)


def _update(method: str, argument: object, home: int, *others: int) -> Call:
    return Call(method, tuple((obj, type_of(obj)) for obj in (home, *others)), pack(argument), USER, home)


def by(credentials: Credentials, call: Call) -> Call:
    return replace(call, credentials=credentials)


def _make(method: str, where: int, name: bytes, new: int, *rest: object) -> Call:
    call = _update(method, (where, name, new, changes_of(sattr3(mode=0o777)), *rest), where, new)
    return replace(call, fresh=frozenset({new}))


def create(where: int, name: bytes, new: int = NEW, verifier: bytes | None = None) -> Call:
    return _make("dir.create", where, name, new, verifier)


def mkdir(where: int, name: bytes, new: int) -> Call:
    return _make("dir.mkdir", where, name, new)


def link(obj: int, where: int, name: bytes) -> Call:
    return _update("dir.link", (obj, where, name), where, obj)


def remove(where: int, name: bytes, obj: int) -> Call:
    return _update("dir.remove", (where, name, obj), where, obj)


def rename(where: int, name: bytes, obj: int, to_name: bytes, replaced: int) -> Call:
    argument = (where, name, where, to_name, obj, replaced, 0, None, False)
    return _update("dir.rename", argument, where, *filter(None, (obj, replaced)))


def wrote(obj: int, size: int, version: int = 0, **more: int) -> Call:
    changes = changes_of(sattr3(size=size, wrote=True, store=b"s" * 16, **more))
    return _update("attr.setattr", (with_version(changes, version), None), obj)


def setattr_(obj: int, **new: int) -> Call:
    return _update("attr.setattr", (changes_of(sattr3(**new)), None), obj)


def touch(obj: int, mtime: int) -> Call:
    return _update("attr.setattr", (changes_of(sattr3(mtime=mtime)), None), obj)


def take_over(obj: int) -> Call:
    return _update("attr.setattr", (changes_of(sattr3(size=0, store=b"o" * 16)), None), obj)


def chmod(obj: int, mode: int) -> Call:
    return _update("attr.setattr", (changes_of(sattr3(mode=mode)), None), obj)


def commit(obj: int) -> Call:
    return _update("attr.commit", (changes_of(sattr3(size=0)), None, None, 0, b"", 0), obj)


def setxattr(obj: int, value: bytes) -> Call:
    return _update("attr.setxattr", (b"user.x", value, 0), obj)


def note(obj: int) -> Call:
    return _update("attr.note", (None, 0, 1), obj)


def note_synced(obj: int) -> Call:
    return replace(_update("attr.synced", 0, obj), version=LATE_SYNCS)


def rmdir(where: int, name: bytes, obj: int) -> Call:
    return _update("dir.rmdir", (where, name, obj), where, obj)


def vain(obj: int) -> Call:
    """An update that fails."""
    return _update("attr.removexattr", b"user.none", obj)


def take(obj: int, lease: bytes) -> Call:
    return _update(TAKE, None, obj).under(lease)


def on_lease(method: str, lease: bytes) -> Call:
    obj = object_of(lease)
    own = b"" if method == CHECK else lease
    return Call(method, ((obj, LEASE_TYPE),), NO_ARGUMENT, USER, 0 if method == CHECK else obj, lease=own)


def stat(obj: int) -> Call:
    return query_call(USER, "attr.getattr", obj)


def lookup(where: int, name: bytes) -> Call:
    return query_call(USER, "dir.lookup", where, name)


COUNTER = 7
INCREMENT = Call("counter.increment", ((COUNTER, "counter"),), pack(None), USER, COUNTER)

OWN, NONCE = new_private_id(1, ROOT, SERVERS, False, 7)
MAKING = replace(create(ROOT, b"own", OWN), nonce=NONCE)
