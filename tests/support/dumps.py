"""Helpers that build a tree with every namespace feature, and dump and load it."""

import io
import random

import pytest

from qunfs.maintenance.dump.loading import Load
from qunfs.maintenance.dump.taking import Dump
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import ftype3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT, TOPOLOGY
from qunfs.protocol.model.quorum import threshold
from tests.support.damage import CheckedNamespace, N, bench_on
from tests.support.local_qu import START_NS, LocalQu
from tests.support.metadata import ALICE, ROOT_USER
from tests.support.mirrored_state import Act, MirroredState

Rows = dict[int, dict[bytes, bytes]]
OK = nfsstat3.NFS3_OK
HOSTILE_NAMES = [
    b"plain",
    "ü 中文 \u2028\u0085".encode(),
    b"\xff\xfe not UTF-8 \x80",
    b'"quotes" and \\ and {"name":"x"}',
    b"\n",
    b"\r\n\t\x1b[31m",
    b"\x01\x7f",
    b" ",
    b"...",
    b"-rf",
    b"n" * 255,
    b"\xed\xa0\x80",  # A lone surrogate, which is not valid UTF-8.
]


def quiet(_text: str) -> None:
    """Discard a progress message."""


def new_core() -> LocalQu:
    return LocalQu(REGISTRY, genesis_rows(7, 8, 0o700, START_NS))


async def grow(bench: CheckedNamespace, names: int = 300) -> dict[str, int]:
    """Build a tree full of edge cases.  Return the ids of the objects labelled "deep", "many" and "linked"."""
    service = bench.service
    chance = random.Random(3)
    ids = {"deep": ROOT, "many": await bench.make_dir(ROOT, b"many names", cred=ALICE, mode=0o2775)}
    for depth in range(12):
        ids["deep"] = await bench.make_dir(ids["deep"], b"d%d" % depth)
    for where in (ROOT, ids["many"]):
        for number, name in enumerate(HOSTILE_NAMES):
            kind = number % 3
            if kind == 0:
                await bench.make_dir(where, name)
            elif kind == 1:
                await bench.make(where, name, size=number << 40, store=bytes([number + 1]) * 16)
            else:
                assert (await service.symlink(ROOT_USER, where, name, sattr3(), b"to " + name)).status is OK
    for number in range(names):
        await bench.make(ids["many"], b"%03d " % number + b"x" * chance.randrange(150, 250), cred=ALICE)
    for name in [b"%03d " % number for number in range(0, names, 15)]:  # Leave gaps in the directory listing.
        for entry in [entry for entry in await bench.names(ids["many"]) if entry.startswith(name)]:
            assert (await service.remove(ROOT_USER, ids["many"], entry)).status is OK
    file = ids["linked"] = await bench.make(ROOT, b"linked", mode=0o6755, atime=-1, mtime=-(10**18) + 5)
    for where, name in ((ids["deep"], b"again"), (ids["deep"], b"and again"), (ids["many"], b"linked")):
        assert (await service.link(ROOT_USER, file, where, name)).status is OK
    for kind, spec in ((3, (8, 1)), (4, ((1 << 32) - 1, 0)), (6, (0, 0)), (7, (0, 0))):
        made = await service.mknod(ROOT_USER, ids["deep"], b"node%d" % kind, ftype3(kind), sattr3(mode=0o606), spec)
        assert made.status is OK
    values = {
        b"user.empty": b"",
        b"user.bytes": bytes(range(256)),
        b"trusted.\xff\n": b"text",
        b"user.z": b"\0" * 61_000,
    }
    for obj in (file, ids["many"], ROOT):
        for name, value in values.items():
            assert (await service.setxattr(ROOT_USER, obj, name, value)).status is OK
    assert (await service.setattr(ROOT_USER, ROOT, sattr3(mode=0o1777, uid=(1 << 32) - 2))).status is OK
    return ids


async def dump(
    bench: CheckedNamespace,
    still_s: float = 30.0,
    act: Act | None = None,
    pauses: bool = True,
    key_fingerprint: bytes | None = None,
) -> tuple[bytes, DumpStats]:
    """Dump the namespace, and return the dump's bytes and its totals.  ``act`` and ``pauses`` are for the replicas."""
    file = io.BytesIO()
    replicas = MirroredState(bench.checker(), act, pauses)
    written = await Dump(replicas, threshold(1), quiet, still_s, key_fingerprint).write(file)
    return file.getvalue(), written


async def load(core: QueryUpdate, data: bytes, n: int = N) -> Load:
    done = Load(core, n, quiet)
    await done.run(io.BytesIO(data))
    return done


def tree_of(core: LocalQu) -> Rows:
    """Return the rows of all namespace objects, except the exclusive-create verifiers, which users cannot see."""
    return {
        obj: {key: value for key, value in rows.items() if key != b"v"}
        for obj, rows in core.state.dump().items()
        if obj != TOPOLOGY
    }


@pytest.fixture
def bench() -> CheckedNamespace:
    return bench_on(LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, START_NS)))
