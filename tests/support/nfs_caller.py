"""A client that hands its calls straight to a server's dispatcher, so it can have any address."""

from dataclasses import dataclass, replace
from functools import partial
from io import BytesIO
from ipaddress import ip_address
from itertools import count, zip_longest
from typing import Any

from qunfs.nfsd.rpc import Peer
from tests.support.rfc1813 import BYTES, FILE_SYNC, GUARDED, PROCEDURES, UNSTABLE, words

SUCCESS = words(1, 0, 0, 0, 0)
DENIED = words(1, 1, 1, 5)
GARBAGE_ARGS = words(1, 0, 0, 0, 4)
"""What follows a reply's xid."""

_xids = count(1000)


def result_in(reply, name):
    assert reply[4:24] == SUCCESS
    stream = BytesIO(reply[24:])
    result = PROCEDURES[name][3].read(stream)
    assert not stream.read(), "the reply goes on after its end"
    return result


def ok(result):
    assert result.status == "OK"
    return result


@dataclass(frozen=True)
class Caller:
    """Each procedure is a method.  Without a uid it uses AUTH_NONE; with an xid, that for every call."""

    server: Any
    uid: int | None = 0
    gid: int = 0
    groups: tuple[int, ...] = ()
    address: str = "127.0.0.1"
    port: int = 700
    machine: bytes = b"here"
    xid: int = 0

    but = replace

    def user(self, uid):
        return self.but(uid=uid, gid=uid)

    def header(self, program, version, procedure):
        fresh = next(_xids)  # the stamp too, which a repetition need not keep
        body = words(fresh) + BYTES.pack(self.machine) + words(self.uid, self.gid, len(self.groups), *self.groups)
        credential = words(0, 0) if self.uid is None else words(1) + BYTES.pack(body)
        return words(self.xid or fresh, 0, 2, program, version, procedure) + credential + words(0, 0)

    def message(self, name, *arguments):
        program, number, kinds, _ = PROCEDURES[name]
        return self.header(program, 3, number) + b"".join(kind.pack(one) for kind, one in zip_longest(kinds, arguments))

    async def send(self, message):
        reply = await self.server.dispatcher.answer_untrusted(message, Peer(ip_address(self.address), self.port))
        assert reply[:4] == message[:4]
        return reply

    async def call(self, name, *arguments):
        return result_in(await self.send(self.message(name, *arguments)), name)

    def __getattr__(self, name):
        if name not in PROCEDURES:
            raise AttributeError(name)
        return partial(self.call, name)

    async def top(self, path=b"/"):
        return ok(await self.mnt(path)).handle

    async def stat(self, handle):
        return ok(await self.getattr(handle)).attr

    async def put(self, handle, data, offset=0, how=UNSTABLE):
        return await self.write(handle, offset, len(data), how, data)

    async def contents(self, handle):
        return ok(await self.read(handle, 0, 1 << 19)).data

    async def file(self, where, name=b"f", data=b"", mode=0o666, **more):
        handle = ok(await self.create(where, name, (GUARDED, {"mode": mode, **more}))).handle
        if data:
            ok(await self.put(handle, data, how=FILE_SYNC))
        return handle

    async def folder(self, where, name=b"d", mode=0o777):
        return ok(await self.mkdir(where, name, {"mode": mode})).handle

    async def names(self, where):
        return sorted(entry.name for entry in ok(await self.readdir(where, 0, 0, 1 << 16)).entries[2:])
