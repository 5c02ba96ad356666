"""An in-memory namespace that tests can corrupt, and fake replicas that all hold it."""

import random
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs.client.vfs.layer import commit_files
from qunfs.maintenance.fsck.check import Check
from qunfs.maintenance.fsck.findings import Report
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT, new_id
from qunfs.objects.state import pack_entry, unpack_attributes, unpack_header
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.history import ZERO_TIMESTAMP, LogicalTimestamp, ReplicaHistory, method
from qunfs.protocol.model.messages import (
    Listed,
    ListObjects,
    ListObjectsReply,
    Query,
    QueryReply,
    QueryResult,
    SignedHistory,
    Status,
    StatusQuery,
    StatusReply,
)
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from tests.support.local_qu import START_NS, LocalQu, State
from tests.support.metadata import ROOT_USER, MetadataClient, house_on

N = 6
VERSION = LogicalTimestamp(1, 0, 1, bytes(32))


class AllAlike:
    """Fake replicas that all report the same objects, those in ``state``.

    To alter a server's replies to ``ListObjects`` (object listing) requests, put a function into ``told``.
    """

    def __init__(self, state: State) -> None:
        self.state = state
        self.told: dict[int, Callable[[ListObjects, ListObjectsReply], ListObjectsReply | None]] = {}
        self.rebuild: set[int] = set()
        self.reborn: set[int] = set()
        self.heads: dict[int, LogicalTimestamp] = {}
        """Map from server to the latest version that it reports for any object.  The default is ``VERSION``."""
        self.rolls = 0

    async def ask(self, server, question, timeout_s):
        assert timeout_s > 0
        if isinstance(question, Query) and question.items[0].operation:
            return QueryReply((QueryResult(Code.OK, (VERSION,), pack(([], None)), ()),) * len(question.items))
        if isinstance(question, Query):
            head = method(self.heads.get(server, VERSION), question.items[0].objects, (ZERO_TIMESTAMP,))
            result = SimpleNamespace(code=Code.OK, histories=[SignedHistory(ReplicaHistory((head,)), b"")])
            return QueryReply(tuple([result] * len(question.items)) if self.heads else ())
        if isinstance(question, StatusQuery):
            stage = {"stage": "learning"} if server in self.rebuild else {}
            return StatusReply({"lives": [(int(s in self.reborn), 1) for s in range(N)], **stage})
        self.rolls += 1
        present = self.state.dump()
        ids = sorted(obj for obj in self.state.rows if obj > question.after)
        listed = tuple(Listed(obj, VERSION, obj in present) for obj in ids[: question.most])
        reply = ListObjectsReply(Status.ANSWERED, listed, len(ids) > question.most)
        return self.told[server](question, reply) if server in self.told else reply

    def findings(self):
        return []


class Spoiler:
    """Corrupts the namespace by editing rows directly, in ways that no object method would."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._chance = random.Random(5)

    def fresh(self, directory: bool = False) -> int:
        return new_id(1, N, directory, self._chance.getrandbits)

    def row(self, obj: int, key: bytes, value: bytes | None) -> None:
        self._state.put(obj, key, value)

    def absent(self, obj: int) -> None:
        for key in self._state.dump()[obj]:
            self._state.put(obj, key, None)

    def attribute(self, obj: int, name: str, value: int) -> None:
        """Change a field of the attribute row."""
        attributes = unpack_attributes(self._state.get(obj, b"a"))
        setattr(attributes, name, value)
        self._state.put(obj, b"a", attributes.pack())

    def header(self, obj: int, **changes: int) -> None:
        header = unpack_header(self._state.get(obj, b"d"))
        for name, value in changes.items():
            setattr(header, name, value)
        self._state.put(obj, b"d", header.pack())

    def enter(self, where: int, name: bytes, obj: int, kind: int, cookie: int | None = None) -> None:
        """Add a directory entry without updating its target's link count.  ``cookie`` sets its place in the listing."""
        header = unpack_header(self._state.get(where, b"d"))
        at = header.next_cookie if cookie is None else cookie
        self._state.put(where, b"e" + name, pack_entry(obj, kind, at))
        self._state.put(where, b"k" + at.to_bytes(8, "big"), name)
        self.header(where, next_cookie=max(header.next_cookie, at + 1), entries=header.entries + 1)
        if kind == 2:
            self._count(where, 1)

    def drop(self, where: int, name: bytes) -> None:
        """Remove a directory entry and update the directory's counts, but leave the entry's target unchanged."""
        row = self._state.get(where, b"e" + name)
        self._state.put(where, b"e" + name, None)
        self._state.put(where, b"k" + row[9:], None)
        self.header(where, entries=unpack_header(self._state.get(where, b"d")).entries - 1)
        if row[8] == 2:
            self._count(where, -1)

    def _count(self, where: int, change: int) -> None:
        self.attribute(where, "nlink", unpack_attributes(self._state.get(where, b"a")).nlink + change)


class AsReplicas(LocalQu):
    """A ``LocalQu`` that raises ``OperationRefused`` on BAD_ARGUMENT, as real replicas make a client do."""

    def _demand_sound(self, method, operation, execution) -> None:
        if execution.code is Code.BAD_ARGUMENT:
            raise OperationRefused("replicas refused the query: bad argument")
        super()._demand_sound(method, operation, execution)


class CheckedNamespace(MetadataClient):
    """A :class:`MetadataClient` (one client's metadata service) with fake replicas and helpers to run fsck."""

    spoil: Spoiler
    replicas: AllAlike
    meanwhile: list
    """Hooks that simulate concurrent clients.  One runs before each query of a check."""

    @property
    def state(self) -> State:
        return self.core.state

    def checker(self) -> AsReplicas:
        """Return a new client for fsck to use."""
        core = AsReplicas(REGISTRY, state=self.state)
        core.client = 9
        core.session = bytes(15) + b"\x09"
        core.sequence = self.state.logical_time
        core.before_query = self.meanwhile
        return core

    async def check(self, *, repair: bool = False, contents: Path | None = None) -> Report:
        checker = self.checker()
        service = MetadataService(checker, N, random.Random(9).getrandbits)
        return await Check(
            checker, self.replicas, threshold(1), service, contents, repair, commit_files=commit_files
        ).run()

    async def found(self) -> list[tuple[str, str]]:
        """Run fsck, and return the sorted (kind, path) of each fault."""
        return sorted((fault.kind.value, fault.path) for fault in (await self.check()).faults)

    async def mended(self) -> None:
        """Run fsck with repair.  Assert that it finds and repairs faults, and that a second run finds none."""
        report = await self.check(repair=True)
        assert report.faults
        assert [fault for fault in report.faults if fault.fate.value == "left"] == []
        again = await self.check()
        assert again.faults == []


def bench_on(core: LocalQu) -> CheckedNamespace:
    house = house_on(core)
    bench = CheckedNamespace(house.core, house.service)
    bench.meanwhile = []
    bench.spoil, bench.replicas = Spoiler(core.state), AllAlike(core.state)
    return bench


@pytest.fixture
def bench() -> CheckedNamespace:
    return bench_on(LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, START_NS)))


@pytest.fixture
async def tree(bench: CheckedNamespace) -> dict[str, int]:
    """A small tree, as a map from name to id: directories /a/b/c, files /f and /a/g, and /a/h as a hard link to /f."""
    ids = {"a": await bench.make_dir(1, b"a")}
    ids["b"] = await bench.make_dir(ids["a"], b"b")
    ids["c"] = await bench.make_dir(ids["b"], b"c")
    ids["f"] = await bench.make(1, b"f")
    ids["g"] = await bench.make(ids["a"], b"g")
    await bench.service.link(ROOT_USER, ids["f"], ids["a"], b"h")
    return ids


async def make_volume(bench: CheckedNamespace, name: bytes = b"v") -> int:
    top = await bench.make_dir(ROOT, name)
    assert (await bench.service.make_volume(ROOT_USER, top)).status is nfsstat3.NFS3_OK
    return top
