"""Dumps keep ACLs."""

import json
from pathlib import Path

import pytest

from qunfs.maintenance.dump.lines import InvalidLine, parse_line
from qunfs.objects.ids import ROOT
from qunfs.objects.state import xattr_key
from tests.support.acls import ACCESS, DEFAULT, SHARED, encode, getfacl, setfacl, with_entries
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, grow, load, new_core, tree_of

pytestmark = pytest.mark.usefixtures("autojump_clock")


STORED = Path(__file__).with_name("dump-protocol-14.jsonl")
"""A volume /v with the default ACL ``SHARED``, in which the directory d and the file f were created."""


@pytest.mark.parametrize(("entries", "protocol"), [(32, 14), (33, 19), (507, 19)])
async def test_a_dump_with_acls_names_its_protocol_and_loads(
    bench: CheckedNamespace, entries: int, protocol: int
) -> None:
    await bench.make(ROOT, b"without")
    assert b"acl" not in (await dump(bench))[0]
    await setfacl(bench.service, ROOT, with_entries(entries), DEFAULT)
    await grow(bench, names=3)
    (data, _) = await dump(bench)
    other = new_core()
    assert json.loads(data.splitlines()[0])["protocol"] == protocol
    await load(other, data)
    assert tree_of(other) == tree_of(bench.core)


async def test_the_largest_directory_loads(bench: CheckedNamespace) -> None:
    directory = await bench.make_dir(ROOT, b"d")
    for number in range(86):
        await bench.make(directory, b"%255d" % number)
    for number in range(3000):
        bench.core.state.put(directory, xattr_key(b"user.%x" % number), b"")
    for name in (ACCESS, DEFAULT):
        await setfacl(bench.service, directory, with_entries(507), name)
    other = new_core()
    await load(other, (await dump(bench))[0])
    assert tree_of(other) == tree_of(bench.core)


async def test_a_stored_dump_with_a_volume_and_acls_loads(bench: CheckedNamespace) -> None:
    await load(bench.core, STORED.read_bytes())
    top = await bench.find(ROOT, b"v")
    directory = await bench.find(top, b"d")
    file = await bench.find(top, b"f")
    assert (await bench.stat(file)).extension.volume == top
    assert await getfacl(bench.service, file) == encode("u::rw u:2000:rwx g::r m::r o::")
    assert await getfacl(bench.service, directory, DEFAULT) == encode(SHARED)
    assert (await dump(bench))[0].splitlines()[1:-1] == STORED.read_bytes().splitlines()[1:-1]


def test_invalid_acls_are_refused() -> None:
    (line,) = [line for line in map(json.loads, STORED.read_bytes().splitlines()) if line.get("name") == "f"]
    stored = line["acl"]
    with_mode = encode(SHARED)[4:].hex()
    changes = [{"acl": value} for value in (None, 5, "zz", stored[:-2], stored[16:], stored * 9, with_mode)]
    for change in [*changes, {"default_acl": with_mode}, {"xattrs": [[ACCESS.decode(), ""]]}]:
        with pytest.raises(InvalidLine):
            parse_line(json.dumps(line | change).encode())
