"""What a line says survives; whatever else stands in a file is refused, and nothing worse happens."""

import io
import json
import random

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from qunfs.maintenance.dump.lines import (
    DirectoryLine,
    EntryLine,
    Header,
    InvalidLine,
    Line,
    ObjectMetadata,
    TrailerLine,
    as_argument,
    pack_line,
    parse_line,
)
from qunfs.maintenance.dump.loading import LINE_BYTES_MAX, lines_of, verify
from qunfs.objects.codes import COOKIE_MAX, TIME_MIN, ftype3
from qunfs.objects.dump_loading import CTIME_MAX
from qunfs.objects.ids import RANDOM_BITS, ROOT
from qunfs.objects.state import Attributes
from qunfs.protocol.model.errors import LocalError
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, grow, load, new_core, tree_of

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("autojump_clock")]


WORDS = st.integers(0, (1 << 32) - 2)
TIMES = st.integers(TIME_MIN, CTIME_MAX)
COOKIES = st.integers(3, COOKIE_MAX - 1)
FILES = st.integers(0, (1 << RANDOM_BITS) - 1).map(lambda bits: (1 << 61) + bits)
DIRECTORIES = st.just(ROOT) | st.integers(0, (1 << RANDOM_BITS) - 1).map(lambda bits: (1 << 62) + bits)
NAMES = st.binary(min_size=1, max_size=255).filter(lambda name: not {0, 47} & {*name} and name not in (b".", b".."))
XATTRS = st.lists(st.tuples(NAMES, st.binary(max_size=300)), max_size=3).map(tuple)
TEXTS = st.text(st.characters(exclude_categories=["Cs"]))
EXAMPLES = settings(max_examples=60, derandomize=True)


@st.composite
def items(draw: st.DrawFn, kind: ftype3) -> ObjectMetadata:
    size = 0
    store = b""
    generation = 0
    rdev = (0, 0)
    target = b""
    if kind is ftype3.NF3REG:
        size = draw(st.integers(0, (1 << 63) - 1))
        generation = draw(st.integers(0, 5))
        store = draw(st.just(b"") | st.binary(min_size=16, max_size=16))
    elif kind is ftype3.NF3DIR:
        size = 4096
    elif kind is ftype3.NF3LNK:
        target = draw(st.binary(min_size=1, max_size=4095).filter(lambda target: b"\0" not in target))
        size = len(target)
    elif kind in (ftype3.NF3BLK, ftype3.NF3CHR):
        rdev = draw(st.tuples(WORDS, WORDS))
    links = 2 if kind is ftype3.NF3DIR else draw(st.integers(1, 65_000))
    owner = (draw(WORDS), draw(WORDS))
    times = (draw(TIMES), draw(TIMES), draw(TIMES))
    mode = draw(st.integers(0, 0o7777))
    return ObjectMetadata(
        Attributes(kind, mode, links, *owner, size, rdev, *times, store, generation), target, draw(XATTRS)
    )


@st.composite
def lines(draw: st.DrawFn) -> Line:
    way = draw(st.integers(0, 5))
    if way == 0:
        return Header(
            draw(st.binary(min_size=16, max_size=16)),
            draw(st.text(st.characters(exclude_categories=["Cs"]))),
            draw(st.none() | st.binary(min_size=16, max_size=16)),
        )
    if way == 1:
        return TrailerLine(*(draw(st.integers(0)) for _ in range(3)), draw(st.booleans()), "0123456789abcdef" * 4)
    if way == 2:
        return DirectoryLine(draw(DIRECTORIES), draw(DIRECTORIES), draw(COOKIES), draw(items(ftype3.NF3DIR)))
    kind = draw(st.sampled_from(ftype3))
    if kind is ftype3.NF3DIR:
        return EntryLine(draw(DIRECTORIES), draw(NAMES), draw(COOKIES), draw(DIRECTORIES), kind, None)
    return EntryLine(draw(DIRECTORIES), draw(NAMES), draw(COOKIES), draw(FILES), kind, draw(st.none() | items(kind)))


def plain(line: object) -> object:
    """A line that can be compared."""
    if isinstance(line, Attributes):
        return as_argument(line)
    return tuple(map(plain, line)) if isinstance(line, tuple) else line


@EXAMPLES
@given(lines())
def test_a_line_says_what_was_written(line: Line) -> None:
    packed = pack_line(line)
    assert packed.count(b"\n") == 1
    assert packed.endswith(b"\n")
    assert len(packed) < LINE_BYTES_MAX
    read = parse_line(packed)
    assert type(read) is type(line)
    assert plain(read) == plain(line)


def parse_or_refuse(line: bytes) -> None:
    """It is a line that says the same when it is written again, or it is refused."""
    try:
        read = parse_line(line)
    except InvalidLine:
        return
    assert plain(parse_line(pack_line(read))) == plain(read)


ODD = (
    None,
    True,
    False,
    0,
    -1,
    1.5,
    1 << 63,
    1 << 64,
    10**400,
    "",
    "x",
    "\ud800",
    [],
    [1],
    [[1, 2]],
    {},
    {"base64": "?"},
)


@EXAMPLES
@given(lines(), st.randoms(use_true_random=False))
def test_a_line_with_something_wrong(line: Line, chance: random.Random) -> None:
    packed = pack_line(line)
    fields = json.loads(packed)
    for name in fields:
        parse_or_refuse(json.dumps({**fields, name: chance.choice(ODD)}).encode())
        left = {other: value for other, value in fields.items() if other != name}
        parse_or_refuse(json.dumps(left).encode())
    with pytest.raises(InvalidLine):
        parse_line(json.dumps({**fields, "more": 1}).encode())
    for _ in range(10):
        at = chance.randrange(len(packed))
        parse_or_refuse(packed[:at] + chance.randbytes(chance.randrange(3)) + packed[at + chance.randrange(3) :])


@pytest.mark.parametrize(
    "line",
    [
        *(b"", b"\n", b"{}", b"[]", b"null", b"NaN", b"\xff", b"\x00" * 9),
        *(b"[" * 100_000, b'{"end":' + b"9" * 5000 + b"}"),
        *(b'{"directory":"0000000000000002"}', b'{"format":"qunfs dump 2","dump":"","made":""}'),
        pack_line(Header(bytes(16), "then", None)).replace(b"then", rb"\ud800"),
    ],
)
def test_what_is_no_line(line: bytes) -> None:
    with pytest.raises(InvalidLine):
        parse_line(line)


async def test_no_part_of_a_dump_passes_for_a_dump(bench: CheckedNamespace) -> None:
    """Cut off, changed, with lines that are missing, twice or in another order: the cluster stays without a tree."""
    await grow(bench, names=20)
    data, _ = await dump(bench)
    whole = data.splitlines(keepends=True)
    chance = random.Random(4)
    assert verify(lines_of(io.BytesIO(data))).names == len([line for line in whole if b'"name":' in line])
    for case in range(60):
        spoilt = list(whole)
        at = chance.randrange(len(whole))
        to = chance.randrange(len(whole))
        if case % 5 == 0:
            bad = data[: chance.randrange(len(data))]
        elif case % 5 == 1:
            place = chance.randrange(len(data))
            bad = data[:place] + bytes([data[place] ^ 1 << chance.randrange(8)]) + data[place + 1 :]
        else:
            if case % 5 == 2:
                del spoilt[at]
            elif case % 5 == 3:
                spoilt.insert(at, spoilt[to])
            else:
                spoilt[at], spoilt[to] = spoilt[to], spoilt[at]
            bad = b"".join(spoilt)
        if bad.startswith(data):  # with something behind, which nobody reads
            continue
        with pytest.raises(LocalError):
            verify(lines_of(io.BytesIO(bad)))
        core = new_core()
        with pytest.raises((LocalError, ExceptionGroup)) as raised:
            await load(core, bad)
        assert isinstance(raised.value, LocalError) or raised.group_contains(LocalError), case
        assert ROOT not in {obj for obj, rows in tree_of(core).items() if b"a" in rows} or len(tree_of(core)) == 1
        await trio.lowlevel.checkpoint()


ENTRY = {"in": f"{ROOT:016x}", "name": "f", "id": f"{1 << 61:016x}", "type": "fifo", "cookie": 3}
METADATA = {"links": 1, "mode": "0644", "uid": 0, "gid": 0} | dict.fromkeys(("atime", "mtime", "ctime"), "-0.500000000")


@pytest.mark.parametrize(
    "fields",
    [
        ENTRY | {"mode": "0644"},
        ENTRY | METADATA | {"size": 0},
        ENTRY | METADATA | {"target": "t"},
        ENTRY | METADATA | {"device": [0, 0]},
        ENTRY | METADATA | {"mode": "0644\n"},
        ENTRY | METADATA | {"volume": None},
        ENTRY | {"name": {"base64": "Zg==", "more": 1}},
    ],
)
def test_a_field_that_would_be_lost_or_misread_is_refused(fields: dict) -> None:
    assert parse_line(json.dumps(ENTRY | METADATA).encode()).item.attributes.mtime == -500_000_000
    with pytest.raises(InvalidLine):
        parse_line(json.dumps(fields).encode())
