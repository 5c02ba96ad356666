"""Dumps keep volumes."""

import io
import json

import pytest

from qunfs.dump.lines import InvalidLine, parse_line
from qunfs.dump.loading import Load
from qunfs.objects.ids import ROOT
from qunfs.objects.state import unpack_attributes
from qunfs.protocol.model.errors import LocalError
from tests.support.damage import CheckedNamespace, make_volume
from tests.support.dumps import dump, load, new_core, quiet, tree_of

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def test_volumes_load_only_with_protocol_14(bench: CheckedNamespace) -> None:
    await bench.make(await bench.make_dir(await make_volume(bench), b"d"), b"f", size=5, store=b"s" * 16)
    (data, _), other = await dump(bench), new_core()
    with pytest.RaisesGroup(pytest.RaisesExc(LocalError, match="finish the upgrade")):
        await Load(other, 1, quiet, protocol=13).run(io.BytesIO(data))
    assert other.state.dump() == new_core().state.dump()
    await load(other, data)
    assert tree_of(other) == tree_of(bench.core)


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
    top, other = await make_volume(bench), new_core()
    bench.spoil.attribute(top, field, 1 << 20)
    await load(other, (await dump(bench))[0])
    assert unpack_attributes(tree_of(other)[top][b"a"]).volume == (top if field == "mode" else 0)
