"""Dumps keep volumes."""

import json

import pytest

from qunfs.maintenance.dump.lines import InvalidLine, parse_line
from qunfs.objects.ids import ROOT
from qunfs.objects.state import unpack_attributes
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from tests.support.damage import CheckedNamespace, make_volume
from tests.support.dumps import dump, load, new_core, tree_of

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def test_a_dump_with_volumes_names_protocol_14_and_loads(bench: CheckedNamespace) -> None:
    await bench.make(await bench.make_dir(await make_volume(bench), b"d"), b"f", size=5, store=b"s" * 16)
    (data, _) = await dump(bench)
    other = new_core()
    assert json.loads(data.splitlines()[0])["protocol"] == 14
    await load(other, data)
    assert tree_of(other) == tree_of(bench.core)


async def test_a_dump_that_needs_a_later_protocol_is_refused(bench: CheckedNamespace) -> None:
    await make_volume(bench)
    data = (await dump(bench))[0].replace(b'"protocol":14', b'"protocol":%d' % (PROTOCOL + 1))
    other = new_core()
    with pytest.RaisesGroup(pytest.RaisesExc(LocalError, match="newer release")):
        await load(other, data)
    assert other.state.dump() == new_core().state.dump()


async def test_other_dumps_have_no_new_fields(bench: CheckedNamespace) -> None:
    await bench.make(ROOT, b"f")
    for line in (await dump(bench))[0].splitlines():
        assert not json.loads(line).keys() & {"volume", "protocol"}


async def test_invalid_volumes_are_refused(bench: CheckedNamespace) -> None:
    top = await make_volume(bench)
    file = await bench.make(top, b"f")
    _, _, entry, root, *_ = map(json.loads, (await dump(bench))[0].splitlines())
    assert entry["volume"] == f"{top:016x}"
    values = [None, top, "", *[f"{obj:016x}" for obj in (0, ROOT, file, 1 << 63)]]
    for line in [root | {"volume": entry["volume"]}, *[entry | {"volume": value} for value in values]]:
        with pytest.raises(InvalidLine):
            parse_line(json.dumps(line).encode())


@pytest.mark.parametrize("field", ["mode", "volume"])
async def test_a_damaged_directory_keeps_a_valid_volume(bench: CheckedNamespace, field: str) -> None:
    top = await make_volume(bench)
    other = new_core()
    bench.spoil.attribute(top, field, 1 << 20)
    await load(other, (await dump(bench))[0])
    assert unpack_attributes(tree_of(other)[top][b"a"]).volume == (top if field == "mode" else 0)
