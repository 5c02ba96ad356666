"""Records, RPC headers and arguments from a client that sends anything.  SYSTEM_ERR would be a bug of the server."""

import contextlib
from random import Random

import pytest

from qunfs.nfsd.record_marking import RecordDecoder
from qunfs.nfsd.xdr import DecodeError
from tests.nfsd.in_process import SHARED_ACL, furnish, nfs, site, top
from tests.support import rfc1813 as rfc
from tests.support.nfs_caller import GARBAGE_ARGS, SUCCESS, result_in
from tests.support.rfc1813 import MOUNT, NFS, NFSACL, PROCEDURES, words
from tests.support.tree_invariants import check_tree

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]

LAST = 1 << 31
SYSTEM_ERR = words(1, 0, 0, 0, 5)
BAD_CREDENTIAL = words(1, 1, 1, 1)
EDGES = [0, 0, 1, 1, 2, 3, 0o777, 4096, 10**9, LAST - 1, LAST, 2 * LAST - 2, 2 * LAST - 1]
NAMES = [b"f", b"d", b"l", b"new", b"x"] * 3 + [b"", b".", b"..", b"/", b"/d", b"\0", b"\xff" * 255, b"n" * 1024]


async def test_rpc_errors(nfs):
    for message, reply in [
        (nfs.message("null"), SUCCESS),
        (nfs.but(uid=None).message("mount_null"), SUCCESS),
        (nfs.header(NFSACL, 3, 0), SUCCESS),
        (nfs.header(NFSACL, 2, 0), words(1, 0, 0, 0, 2, 3, 3)),
        (nfs.header(100011, 1, 0), words(1, 0, 0, 0, 1)),
        (nfs.header(NFS, 4, 0), words(1, 0, 0, 0, 2, 3, 3)),
        (nfs.header(NFS, 3, 22), words(1, 0, 0, 0, 3)),
        (nfs.header(MOUNT, 3, 6), words(1, 0, 0, 0, 3)),
        (words(9, 0, 3), words(1, 1, 0, 2, 2)),
        (words(9, 0, 2, NFS, 3, 0, 6, 0, 0, 0), BAD_CREDENTIAL),
        (nfs.but(groups=(1,) * 17).message("null"), BAD_CREDENTIAL),
        (nfs.but(machine=b"m" * 256).message("null"), BAD_CREDENTIAL),
        (nfs.message("getattr", bytes(65)), GARBAGE_ARGS),
        (nfs.message("write", b"", 0, 2, 0, b"x"), GARBAGE_ARGS),
        (nfs.message("write", b"", 0, 1, 3, b"x"), GARBAGE_ARGS),
        (nfs.message("setacl", b"", 1, [(2, 5, 4)] * 1025), GARBAGE_ARGS),
        (nfs.message("mnt", b"/" * 1025), GARBAGE_ARGS),
    ]:
        assert (await nfs.send(message))[4:] == reply


async def test_a_call_that_is_cut_short_does_nothing(nfs, top):
    calls = await furnish(nfs, top)
    trips = nfs.server.core.trips
    for name, arguments in calls.items():
        message = nfs.message(name, *arguments)
        for end in range(len(nfs.message("null")), len(message)):
            assert (await nfs.send(message[:end]))[4:] == GARBAGE_ARGS
    assert nfs.server.core.trips == trips


def spoilt(message, chance):
    for _ in range(chance.randint(1, 3)):
        at = chance.randrange(0, len(message) + 1, 4)
        new = chance.choice([words(chance.choice(EDGES)), words(chance.randrange(23)), chance.randbytes(at % 7)])
        message = message[:at] + new + message[at + 4 :]
    return message


@pytest.mark.parametrize("seed", range(3))
async def test_spoilt_calls(site, nfs, top, seed):
    chance = Random(seed)
    calls = [*(await furnish(nfs, top)).items(), ("mnt", (b"/d",))]
    for name, arguments in chance.choices(calls, k=3000):
        message = spoilt(nfs.message(name, *arguments), chance)
        with contextlib.suppress(DecodeError):
            assert (await nfs.send(message))[4:] != SYSTEM_ERR, message
    check_tree(site.state)


def any_value(kind, chance, handles):
    if isinstance(kind, rfc.Struct):
        return [any_value(field, chance, handles) for field in kind.fields.values()]
    if isinstance(kind, rfc.Maybe):
        return any_value(kind.kind, chance, handles) if chance.random() < 0.3 else None
    if isinstance(kind, rfc.Union):
        which = chance.choice([1, *kind.arms])
        return which, any_value(kind.arms.get(which, rfc.VOID), chance, handles)
    if kind is rfc.ACL:
        return [[one if chance.random() < 0.97 else chance.choice(EDGES) for one in entry] for entry in SHARED_ACL]
    if isinstance(kind, rfc.Opaque):
        return chance.choice(handles if kind is rfc.HANDLE else NAMES)
    return chance.choice([*EDGES, (1 << 63) - 2, (1 << 63) - 1, 1 << 63, (1 << 64) - 1] if kind is rfc.LONG else EDGES)


@pytest.mark.parametrize("seed", range(3))
async def test_well_formed_calls_with_extreme_values(site, nfs, top, seed):
    chance = Random(seed)
    succeeded = set()
    handles = [arguments[0] for arguments in (await furnish(nfs, top)).values()]
    for name in chance.choices(list(PROCEDURES), k=3000):
        arguments = [any_value(kind, chance, handles) for kind in PROCEDURES[name][2]]
        if name == "write":
            arguments[2:4] = len(arguments[4]), chance.randrange(3)
        who = nfs.user(chance.choice([0, chance.choice(EDGES)]))
        result = result_in(await who.send(who.message(name, *arguments)), name)
        if getattr(result, "status", "OK") == "OK":
            succeeded.add(name)
        if hasattr(result, "handle"):
            handles.append(result.handle)
    assert len(succeeded) >= len(PROCEDURES) - 2
    await nfs.server.data.close()
    assert site.disk.descriptors() == 0
    check_tree(site.state)


def pieces(data, chance):
    cuts = sorted(chance.choices(range(len(data) + 1), k=chance.randrange(6)))
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


def records_in(parts):
    decoder = RecordDecoder()
    records = []
    try:
        for part in parts:
            decoder.feed(part)
            records.extend(iter(decoder.take_untrusted, None))
    except DecodeError:
        return records, "garbage"
    return records, decoder.held


def test_records_do_not_depend_on_how_the_stream_is_cut():
    chance = Random(1)
    for _ in range(1000):
        records = [chance.randbytes(chance.randrange(40)) for _ in range(3)]
        stream = b""
        for record in records:
            *early, last = pieces(record, chance)
            stream += b"".join(words(len(one)) + one for one in early) + words(LAST | len(last)) + last
        assert records_in(pieces(stream, chance)) == (records, 0)
        stream = spoilt(stream, chance)
        assert records_in(pieces(stream, chance)) == records_in([stream])


def test_records_are_bounded():
    most = 516 * 1024
    assert records_in([words(LAST | most)]) == ([], 4)
    for stream in (words(LAST | most + 1), words(most) + bytes(most) + words(1), words(0) * 5000):
        assert records_in([stream]) == ([], "garbage")
